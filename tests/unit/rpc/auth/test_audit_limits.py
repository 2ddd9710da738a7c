"""A caller can neither flood the audit log nor hide a call behind a flood."""

import uuid
from collections import Counter, defaultdict

import pytest
import structlog
from aquifer_core.runtime.limits import TokenBucket
from aquifer_rpc.auth import audit as module
from fixtures.polling import eventually
from structlog.testing import LogCapture


@pytest.fixture
def events(monkeypatch):
    """The events written while time stands still, with a burst of 10."""
    capture = LogCapture()
    logger = structlog.wrap_logger(
        None, processors=[capture], wrapper_class=structlog.make_filtering_bound_logger(0)
    )
    monkeypatch.setattr(module, "logger", logger)
    monkeypatch.setattr(module, "_budgets", defaultdict(lambda: TokenBucket(10, now_s=lambda: 0)))
    monkeypatch.setattr(module, "_suppressed", Counter())
    return capture.entries


@pytest.mark.parametrize(("characters", "written"), [(1, 10), (2_100, 2)])
def test_long_refusals_use_more_of_the_budget(events, characters, written):
    principal = uuid.uuid4().hex
    for _ in range(100):
        module.audit(principal=principal, action="Read", allowed=False, name="x" * characters)
    assert len(events) == written


def test_repeats_are_dropped_and_a_new_call_is_not(events):
    principal = uuid.uuid4().hex
    for _ in range(100):
        module.audit(principal=principal, action="Delete", allowed=True, name="decoy")
    module.audit(principal=principal, action="Delete", allowed=True, name="orders")
    assert [each["name"] for each in events] == ["decoy"] * 11 + ["orders"]
    assert events[-1]["suppressed"] == 89


def test_a_repeated_change_is_never_dropped_unless_it_is_unconfirmed(events):
    made, doubtful = {"topic": "t"}, {"topic": "t", "unconfirmed": True}
    for change in [doubtful] * 100 + [made] * 100:
        module.audit(principal="p", action="Delete", allowed=True, changes=[change])
    assert [each["changes"] for each in events] == [[doubtful]] * 11 + [[made]] * 100


async def test_the_end_of_a_flood_is_counted_without_another_event(events):
    async with module.reporting_suppressed("test"):
        for _ in range(100):
            module.audit(principal="p", action="Read", allowed=False)
        await eventually(lambda: len(events) > 10)
        module.audit(principal="p", action="Read", allowed=False)
    counts = [(each["action"], each["principal"], each["suppressed"]) for each in events[10:]]
    assert counts == [("Suppressed", "p", 90), ("Suppressed", "p", 1)]
