"""Periodic work visits only the logs that have changed."""

from aquifer_broker.log.changed_logs import ChangedLogs
from aquifer_broker.log.waiters import LogWaiters


def test_a_log_is_taken_once_after_any_number_of_changes() -> None:
    logs: ChangedLogs[int] = ChangedLogs()
    waiters = [LogWaiters() for _ in range(3)]
    for key, of_log in enumerate(waiters):
        logs.watch(key, of_log)
    assert logs.take() == [0, 1, 2]
    assert logs.take() == []
    for _ in range(2):
        waiters[1].wake()
        waiters[1].wake()
        waiters[2].note_change()
        assert logs.take() == [1, 2]


def test_a_forgotten_log_is_not_taken_and_its_successor_is_watched() -> None:
    logs: ChangedLogs[str] = ChangedLogs()
    old, new = LogWaiters(), LogWaiters()
    logs.watch("log", old)
    logs.take()
    logs.forget("log")
    old.wake()
    assert logs.take() == []
    logs.watch("log", new)
    logs.take()
    new.wake()
    assert logs.take() == ["log"]
