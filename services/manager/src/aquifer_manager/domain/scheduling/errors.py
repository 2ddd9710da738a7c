"""Errors of failed task runs."""

import asyncio

from aquifer_core.errors import DeadlineExceededError, ErrorReason, RemoteResourceNotFoundError

from aquifer_manager.domain.scheduling.tasks import TaskKey


def explained(
    lane: str, key: TaskKey, error: BaseException, limit_s: float | None
) -> BaseException:
    """Returns the error to report for a failed run.

    `limit_s` is the run's time limit if that has expired, and otherwise None. After an expiry, a
    TimeoutError becomes a `DeadlineExceededError` that names the task.
    """
    if limit_s is None or not isinstance(error, TimeoutError):
        return error
    deadline_error = DeadlineExceededError(
        f"{lane} of {key.topic_id_partition} took longer than {limit_s:g} s"
    )
    deadline_error.__cause__ = error
    return deadline_error


def is_really_cancelled(error: BaseException) -> bool:
    """Distinguish cancellation of this run from a stray CancelledError."""
    task = asyncio.current_task()
    return isinstance(error, asyncio.CancelledError) and task is not None and task.cancelling() > 0


def foreign_error(error: BaseException) -> RuntimeError:
    """Wrap a `BaseException` that is not an `Exception`."""
    wrapped = RuntimeError(f"the run ended with {error!r}")
    wrapped.__cause__ = error
    return wrapped


def no_such_task(key: TaskKey) -> RemoteResourceNotFoundError:
    """The error for an unknown task."""
    return RemoteResourceNotFoundError(
        f"{key.topic_id_partition} has no {key.type.name} task on this manager",
        reason=ErrorReason.PARTITION_NOT_FOUND,
        metadata={"topicIdPartition": str(key.topic_id_partition)},
    )
