"""Plans the metadata writes of a rebuild from the object store."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from aquifer.common.v1 import segment_pb2
from aquifer_core.health.audit import OffsetEvidence, audit_offsets
from aquifer_core.remote_log.replacement import outdated_segments
from aquifer_rpc.convert import segment_metadata_from_pb

STARTED: Final = segment_pb2.REMOTE_LOG_SEGMENT_STATE_COPY_SEGMENT_STARTED
FINISHED: Final = segment_pb2.REMOTE_LOG_SEGMENT_STATE_COPY_SEGMENT_FINISHED
DELETING: Final = segment_pb2.REMOTE_LOG_SEGMENT_STATE_DELETE_SEGMENT_STARTED

# An older copy is assumed to be abandoned by its broker.
ABANDONED_AFTER_MS: Final = 3_600_000

PartitionKey = tuple[str, str, int]


class Action(StrEnum):
    """Planned action for a stored segment."""

    ADD = "add"
    """Not in metadata: add and finish it."""
    FINISH = "finish"
    """Started long ago, as after an interrupted rebuild: finish it."""
    KNOWN = "known"
    """Already in metadata, in any state: skip it."""
    SUPERSEDED = "superseded"
    """Covered by another segment of the same lineage: skip it. A scrub deletes it."""
    RETIRE = "retire"
    """Replaced by merging or compaction: record it as being deleted, which expiration completes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PlannedSegment:
    """A stored segment and its planned action."""

    stored: segment_pb2.StoredSegment
    action: Action
    has_row: bool = False

    @property
    def is_known(self) -> bool:
        """Whether metadata has it, in any state."""
        return self.has_row or self.action in (Action.FINISH, Action.KNOWN)

    @property
    def metadata(self) -> segment_pb2.RemoteLogSegmentMetadata:
        """The segment as it was copied."""
        return self.stored.metadata


PlannedSegments = Mapping[PartitionKey, Sequence[PlannedSegment]]


def partition_key(metadata: segment_pb2.RemoteLogSegmentMetadata) -> PartitionKey:
    """Topic, topic id and partition number."""
    where = metadata.segment_id.topic_id_partition
    return where.topic, where.topic_id, where.partition


def by_partition(
    stored: Iterable[segment_pb2.StoredSegment],
) -> dict[PartitionKey, list[segment_pb2.StoredSegment]]:
    """Stored segments of each partition."""
    found: dict[PartitionKey, list[segment_pb2.StoredSegment]] = defaultdict(list)
    for each in stored:
        found[partition_key(each.metadata)].append(each)
    return dict(found)


def plan_partition(
    stored: Sequence[segment_pb2.StoredSegment],
    known: Sequence[segment_pb2.RemoteLogSegmentMetadata],
    now_ms: int,
    *,
    offline: bool = False,
) -> list[PlannedSegment]:
    """Plans an action for each of the stored segments of one partition, in the order of their start offsets.

    Args:
        stored: the partition's segments in the store.
        known: the partition's segments in metadata.
        offline: no broker node is running, so the database may be a backup and its rows out of date.
    """
    rows = {each.segment_id.id: each for each in known}
    kept = [each for each in known if each.state == FINISHED]
    if offline:
        stored_ids = {each.metadata.segment_id.id for each in stored}
        kept = [each for each in kept if each.segment_id.id in stored_ids]
    outdated = _outdated(stored, rows, kept, offline)
    kept = [each for each in kept if each.segment_id.id not in outdated]
    planned = []
    # For equal start offsets, the longer segment sorts first and supersedes the other.
    for each in sorted(stored, key=_longest_first):
        metadata = each.metadata
        row = rows.get(metadata.segment_id.id)
        if metadata.segment_id.id in outdated:
            # Metadata retires a finished one when its replacement is finished. A running manager knows its own.
            is_left = row is None or (offline and row.state == STARTED)
            action = Action.RETIRE if is_left else Action.KNOWN
        elif row is not None:
            action = _for_known(row, now_ms, offline)
        elif not metadata.HasField("rewrite") and any(
            _supersedes(other, metadata) for other in kept
        ):
            action = Action.SUPERSEDED
        else:
            action = Action.ADD
        if action in (Action.ADD, Action.FINISH):
            kept.append(metadata)
        planned.append(PlannedSegment(stored=each, action=action, has_row=row is not None))
    return planned


def _outdated(
    stored: Sequence[segment_pb2.StoredSegment],
    rows: Mapping[str, segment_pb2.RemoteLogSegmentMetadata],
    finished: Sequence[segment_pb2.RemoteLogSegmentMetadata],
    offline: bool,
) -> set[str]:
    """The ids of the segments that a later generation replaces. One that metadata will never finish replaces nothing."""
    candidates = {each.segment_id.id: each for each in finished}
    for metadata in (each.metadata for each in stored):
        row = rows.get(metadata.segment_id.id)
        if row is None or (offline and row.state == STARTED):
            candidates[metadata.segment_id.id] = metadata
    if not any(each.HasField("rewrite") for each in candidates.values()):
        return set()
    return set(map(str, outdated_segments(map(segment_metadata_from_pb, candidates.values()))))


def _longest_first(stored: segment_pb2.StoredSegment) -> tuple[int, int, int, str]:
    metadata = stored.metadata
    return (
        metadata.start_offset,
        -metadata.end_offset,
        -metadata.event_timestamp_ms,
        metadata.segment_id.id,
    )


def _for_known(row: segment_pb2.RemoteLogSegmentMetadata, now_ms: int, offline: bool) -> Action:
    is_old = row.event_timestamp_ms < now_ms - ABANDONED_AFTER_MS
    # A running manager rolls back the output of a rewrite, whose inputs are still there.
    is_abandoned = offline or (is_old and not row.HasField("rewrite"))
    return Action.FINISH if row.state == STARTED and is_abandoned else Action.KNOWN


def _supersedes(
    other: segment_pb2.RemoteLogSegmentMetadata, metadata: segment_pb2.RemoteLogSegmentMetadata
) -> bool:
    start, end = metadata.start_offset, metadata.end_offset
    if not other.start_offset <= start <= end <= other.end_offset:
        return False
    return _lineage(other.segment_leader_epochs, start, end) == _lineage(
        metadata.segment_leader_epochs, start, end
    )


def _lineage(epochs: Mapping[int, int], start: int, end: int) -> dict[int, int]:
    """Leader epochs of a range of offsets, each with its first offset in the range."""
    ordered = sorted(epochs.items())
    ends = [first - 1 for _, first in ordered[1:]] + [end]
    return {
        epoch: max(first, start)
        for (epoch, first), last in zip(ordered, ends, strict=True)
        if last >= start and first <= end
    }


def find_gaps(planned: Sequence[PlannedSegment]) -> Sequence[range]:
    """The offsets that are missing between a partition's stored segments."""
    held = [range(each.metadata.start_offset, each.metadata.end_offset + 1) for each in planned]
    whole = range(held[0].start, max(each.stop for each in held))
    return audit_offsets(OffsetEvidence(tiered=whole, segments=[(0, each) for each in held])).lost
