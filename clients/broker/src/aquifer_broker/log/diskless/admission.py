"""The checks that a leader makes in the same event loop step as it appends a placeholder."""

from typing import ClassVar

from aquifer_core.errors import PreconditionError
from aquifer_core.journal.placeholder import Coordinates

from aquifer_broker.log.state import LogState
from aquifer_broker.log.values import AppendInfo


class FencedWalFileError(PreconditionError):
    """The WAL file may be deleted already. An earlier attempt may have succeeded, hence REQUEST_TIMED_OUT."""

    kafka_error_code: ClassVar[int] = 7


def find_commit(state: LogState, stored: Coordinates) -> AppendInfo | None:
    """Returns the result of an earlier append of the batch at these WAL coordinates, or None."""
    for segment in reversed(state.segments.diskless.values()):
        if (batch_number := segment.find(stored)) is not None:
            offsets = segment.offsets_of(batch_number)
            return AppendInfo(
                first_offset=offsets.start,
                last_offset=offsets.stop - 1,
                log_append_time_ms=segment.append_time_of(batch_number),
                log_start_offset=state.log_start_offset,
                size_bytes=0,
                duplicate=True,
            )
    return None


def check_above_floor(state: LogState, stored: Coordinates) -> None:
    """Refuses a batch whose WAL file may already be deleted (rule W1 of docs/internals/wal.md).

    The floor is the newest fenced WAL epoch.

    Raises:
        FencedWalFileError: The file's epoch is at or below the floor.
    """
    if stored.file.epoch <= state.wal_floor:
        raise FencedWalFileError(
            f"WAL file {stored.file} is too old to commit (floor {state.wal_floor}); if this persists,"
            f" check the connection of broker {stored.file.broker_id} to the metadata service"
        )
