"""Plans the writes that bring one store of segment metadata up to date with another.

The source is the store that is read, and the target the one that is written. A segment's states are
numbered in the order of its life: `STARTED`, `FINISHED`, `DELETING`, `DELETED`. A peak is a deleted
or deleting segment that is the only record of a leader epoch's highest offset.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple

from aquifer.common.v1 import segment_pb2
from aquifer_client.topic_metadata.records import PartitionDelete, Record, Segment, State, Update

STARTED: Final = segment_pb2.REMOTE_LOG_SEGMENT_STATE_COPY_SEGMENT_STARTED
FINISHED: Final = segment_pb2.REMOTE_LOG_SEGMENT_STATE_COPY_SEGMENT_FINISHED
DELETING: Final = segment_pb2.REMOTE_LOG_SEGMENT_STATE_DELETE_SEGMENT_STARTED
DELETED: Final = segment_pb2.REMOTE_LOG_SEGMENT_STATE_DELETE_SEGMENT_FINISHED

SegmentKey = tuple[str, int, str]
"""Topic id, partition, segment id."""


class PartitionKey(NamedTuple):
    """A partition, with its topic id as text."""

    topic: str
    topic_id: str
    partition: int


class Action(StrEnum):
    """Planned action for a segment."""

    ADD = "add"
    """The target does not have the segment."""
    ADVANCE = "advance"
    """The segment is in a later state at the source."""
    REMOVE = "remove"
    """The segment is deleted at the source but not at the target."""
    REMEMBER = "remember"
    """The segment is deleted on both sides, but is the only record of its epoch's highest offset."""
    KNOWN = "known"
    """The target is up to date."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplayedMetadata:
    """Result of a replay: the last state of each segment, even deleted ones, and which copies ever finished."""

    segments: dict[SegmentKey, Segment]
    finished: set[SegmentKey]


@dataclass(frozen=True, slots=True, kw_only=True)
class Move:
    """A segment, and the states to write for it, sequentially."""

    segment: Segment
    action: Action
    states: tuple[State, ...]

    def records(self) -> Iterator[Segment | Update]:
        """The records to write: the started segment, then its state updates."""
        for state in self.states:
            yield (_as_started(self.segment) if state == STARTED else _changed(self.segment, state))


def partition_key(segment: Segment) -> PartitionKey:
    """Returns the partition of a segment."""
    where = segment.segment_id.topic_id_partition
    return PartitionKey(where.topic, where.topic_id, where.partition)


def segment_key(segment_id: segment_pb2.RemoteLogSegmentId) -> SegmentKey:
    """The key of a segment."""
    where = segment_id.topic_id_partition
    return where.topic_id, where.partition, segment_id.id


def fold(records: Iterable[Record]) -> ReplayedMetadata:
    """Replays the records of a metadata topic, and returns the resulting state of each segment.

    The records must be in order within each partition. As in Kafka, updates of unknown segments and
    backward transitions are ignored, and a deleted partition's segments count as deleted.
    """
    replayed = ReplayedMetadata(segments={}, finished=set())
    for record in records:
        if isinstance(record, PartitionDelete):
            if record.finished:
                _delete_partition(replayed, record)
            continue
        key = segment_key(record.segment_id)
        if isinstance(record, Segment):
            replayed.segments.setdefault(key, record)
        else:
            _apply(replayed.segments.get(key), record)
        if key in replayed.segments and replayed.segments[key].state == FINISHED:
            replayed.finished.add(key)
    return replayed


def plan(
    wanted: Mapping[SegmentKey, Segment],
    present: Mapping[SegmentKey, Segment],
    peaks: Collection[SegmentKey] = (),
) -> dict[PartitionKey, list[Move]]:
    """Returns the moves that bring the target up to date, by partition and ordered by offset.

    Args:
        wanted: The last state of each segment at the source, deleted ones included.
        present: The last state of each segment at the target.
        peaks: Deleted or deleting segments that the target must first record as finished.
    """
    planned: dict[PartitionKey, list[Move]] = {}
    for key, segment in sorted(wanted.items(), key=lambda item: item[1].start_offset):
        at_target = present.get(key)
        if at_target is None and segment.state == DELETED and key not in peaks:
            continue  # The target never had this deleted segment, and needs nothing from it.
        move = _move(segment, at_target, is_peak=key in peaks)
        planned.setdefault(partition_key(segment), []).append(move)
    return planned


def merged(
    wanted: Mapping[SegmentKey, Segment], present: Mapping[SegmentKey, Segment]
) -> list[Segment]:
    """What the target holds after the planned writes: each segment in the later of its two states."""
    return [
        max(segment, present.get(key, segment), key=lambda segment: segment.state)
        for key, segment in {**present, **wanted}.items()
    ]


def _move(segment: Segment, at_target: Segment | None, *, is_peak: bool) -> Move:
    """Returns the move that takes the target's record of a segment to the source's state.

    `segment` is the source's record, and `at_target` is None if the target has none.
    """
    target_state = at_target.state if at_target is not None else 0  # 0 precedes all states.
    # The move writes each state after the target's, up to the source's. The exception is `FINISHED`
    # for a deleted or deleting segment, whose copy may never have finished. It is written only for
    # a peak, because that is how the target learns the epoch's highest offset.
    skipped = FINISHED if segment.state > FINISHED and not is_peak else None
    states = tuple(
        state
        for state in (STARTED, FINISHED, DELETING, DELETED)
        if target_state < state <= segment.state and state != skipped
    )
    return Move(segment=segment, action=_action(segment, at_target, states), states=states)


def _action(segment: Segment, at_target: Segment | None, states: tuple[State, ...]) -> Action:
    if not states:
        return Action.KNOWN
    if segment.state == DELETED:
        return Action.REMEMBER if at_target is None else Action.REMOVE
    return Action.ADD if at_target is None else Action.ADVANCE


def _apply(segment: Segment | None, update: Update) -> None:
    """Applies an update to `segment` in place, unless that is unknown or already in a later state."""
    if segment is None or update.state < segment.state:
        return
    segment.state = update.state
    segment.broker_id = update.broker_id
    segment.event_timestamp_ms = update.event_timestamp_ms
    segment.ClearField("custom_metadata")
    if update.HasField("custom_metadata"):
        segment.custom_metadata = update.custom_metadata


def _delete_partition(found: ReplayedMetadata, deleted: PartitionDelete) -> None:
    for key, segment in found.segments.items():
        if key[:2] == (deleted.topic_id, deleted.partition):
            segment.state = DELETED
            found.finished.discard(key)


def _as_started(segment: Segment) -> Segment:
    begun = Segment()
    begun.CopyFrom(segment)
    begun.state = STARTED
    begun.ClearField("custom_metadata")
    return begun


def _changed(segment: Segment, state: State) -> Update:
    return Update(
        segment_id=segment.segment_id,
        event_timestamp_ms=segment.event_timestamp_ms,
        custom_metadata=segment.custom_metadata if segment.HasField("custom_metadata") else None,
        state=state,
        broker_id=segment.broker_id,
    )
