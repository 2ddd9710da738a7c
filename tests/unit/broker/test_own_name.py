"""The warning about an advertised name that does not resolve."""

import socket

import pytest
from aquifer_broker.app.own_name import own_name_check
from fixtures.polling import eventually
from structlog.testing import capture_logs


@pytest.fixture
def lookups(monkeypatch):
    """The hosts asked for. Only `known.test` resolves."""
    asked = []

    def resolve(host, *_):
        asked.append(host)
        if host != "known.test":
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return []

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    return asked


async def test_only_a_missing_name_is_reported_and_a_new_one_is_not_looked_up(lookups):
    with capture_logs() as lines:
        async with (
            own_name_check("A", "new.test", interval_s=3600),
            own_name_check("B", "known.test", interval_s=0.01),
            own_name_check("C", "missing.test", interval_s=0.01),
        ):
            await eventually(lambda: min(map(lookups.count, ("known.test", "missing.test"))) > 1)
    assert "new.test" not in lookups
    assert {(each["event"], each["listener"], each["host"]) for each in lines} == {
        ("advertised_host_not_resolved", "C", "missing.test")
    }
