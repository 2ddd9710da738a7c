"""Metadata of remote log segments and the data of a segment to copy."""

from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass, field, replace
from enum import IntEnum
from itertools import pairwise
from types import MappingProxyType
from typing import Protocol, Self

from aquifer_core.errors import ErrorReason, InvalidRequestError
from aquifer_core.ids import RemoteLogSegmentId, TopicIdPartition
from aquifer_core.state import RemoteLogSegmentState, RemotePartitionDeleteState

MAX_CUSTOM_METADATA_BYTES = 128


class IndexType(IntEnum):
    """Indexes stored with a segment; 0 to 4 are Kafka's, in Kafka's order."""

    OFFSET = 0
    TIMESTAMP = 1
    PRODUCER_SNAPSHOT = 2
    TRANSACTION = 3
    LEADER_EPOCH = 4
    REMOTE_LOG_INDEX = 5


class IsolationLevel(IntEnum):
    """Consumer isolation level, with Kafka's values."""

    READ_UNCOMMITTED = 0
    READ_COMMITTED = 1


def _invalid(message: str) -> InvalidRequestError:
    return InvalidRequestError(message, reason=ErrorReason.INVALID_SEGMENT)


@dataclass(frozen=True, slots=True, kw_only=True)
class SegmentRewrite:
    """The description of a segment that was merged or compacted from other remote segments.

    Attributes:
        generation: allotted by metadata, and higher than that of every segment that it replaces. A
            broker's copy has 0.
        merges: the most times that any of its bytes was merged.
        oldest_timestamp_ms: the lowest `age_mark_ms` of the brokers' copies that went into it.
        deleted_below: batches below this log start offset were left out.
        compacted_below: no earlier record has the key of a record below this offset; 0 if it was
            never compacted.
        next_horizon_ms: when its first tombstone or marker may be removed; -1 if none waits.
        erased_after: the partition's generation before the last round that removed a tombstone or
            marker from it; 0 if none did. Only its manifest has this.
    """

    generation: int = 0
    merges: int = 0
    oldest_timestamp_ms: int = -1
    deleted_below: int = 0
    compacted_below: int = 0
    next_horizon_ms: int = -1
    erased_after: int = field(default=0, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoteLogSegmentMetadata:
    """Metadata of one copy of a log segment, as in Kafka.

    Attributes:
        segment_id: id of the copy.
        start_offset: first offset, inclusive.
        end_offset: last offset, inclusive: the next local segment's base offset - 1, even if the
            file ends earlier.
        broker_id: the broker that wrote the last event of this segment.
        max_timestamp_ms: largest record timestamp; -1 when unknown.
        event_timestamp_ms: when the last event was written.
        segment_size_bytes: bytes of the `.log` file alone.
        segment_leader_epochs: leader epoch -> its first offset in this segment; never empty. The
            first entry is lowered to `start_offset`, because a leader drops the epochs of records
            below the log start (KIP-107).
        custom_metadata: opaque bytes of the RemoteStorageManager, at most 128.
        txn_index_empty: True when the segment is known to have no aborted transaction.
        rewrite: None for a broker's copy.

    Raises:
        InvalidRequestError: a value breaks one of these rules.
    """

    segment_id: RemoteLogSegmentId
    start_offset: int
    end_offset: int
    broker_id: int
    max_timestamp_ms: int
    event_timestamp_ms: int
    segment_size_bytes: int
    segment_leader_epochs: Mapping[int, int]
    state: RemoteLogSegmentState = RemoteLogSegmentState.COPY_SEGMENT_STARTED
    custom_metadata: bytes | None = None
    txn_index_empty: bool = False
    rewrite: SegmentRewrite | None = None

    def __post_init__(self) -> None:
        where = f"segment {self.segment_id.id}"
        if self.start_offset < 0:
            raise _invalid(f"{where}: start offset {self.start_offset} is negative")
        if self.end_offset < self.start_offset:
            raise _invalid(
                f"{where}: end offset {self.end_offset} is below start offset {self.start_offset}"
            )
        if self.segment_size_bytes < 0:
            raise _invalid(f"{where}: size {self.segment_size_bytes} is negative")
        object.__setattr__(self, "segment_leader_epochs", self._checked_epochs(where))
        if self.custom_metadata is not None and len(self.custom_metadata) > (
            MAX_CUSTOM_METADATA_BYTES
        ):
            raise _invalid(
                f"{where}: custom metadata has {len(self.custom_metadata)} bytes, at most 128"
            )

    def _checked_epochs(self, where: str) -> Mapping[int, int]:
        """Validates the leader epochs, and returns them sorted and read-only.

        The first epoch's offset is lowered to `start_offset`. `where` names the segment in errors.
        """
        epochs = dict(sorted(self.segment_leader_epochs.items()))
        if not epochs:
            raise _invalid(f"{where}: no leader epochs")
        offsets = list(epochs.values())
        if offsets[0] < self.start_offset:
            raise _invalid(
                f"{where}: the first leader epoch starts at {offsets[0]}, below start offset {self.start_offset}"
            )
        if any(later <= earlier for earlier, later in pairwise(offsets)):
            raise _invalid(f"{where}: leader epoch offsets {offsets} are not increasing")
        if offsets[-1] > self.end_offset:
            raise _invalid(
                f"{where}: a leader epoch starts at {offsets[-1]}, past end offset {self.end_offset}"
            )
        epochs[next(iter(epochs))] = self.start_offset
        return MappingProxyType(epochs)

    @property
    def topic_id_partition(self) -> TopicIdPartition:
        """The partition that the segment belongs to."""
        return self.segment_id.topic_id_partition

    @property
    def generation(self) -> int:
        """The generation of a merged or compacted segment, and 0 for a broker's copy."""
        return 0 if self.rewrite is None else self.rewrite.generation

    @property
    def is_compacted(self) -> bool:
        """Whether compaction may have removed records from it."""
        return self.rewrite is not None and self.rewrite.compacted_below > 0

    @property
    def age_mark_ms(self) -> int:
        """The timestamp by which it expires: its newest record's, or else that of its last event."""
        return self.max_timestamp_ms if self.max_timestamp_ms >= 0 else self.event_timestamp_ms

    def epoch_ranges(self) -> dict[int, tuple[int, int]]:
        """Leader epoch -> (first, last) offset in this segment, both inclusive."""
        epochs = list(self.segment_leader_epochs.items())
        ends = [start - 1 for _, start in epochs[1:]] + [self.end_offset]
        return {epoch: (start, end) for (epoch, start), end in zip(epochs, ends, strict=True)}

    def with_update(self, update: RemoteLogSegmentMetadataUpdate) -> Self:
        """Returns a copy with the update's state, broker, event time and custom metadata.

        The custom metadata is replaced even if the update has None.

        Raises:
            InvalidRequestError: the update is for another segment.
        """
        if update.segment_id != self.segment_id:
            raise _invalid(f"update of {update.segment_id} applied to {self.segment_id}")
        return replace(
            self,
            state=update.state,
            broker_id=update.broker_id,
            event_timestamp_ms=update.event_timestamp_ms,
            custom_metadata=update.custom_metadata,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoteLogSegmentMetadataUpdate:
    """A state change of one segment. Custom metadata replaces what is stored, even when it is None.

    Attributes:
        reason: recorded in the history ("copied", "retention time", ...); not part of Kafka's
            event.
    """

    segment_id: RemoteLogSegmentId
    event_timestamp_ms: int
    state: RemoteLogSegmentState
    broker_id: int
    custom_metadata: bytes | None = None
    reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class RemotePartitionDeleteMetadata:
    """A step of the deletion of a partition's remote data."""

    topic_id_partition: TopicIdPartition
    state: RemotePartitionDeleteState
    event_timestamp_ms: int
    broker_id: int


class LogSource(Protocol):
    """The bytes of a `.log` file to copy. Read once, front to back."""

    @property
    def size_bytes(self) -> int:
        """Exact number of bytes that `chunks` yields."""
        ...

    def chunks(self) -> AsyncIterator[bytes | memoryview]:
        """The file's bytes in order, in pieces of any size."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class LogSegmentData:
    """The files of a segment to copy: Kafka's `LogSegmentData`, with the small parts in memory.

    Attributes:
        offset_index, time_index: the files' bytes, trimmed to their entries.
        transaction_index: None when the segment has no aborted transaction.
        producer_snapshot: the snapshot named by the next segment's base offset; None for logs older than snapshots.
        leader_epochs: the leader epoch checkpoint text from the log's beginning up to this segment's end.
        log_segment: the `.log` file.
    """

    offset_index: bytes
    time_index: bytes
    leader_epochs: bytes
    log_segment: LogSource
    transaction_index: bytes | None = None
    producer_snapshot: bytes | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredSegment:
    """A segment as the store describes it: its manifest.

    Attributes:
        metadata: as it was when copied.
        object_keys: every object that belongs to the segment.
        stored_bytes: bytes in the store, all objects.
        original_bytes: bytes of the `.log` file.
        chunk_count: chunks of the `.log` object.
        codec: compression of the chunks, "none" if uncompressed.
        key_id: encryption key, None when not encrypted.
        sha256: part name -> hex digest of its original bytes.
        writer_version: version of the writer.
        custom_metadata: returned by the copy and needed to rebuild metadata; not set in `metadata`.
        missing_keys: in a listing, the data objects that are absent or have another size.
    """

    metadata: RemoteLogSegmentMetadata
    object_keys: tuple[str, ...]
    stored_bytes: int
    original_bytes: int
    chunk_count: int
    codec: str
    key_id: str | None
    sha256: Mapping[str, str]
    writer_version: str
    custom_metadata: bytes | None = None
    missing_keys: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class CopyResult:
    """Result of a copy.

    Attributes:
        custom_metadata: opaque bytes to keep with the segment's metadata, at most 128; None if
            there are none.
        stored_bytes: bytes written to the store, all objects together.
        log_sha256: hex SHA-256 of the original `.log` bytes.
        remote_log_index: the stored chunk table. None if it is large or the segment was already
            stored; fetch it in that case.
    """

    custom_metadata: bytes | None
    stored_bytes: int
    log_sha256: str
    remote_log_index: bytes | None = field(default=None, compare=False, repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class VerifyFinding:
    """A defect in a stored segment."""

    part: str
    chunk: int | None
    position: int | None
    message: str


@dataclass(frozen=True, slots=True, kw_only=True)
class VerifyProgress:
    """Progress of a verification; the last one has `done`."""

    verified_bytes: int
    total_bytes: int
    findings: tuple[VerifyFinding, ...] = field(default=())
    done: bool = False
