"""The port behind SegmentWatchService, whose contract documents the values."""

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from typing import NamedTuple, Protocol

from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import PartitionChange


class Cursor(NamedTuple):
    """How much of a partition a caller has received; see the message `WatchCursor`."""

    version: int
    loaded_version: int | None = None


class PartitionUpdate(NamedTuple):
    """News of one partition; see the message of this name. `highest_offsets` has pairs of leader epoch and offset."""

    id: int
    reset: bool = False
    changes: Sequence[PartitionChange] = ()
    highest_offsets: Sequence[tuple[int, int]] = ()
    cursor: Cursor | None = None
    caught_up: bool = False
    error: str = ""


class SegmentWatch(Protocol):
    """One caller's changing set of partitions. Only `wake` may be called while `read` runs."""

    def __contains__(self, watch_id: int) -> bool:
        """Whether a partition is watched under this id."""

    def add(self, watch_id: int, tip: TopicIdPartition, cursor: Cursor | None) -> None:
        """Watches a partition from a cursor, or else from what exists.

        Raises:
            InvalidRequestError: The process watches too many partitions.
        """

    def remove(self, watch_id: int) -> None:
        """Stops watching a partition; idempotent."""

    def wake(self) -> None:
        """Ends the current or next `wait`."""

    async def wait(self) -> None:
        """Returns when there may be something to read."""

    async def read(self) -> list[PartitionUpdate]:
        """Reads a bounded part of what the caller lacks, which may be nothing. A partition with an error is removed."""


class SegmentWatches(Protocol):
    """The watches of a process."""

    def open(self) -> AbstractAsyncContextManager[SegmentWatch]:
        """Returns a watch without partitions."""
