"""The soft limit of open files is raised as far as the system allows."""

import resource

import pytest
from aquifer_rpc.process.open_files import raise_open_files_limit

UNLIMITED = resource.RLIM_INFINITY


@pytest.mark.parametrize(
    ("before", "requested"),
    [
        ((1_024, 524_288), [(524_288, 524_288)]),
        ((4_096, 4_096), []),
        ((256, UNLIMITED), [(10_240, UNLIMITED)]),
        ((65_536, UNLIMITED), []),
        ((UNLIMITED, UNLIMITED), []),
    ],
)
def test_the_limit_is_never_lowered_or_made_infinite(monkeypatch, before, requested):
    """Linux cannot have the infinite hard limit that is the default on macOS."""
    calls = []
    monkeypatch.setattr(resource, "getrlimit", lambda _: before)
    monkeypatch.setattr(resource, "setrlimit", lambda _, limits: calls.append(limits))
    raise_open_files_limit()
    assert calls == requested
