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
        self.stall_detector = StallDetector(5.0, now_s=lambda: self.now)


@pytest.fixture
def watch() -> Watch:
    return Watch()


def test_read_stalls_only_after_timeout(watch: Watch) -> None:
    assert not watch.stall_detector.is_stalled(EVENTS)
    watch.stall_detector.begun(EVENTS)
    watch.now += 4.9
    assert not watch.stall_detector.is_stalled(EVENTS)
    watch.now += 0.1
    assert watch.stall_detector.is_stalled(EVENTS)
    watch.stall_detector.ended(EVENTS, None)
    assert not watch.stall_detector.is_stalled(EVENTS)


def test_steady_responses_never_stall(watch: Watch) -> None:
    """A slow store is not a dead one."""
    watch.stall_detector.begun(EVENTS)
    for _ in range(5):
        watch.stall_detector.begun(EVENTS)
        watch.now += 4.0
        watch.stall_detector.ended(EVENTS, None)
        assert not watch.stall_detector.is_stalled(EVENTS)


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
    watch.stall_detector.begun(EVENTS)
    watch.now += 6.0
    watch.stall_detector.ended(EVENTS, error)
    watch.stall_detector.begun(EVENTS)
    assert watch.stall_detector.is_stalled(EVENTS)
    watch.stall_detector.ended(EVENTS, OffsetOutOfRangeError("an answer"))
    assert not watch.stall_detector.is_stalled(EVENTS)
    watch.stall_detector.begun(EVENTS)
    assert not watch.stall_detector.is_stalled(EVENTS)


def test_global_stall_applies_to_new_readers(watch: Watch) -> None:
    watch.stall_detector.begun(EVENTS)
    watch.now += 6.0
    watch.stall_detector.begun(OTHERS)
    assert watch.stall_detector.is_stalled(OTHERS)


def test_partitions_stall_independently(watch: Watch) -> None:
    """As with one of several storage services that hangs."""
    watch.stall_detector.begun(EVENTS)
    for _ in range(3):
        watch.stall_detector.begun(OTHERS)
        watch.now += 2.0
        watch.stall_detector.ended(OTHERS, None)
    assert watch.stall_detector.is_stalled(EVENTS)
    assert not watch.stall_detector.is_stalled(OTHERS)
