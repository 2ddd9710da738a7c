import asyncio

import pytest
from aquifer_broker.tiering.reads.stall_detection import StallDetector
from aquifer_core.errors import (
    DeadlineExceededError,
    OffsetOutOfRangeError,
    QuotaExceededError,
    RemoteStorageUnavailableError,
)
from fixtures.broker.tiered_broker import partition_of

EVENTS, OTHERS = partition_of("events"), partition_of("others")


class Watch:
    """A stall detector with a manual clock."""

    def __init__(self) -> None:
        self.now = 1000.0
        self.silence = StallDetector(5.0, now_s=lambda: self.now)


@pytest.fixture
def watch() -> Watch:
    return Watch()


def test_read_stalls_only_after_timeout(watch: Watch) -> None:
    assert not watch.silence.is_stalled(EVENTS)
    watch.silence.begun(EVENTS)
    watch.now += 4.9
    assert not watch.silence.is_stalled(EVENTS)
    watch.now += 0.1
    assert watch.silence.is_stalled(EVENTS)
    watch.silence.ended(EVENTS, None)
    assert not watch.silence.is_stalled(EVENTS)


def test_steady_responses_never_stall(watch: Watch) -> None:
    """A slow store is not a dead one."""
    watch.silence.begun(EVENTS)
    for _ in range(5):
        watch.silence.begun(EVENTS)
        watch.now += 4.0
        watch.silence.ended(EVENTS, None)
        assert not watch.silence.is_stalled(EVENTS)


@pytest.mark.parametrize(
    "error",
    [
        RemoteStorageUnavailableError("away"),
        DeadlineExceededError("late"),
        QuotaExceededError("full"),
        asyncio.CancelledError(),
    ],
    ids=repr,
)
def test_failure_without_response_does_not_end_stall(watch: Watch, error: BaseException) -> None:
    watch.silence.begun(EVENTS)
    watch.now += 6.0
    watch.silence.ended(EVENTS, error)
    watch.silence.begun(EVENTS)
    assert watch.silence.is_stalled(EVENTS)
    watch.silence.ended(EVENTS, OffsetOutOfRangeError("an answer"))
    assert not watch.silence.is_stalled(EVENTS)
    watch.silence.begun(EVENTS)
    assert not watch.silence.is_stalled(EVENTS)


def test_global_stall_applies_to_new_readers(watch: Watch) -> None:
    watch.silence.begun(EVENTS)
    watch.now += 6.0
    watch.silence.begun(OTHERS)
    assert watch.silence.is_stalled(OTHERS)


def test_partitions_stall_independently(watch: Watch) -> None:
    """As with one of several storage services that hangs."""
    watch.silence.begun(EVENTS)
    for _ in range(3):
        watch.silence.begun(OTHERS)
        watch.now += 2.0
        watch.silence.ended(OTHERS, None)
    assert watch.silence.is_stalled(EVENTS)
    assert not watch.silence.is_stalled(OTHERS)
