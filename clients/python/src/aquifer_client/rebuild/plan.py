"""Plans the metadata writes with which a rebuild restores the segments that it finds in the object store.

A segment is *stored* if its manifest is in the store; `missing_keys` names its objects that are
not. Its *row* is its record in metadata, which *serves* the segment once the row is finished. A
*rewrite* is the output of merging or compaction. A *late* segment arrived after an earlier rebuild
gave its offsets to other records. A gap is a range of lost offsets, and consumers skip it once it
is *accepted*.
"""

from collections import defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from itertools import pairwise
from typing import Final

from aquifer.common.v1 import segment_pb2
from aquifer_core.cluster_metadata.gaps import merged, without
from aquifer_core.leader_epoch import LeaderEpochEntry
from aquifer_core.remote_log.replacement import REPLACED_BROKER_ID

from aquifer_client.rebuild.late_segments import late_segments
from aquifer_client.rebuild.segment_choice import Choice, choose_segments

STARTED: Final = segment_pb2.REMOTE_LOG_SEGMENT_STATE_COPY_SEGMENT_STARTED
FINISHED: Final = segment_pb2.REMOTE_LOG_SEGMENT_STATE_COPY_SEGMENT_FINISHED
DELETING: Final = segment_pb2.REMOTE_LOG_SEGMENT_STATE_DELETE_SEGMENT_STARTED

# An older copy is assumed to be abandoned by its broker.
ABANDONED_AFTER_MS: Final = 3_600_000


class Action(StrEnum):
    """Planned action for a stored segment."""

    ADD = "add"
    """Not in metadata: add and finish it."""
    FINISH = "finish"
    """Started long ago, as after an interrupted rebuild: finish it."""
    KNOWN = "known"
    """Already in metadata, in any state: skip it."""
    SUPERSEDED = "superseded"
    """Covered by other segments of the same lineage, which may lack its records: skip it. A scrub deletes it."""
    RETIRE = "retire"
    """Replaced by merging, compaction or another copy: record it as being deleted, which expiration completes.

    The same applies to a rewrite's output that cannot be used while its inputs can. Later outputs then outrank it.
    """
    AWAIT = "await"
    """The segment's data has not arrived, and nothing else has its offsets: record it, so that they
    are not assigned again.
    """
    HOLD = "hold"
    """The segment cannot be used, and nothing else has some of its offsets: leave it in the store."""
    LATE = "late"
    """The segment arrived after a rebuild gave its offsets to other records: leave it in the store.
    Expiration would delete it if it were recorded.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class PlannedSegment:
    """A stored segment and its planned action. `is_finished` says that metadata serves it already."""

    stored: segment_pb2.StoredSegment
    action: Action
    has_row: bool = False
    is_finished: bool = False

    @property
    def is_known(self) -> bool:
        """Whether metadata has the segment, in any state."""
        return self.has_row or self.action in (Action.FINISH, Action.KNOWN)

    @property
    def metadata(self) -> segment_pb2.RemoteLogSegmentMetadata:
        return self.stored.metadata

    @property
    def offsets(self) -> range:
        """All offsets that the segment spans."""
        return range(self.metadata.start_offset, self.metadata.end_offset + 1)

    @property
    def is_lacking(self) -> bool:
        """Whether its offsets belong to the log, but cannot be read from it."""
        has_no_data = self.is_finished and bool(self.stored.missing_keys)
        return has_no_data or self.action in (Action.AWAIT, Action.HOLD)

    @property
    def is_readable(self) -> bool:
        """Whether its data is in the store, and metadata serves it or will."""
        is_served = self.is_finished or self.action in (Action.ADD, Action.FINISH)
        return is_served and not self.stored.missing_keys

    def started(self) -> segment_pb2.RemoteLogSegmentMetadata:
        """Returns the metadata with which it is added."""
        metadata = segment_pb2.RemoteLogSegmentMetadata()
        metadata.CopyFrom(self.metadata)
        metadata.state = STARTED
        metadata.ClearField("custom_metadata")
        return metadata

    def finished(self) -> segment_pb2.RemoteLogSegmentMetadata:
        """Returns its metadata as adding and finishing it would leave it."""
        metadata = self.started()
        metadata.state = FINISHED
        if self.stored.HasField("custom_metadata"):
            metadata.custom_metadata = self.stored.custom_metadata
        return metadata

    def update(
        self, state: segment_pb2.RemoteLogSegmentState.ValueType, reason: str
    ) -> segment_pb2.RemoteLogSegmentMetadataUpdate:
        """Returns the update that moves the segment to `state`, which finishes or retires it.

        The update has no leader epoch, since no leader is involved.
        """
        stored = self.stored
        return segment_pb2.RemoteLogSegmentMetadataUpdate(
            segment_id=self.metadata.segment_id,
            event_timestamp_ms=self.metadata.event_timestamp_ms,
            custom_metadata=stored.custom_metadata if stored.HasField("custom_metadata") else None,
            state=state,
            # This id marks a replaced segment, whose successors expiration looks for before deleting it.
            broker_id=REPLACED_BROKER_ID if state == DELETING else self.metadata.broker_id,
            reason=reason,
        )


def plan_partition(
    stored: Sequence[segment_pb2.StoredSegment],
    known: Sequence[segment_pb2.RemoteLogSegmentMetadata],
    now_ms: int,
    *,
    offline: bool = False,
    accepted: Sequence[range] = (),
    unaccepted: Sequence[range] = (),
    lineage: Sequence[LeaderEpochEntry] | None = None,
) -> list[PlannedSegment]:
    """Plans an action for each of the stored segments of one partition, in the order of their start offsets.

    It first sets the late segments aside. `choose_segments` then picks, from the segments that are
    finished or could be, those that make up the log. Finally each stored segment gets its action.
    A *second copy* is an unfinished segment, other than a rewrite, whose offsets other chosen
    segments have in the same leader epochs.

    Args:
        stored: the partition's segments in the store.
        known: the partition's segments in metadata.
        offline: no broker node is running, so the database may be a backup and its rows out of date.
        accepted, unaccepted: the partition's recorded gaps.
        lineage: the leader's epochs, or empty to rely on those of the segments. With None, no segment is late.
    """
    rows = {row.segment_id.id: row for row in known}
    finished_rows = [row for row in known if row.state == FINISHED]
    if offline:
        # A backup may have rows of segments that have since been deleted from the store.
        stored_ids = {segment.metadata.segment_id.id for segment in stored}
        finished_rows = [row for row in finished_rows if row.segment_id.id in stored_ids]
    late_ids = (
        set() if lineage is None else late_segments(stored, finished_rows, rows.keys(), lineage)
    )
    # This rebuild could finish the stored segments without a row. If it is offline, it could also
    # finish those whose copy was only started.
    unfinished = [
        segment.metadata
        for segment in stored
        if (row := rows.get(segment.metadata.segment_id.id)) is None
        or (offline and row.state == STARTED)
    ]
    unfinished = [segment for segment in unfinished if segment.segment_id.id not in late_ids]
    choice = choose_segments(stored, finished_rows, unfinished, accepted, offline=offline)
    unfinished_ids = {segment.segment_id.id for segment in unfinished}
    served = _Covering(row for row in finished_rows if row.segment_id.id in choice.used)
    recopied_ids = _copied_again(
        segment.metadata
        for segment in stored
        if segment.metadata.segment_id.id in choice.used and not segment.missing_keys
    )
    planned = []
    # For equal start offsets, the longer segment sorts first and supersedes the other.
    for segment in sorted(stored, key=_longest_first):
        metadata, segment_id = segment.metadata, segment.metadata.segment_id.id
        row = rows.get(segment_id)
        is_second_copy = (
            segment_id in unfinished_ids
            and not metadata.HasField("rewrite")
            and (segment_id in recopied_ids or served.supersedes(metadata))
        )
        offsets = [range(metadata.start_offset, metadata.end_offset + 1)]
        if segment_id in late_ids:
            action = Action.LATE
        elif segment_id not in choice.used and segment_id in unfinished_ids:
            action = _action_for_unused(segment, choice, has_row=row is not None)
        elif is_second_copy and offline and without(offsets, [*accepted, *unaccepted]) == offsets:
            # A second copy is deleted only under two conditions. The rebuild must be offline,
            # because only then is it known that the other copies are stored. And the offsets must
            # not overlap a gap, because another copy that spans a gap lacks the records there.
            action = Action.RETIRE
        elif row is not None:
            # A segment with a row is left alone unless its copy was abandoned. Metadata itself
            # retires a segment that gets replaced, and a running manager finishes its own copies.
            action = (
                Action.KNOWN if segment.missing_keys else _action_for_known(row, now_ms, offline)
            )
        elif is_second_copy:
            action = Action.SUPERSEDED
        else:
            action = Action.ADD
        if action in (Action.ADD, Action.FINISH):
            served.add(metadata)
        planned.append(
            PlannedSegment(
                stored=segment,
                action=action,
                has_row=row is not None,
                is_finished=row is not None and row.state == FINISHED,
            )
        )
    return planned


class _Covering:
    """The segments that metadata will serve, arranged to tell whether one of them supersedes another segment.

    Calls to `supersedes` must come in the order of start offsets, because each call drops the
    segments that end before its start offset.
    """

    def __init__(self, known: Iterable[segment_pb2.RemoteLogSegmentMetadata]) -> None:
        self._later = deque(sorted(known, key=lambda segment: segment.start_offset))
        self._begun: list[segment_pb2.RemoteLogSegmentMetadata] = []

    def add(self, segment: segment_pb2.RemoteLogSegmentMetadata) -> None:
        self._begun.append(segment)

    def supersedes(self, segment: segment_pb2.RemoteLogSegmentMetadata) -> bool:
        """Returns whether one served segment has all offsets of `segment`, in the same leader epochs."""
        start = segment.start_offset
        while self._later and self._later[0].start_offset <= start:
            self._begun.append(self._later.popleft())
        self._begun = [other for other in self._begun if other.end_offset >= start]
        return any(_supersedes(other, segment) for other in self._begun)


def _action_for_unused(
    stored: segment_pb2.StoredSegment, choice: Choice, *, has_row: bool
) -> Action:
    """Returns the action for a stored segment that `choice` does not use.

    If `choice` neither awaits nor holds the segment, the used segments have all its offsets. The
    segment is then retired, which records it for deletion. The exception is an incomplete copy by a
    broker that has no row: that copy is only skipped, and a scrub deletes it.
    """
    segment_id = stored.metadata.segment_id.id
    if segment_id in choice.awaited:
        return Action.AWAIT
    if segment_id in choice.held:
        return Action.HOLD
    is_second_copy = stored.missing_keys and not (has_row or stored.metadata.HasField("rewrite"))
    return Action.SUPERSEDED if is_second_copy else Action.RETIRE


def _longest_first(stored: segment_pb2.StoredSegment) -> tuple[int, int, int, str]:
    """Returns a sort key: by start offset, then the longest segment first, then the newest."""
    metadata = stored.metadata
    return (
        metadata.start_offset,
        -metadata.end_offset,
        -metadata.event_timestamp_ms,
        metadata.segment_id.id,
    )


def _action_for_known(
    row: segment_pb2.RemoteLogSegmentMetadata, now_ms: int, offline: bool
) -> Action:
    """Returns FINISH for a row whose copy was started and then abandoned, and KNOWN for any other row."""
    is_old = row.event_timestamp_ms < now_ms - ABANDONED_AFTER_MS
    # A running manager rolls back the output of a rewrite, whose inputs are still there.
    is_abandoned = offline or (is_old and not row.HasField("rewrite"))
    return Action.FINISH if row.state == STARTED and is_abandoned else Action.KNOWN


def _copied_again(segments: Iterable[segment_pb2.RemoteLogSegmentMetadata]) -> set[str]:
    """Returns the ids of the segments whose offsets were all copied again later, in the same leader epochs.

    A conversion to a coordinated topic replaces a former leader's segments in this way, because
    they may have a value whose tombstone the current leader has dropped.
    """
    later: defaultdict[int, Sequence[range]] = defaultdict(list)
    covered = set()
    # The newest copy comes first, so `later` has the offsets of all newer copies by leader epoch.
    for segment in sorted(segments, key=lambda copy: (-copy.event_timestamp_ms, -copy.end_offset)):
        starts = _lineage(segment.segment_leader_epochs, segment.start_offset, segment.end_offset)
        bounds = pairwise([*starts.values(), segment.end_offset + 1])
        # `epochs` has this segment's offsets by leader epoch. The segment is covered if, in every
        # epoch, nothing remains of those offsets without the ones of newer copies.
        epochs = {epoch: range(*offsets) for epoch, offsets in zip(starts, bounds, strict=True)}
        if epochs and not any(without([epochs[epoch]], later[epoch]) for epoch in epochs):
            covered.add(segment.segment_id.id)
        later |= {epoch: merged([*later[epoch], offsets]) for epoch, offsets in epochs.items()}
    return covered


def _supersedes(
    other: segment_pb2.RemoteLogSegmentMetadata, metadata: segment_pb2.RemoteLogSegmentMetadata
) -> bool:
    """Returns whether `other` has all offsets of the segment `metadata`, in the same leader epochs."""
    start, end = metadata.start_offset, metadata.end_offset
    if not other.start_offset <= start <= end <= other.end_offset:
        return False
    return _lineage(other.segment_leader_epochs, start, end) == _lineage(
        metadata.segment_leader_epochs, start, end
    )


def _lineage(epochs: Mapping[int, int], start: int, end: int) -> dict[int, int]:
    """Returns the leader epochs of the offsets from `start` to `end` inclusive, each with its first offset there.

    `epochs` has the start offset of each epoch.
    """
    ordered = sorted(epochs.items())
    ends = [first - 1 for _, first in ordered[1:]] + [end]
    return {
        epoch: max(first, start)
        for (epoch, first), last in zip(ordered, ends, strict=True)
        if last >= start and first <= end
    }


def find_gaps(planned: Sequence[PlannedSegment]) -> Sequence[range]:
    """Returns the offsets between a partition's first and last stored segment that no segment can serve."""
    whole = range(planned[0].offsets.start, max(segment.offsets.stop for segment in planned))
    return merged(
        [*without([whole], (segment.offsets for segment in planned)), *find_losses(planned)]
    )


def find_losses(planned: Sequence[PlannedSegment]) -> Sequence[range]:
    """The gaps for which the store has a segment that cannot be used."""
    lacking = (segment.offsets for segment in planned if segment.is_lacking)
    return without(lacking, (segment.offsets for segment in planned if segment.is_readable))
