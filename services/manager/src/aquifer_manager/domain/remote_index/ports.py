"""Interfaces of the local remote index."""

from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple, Protocol

from aquifer_core.formats.indexes.remote_log_index import RemoteLogIndexEntry
from aquifer_core.ids import TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochEntry
from aquifer_core.segment import RemoteLogSegmentMetadata


class CoveredSegment(NamedTuple):
    """A segment and the inclusive offset range that it serves, which may be narrower than its own."""

    metadata: RemoteLogSegmentMetadata
    first_offset: int
    last_offset: int

    @property
    def is_whole(self) -> bool:
        """Whether the segment serves its entire range."""
        return (
            self.first_offset <= self.metadata.start_offset
            and self.metadata.end_offset <= self.last_offset
        )


class RemoteIndex(Protocol):
    """On-disk map from a partition's offsets to remote segments. Blocking and not thread-safe.

    Delete the index after `CorruptIndexError`, and reopen it after `OSError`.
    """

    lineage: tuple[LeaderEpochEntry, ...]
    """Leader epochs of the covered range."""

    @property
    def start_offset(self) -> int | None:
        """First offset of the covered range; None if the index is empty."""
        ...

    @property
    def end_offset(self) -> int:
        """Last offset covered, inclusive; -1 when nothing is."""
        ...

    def set_lineage(self, lineage: Sequence[LeaderEpochEntry]) -> None:
        """Records the lineage of the existing and future entries."""
        ...

    def append(
        self,
        metadata: RemoteLogSegmentMetadata,
        entries: Sequence[RemoteLogIndexEntry],
        first_offset: int,
        last_offset: int,
    ) -> None:
        """Appends a segment's chunks. It serves the given offsets, which must be above the covered range."""
        ...

    def cut(self, offset: int) -> None:
        """Drops the segments that end at or after an offset."""
        ...

    def clean(self, log_start_offset: int) -> None:
        """Delete files entirely below the log start."""
        ...

    def find_by_offset(self, offset: int) -> CoveredSegment | None:
        """The segment that covers an offset."""
        ...

    def segments_from(self, offset: int) -> Iterator[CoveredSegment]:
        """Lazily yields segments, from the one that covers an offset; there may be gaps."""
        ...

    @property
    def last_transactional_offset(self) -> int:
        """End of the last segment that may have aborted transactions; -1 if none."""
        ...

    def find_by_timestamp(self, timestamp_ms: int, min_offset: int) -> CoveredSegment | None:
        """The first segment with records at or after a timestamp in a chunk that reaches an offset."""
        ...

    def next_with_transactions(self, offset: int) -> CoveredSegment | None:
        """The first segment that reaches an offset and may have aborted transactions."""
        ...


class RemoteIndexStore(Protocol):
    """The local remote indexes of all partitions. Every method blocks and raises `OSError` when the disk fails."""

    def open(self, tip: TopicIdPartition) -> RemoteIndex:
        """Opens a partition's index; empty if it is missing or corrupt."""
        ...

    def delete(self, tip: TopicIdPartition) -> None:
        """Deletes the index of a partition, if there is one."""
        ...

    def delete_unused(self, used: Collection[TopicIdPartition], unused_for_s: float) -> int:
        """Deletes indexes of partitions that are not used and were not written to for a time; returns how many."""
        ...
