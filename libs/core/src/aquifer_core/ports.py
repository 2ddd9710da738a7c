"""Plugin interfaces of tiered storage: RemoteStorageManager and RemoteLogMetadataManager.

`services/` has the real implementations, `clients/python` the gRPC ones and `aquifer_core.fakes` the
in-memory ones. One contract suite per interface tests them all.
"""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Mapping
from typing import Protocol

from aquifer_core.ids import TopicIdPartition
from aquifer_core.metadata_manager import PartitionChange, RemoteLogMetadataManager, SegmentEvent
from aquifer_core.remote_log.retention_values import (
    RetentionCandidate,
    RetentionPlan,
    RetentionPolicy,
    RetentionReason,
)
from aquifer_core.segment import (
    CopyResult,
    IndexType,
    LogSegmentData,
    RemoteLogSegmentMetadata,
    StoredSegment,
    VerifyProgress,
)

__all__ = [
    "Clock",
    "PartitionChange",
    "RemoteLogMetadataManager",
    "RemoteStorageManager",
    "RetentionCandidate",
    "RetentionPlan",
    "RetentionPolicy",
    "RetentionReason",
    "SegmentEvent",
]


class Clock(Protocol):
    """Wall clock and monotonic clock, so that time can be faked."""

    def now_ms(self) -> int:
        """Milliseconds since the Unix epoch."""
        ...

    def monotonic_s(self) -> float:
        """Monotonic time in seconds."""
        ...

    async def sleep(self, seconds: float) -> None:
        """Sleeps on this clock."""
        ...


class RemoteStorageManager(ABC):
    """Stores segment data in remote storage (Kafka's `RemoteStorageManager`).

    Every method may be called concurrently and raises `RemoteStorageUnavailableError` when the store does not respond.
    """

    @abstractmethod
    async def configure(self, configs: Mapping[str, str]) -> None:
        """Called once, first, with the plugin's properties unchanged."""

    @abstractmethod
    async def copy_log_segment_data(
        self, metadata: RemoteLogSegmentMetadata, data: LogSegmentData
    ) -> CopyResult:
        """Copies a segment with its indexes; what was copied is readable before this returns.

        Idempotent per segment id: a retry overwrites nothing and returns the same result. A failed
        copy deletes its objects on a best-effort basis.

        Raises:
            InvalidRequestError: sizes do not match the bytes, or offsets are outside the segment.
            CorruptRecordError: the log is not a sequence of complete, valid batches with increasing
                offsets.
            CorruptIndexError: an index is malformed.
            ConcurrentUpdateError: an earlier copy of this id failed and is being deleted; copy with a new id.
        """

    @abstractmethod
    def fetch_log_segment(
        self,
        metadata: RemoteLogSegmentMetadata,
        start_position: int,
        end_position: int | None = None,
    ) -> AsyncIterator[bytes | memoryview]:
        """The original file's bytes from `start_position` to `end_position` (inclusive; None: to the end), in order.

        Lazy: little is read ahead of the consumer, and closing the iterator stops the transfer. An
        end past the file's end is clamped. A start at the exact end yields nothing, which is how Kafka
        gets past a segment that compaction emptied.

        Raises:
            InvalidRequestError: the range is invalid (reason INVALID_OFFSET_RANGE).
            RemoteResourceNotFoundError: the segment is not in the store.
            PositionOutOfRangeError: `start_position` is past the end.
            CorruptSegmentError: stored bytes do not match their checksum.
        """

    @abstractmethod
    def fetch_records(
        self,
        metadata: RemoteLogSegmentMetadata,
        fetch_offset: int,
        max_bytes: int,
        *,
        min_one_batch: bool = True,
        next_segment: RemoteLogSegmentMetadata | None = None,
    ) -> AsyncIterator[bytes | memoryview]:
        """Whole record batches of this segment, from the one that holds `fetch_offset` (or the next
        one after a gap).

        At most `max_bytes`; a first batch that is larger is returned alone with `min_one_batch` and
        not at all without it. Yields nothing when no batch at or after the offset is left. A batch
        may span pieces. `next_segment` is a read-ahead hint.

        Raises:
            InvalidRequestError: `max_bytes` is not positive.
            RemoteResourceNotFoundError: the segment is not in the store.
            OffsetOutOfRangeError: the offset is outside the segment.
            CorruptSegmentError: stored bytes do not match their checksum.
        """

    @abstractmethod
    async def fetch_index(self, metadata: RemoteLogSegmentMetadata, index_type: IndexType) -> bytes:
        """A whole index.

        Raises:
            RemoteResourceNotFoundError: no such segment, or it has no such index (reason
                INDEX_NOT_FOUND); never empty bytes.
        """

    @abstractmethod
    async def delete_log_segment_data(self, metadata: RemoteLogSegmentMetadata) -> None:
        """Deletes every object of the segment. Succeeds if they are already deleted."""

    async def delete_remains(  # noqa: B027 - plugins need not override it
        self, topic_id_partition: TopicIdPartition, *, superseded: bool = False
    ) -> None:
        """Erases what the store still has of a partition whose topic is deleted for good. Idempotent.

        Every segment of the partition is erased, complete or not.

        With `superseded`, the partition is still live. Data is then erased only if it has no
        manifest and other segments hold its offsets.

        The default erases nothing, so objects that metadata does not list stay in the store.
        """

    @abstractmethod
    async def describe_segment(self, metadata: RemoteLogSegmentMetadata) -> StoredSegment:
        """Describe a segment from its manifest, after seeing its data objects in the store.

        Raises:
            RemoteResourceNotFoundError: the segment, or one of its objects, is not in the store.
            CorruptDataError: the manifest is corrupt, or an object does not have the size that it states.
        """

    @abstractmethod
    def verify_segment(self, metadata: RemoteLogSegmentMetadata) -> AsyncIterator[VerifyProgress]:
        """Reads the whole segment and verifies every checksum; findings are reported, not raised.

        Raises:
            RemoteResourceNotFoundError: the segment is not in the store.
        """

    @abstractmethod
    def list_stored_segments(self, prefix: str = "") -> AsyncIterator[StoredSegment]:
        """Segments found by listing the store, also those with `missing_keys`. `prefix` narrows the object keys."""

    @abstractmethod
    async def close(self) -> None:
        """Releases all resources; idempotent."""
