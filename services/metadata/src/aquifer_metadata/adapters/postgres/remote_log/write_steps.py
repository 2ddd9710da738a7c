"""The steps of a transaction that changes a partition's segments.

Every change gets the partition's next *version*, and an entry in the history. Its *origin* is the
parameters for that entry: the writer's leader epoch, the trace id and the time. `tip` is a
`TopicIdPartition`.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from aquifer_core.capabilities.bulk_deletion import DeletionStep
from aquifer_core.ids import RemoteLogSegmentId, TopicIdPartition
from aquifer_core.remote_log import segment_lifecycle as lifecycle
from aquifer_core.remote_log.replacement import REPLACED, REPLACED_BROKER_ID, outdated_segments
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.remote_log import references
from aquifer_metadata.adapters.postgres.remote_log import write_statements as statements
from aquifer_metadata.adapters.postgres.remote_log.rows import (
    PlacedSegmentRow,
    partition_key,
    segment_from_row,
    segment_uuid,
    segment_values,
)

_State = RemoteLogSegmentState
_NO_EPOCH = -1


async def take_partition(
    connection: AsyncConnection, tip: TopicIdPartition, leader_epoch: int | None
) -> statements.LockedPartition:
    """Locks the partition's row, raises its version, and returns the row.

    The row is created if it is missing. A `leader_epoch` fences older leaders, and the call fails
    if a newer leader has written.
    """
    values = partition_key(tip).values | {
        "topic": tip.topic,
        "leader_epoch": _NO_EPOCH if leader_epoch is None else leader_epoch,
    }
    [row] = await statements.TAKE_PARTITION.rows(connection, values)
    lifecycle.check_leader_epoch(tip, leader_epoch, row.highest_leader_epoch)
    return row


async def apply_update(
    connection: AsyncConnection,
    before: RemoteLogSegmentState,
    after: RemoteLogSegmentState,
    values: Mapping[str, Any],
) -> None:
    """Stores a segment's valid transition from `before` to `after`, and updates its visibility to lookups.

    `values` has the segment's parameters after the transition, with the change's origin and
    version.
    """
    if after is _State.DELETE_SEGMENT_FINISHED:
        await connection.execute(statements.REMOVE, values)
        return
    await connection.execute(statements.UPDATE, values)
    if after is before:
        return
    if after is _State.COPY_SEGMENT_FINISHED:
        await references.reference(connection, values)
    elif before is _State.COPY_SEGMENT_FINISHED:
        await references.unreference(connection, values)


async def find_segment(
    connection: AsyncConnection, segment_id: RemoteLogSegmentId
) -> RemoteLogSegmentMetadata | None:
    """Returns a segment's metadata; None if it is missing or belongs to another partition."""
    values = {"segment_id": segment_uuid(segment_id)}
    row = await statements.FIND.one_or_none(connection, values)
    if row is None or tip_of(row, segment_id.topic_id_partition) is None:
        return None
    return segment_from_row(segment_id.topic_id_partition, row.segment)


def tip_of(
    row: PlacedSegmentRow | statements.LastEventRow, tip: TopicIdPartition
) -> TopicIdPartition | None:
    """Returns `tip` if the row belongs to that partition, otherwise None."""
    key = partition_key(tip)
    return tip if (row.topic_id, row.partition) == (key.topic_id, key.partition) else None


async def find_overlapping(
    connection: AsyncConnection, segment: RemoteLogSegmentMetadata
) -> list[RemoteLogSegmentMetadata]:
    """The other finished segments that share an offset with this one."""
    rows = await statements.OVERLAPPING.rows(connection, segment_values(segment))
    return [segment_from_row(segment.topic_id_partition, row) for row in rows]


async def retire_replaced(
    connection: AsyncConnection,
    segment: RemoteLogSegmentMetadata,
    origin: Mapping[str, Any],
    *,
    keep_ms: int,
) -> None:
    """Starts the deletion of the segments that `segment` replaces, if it is a finished rewrite.

    Call it when a manager or a rebuild has finished a segment. The replaced segments' objects stay
    in the store for another `keep_ms`.
    """
    # Only a rewrite has a generation.
    if not segment.generation or segment.state is not _State.COPY_SEGMENT_FINISHED:
        return
    # A segment is replaced if `segment` has a later generation and holds all of its offsets.
    replaced = [
        other
        for other in await find_overlapping(connection, segment)
        if other.segment_id.id in outdated_segments([segment, other])
    ]
    if replaced:
        step = DeletionStep(
            state=_State.DELETE_SEGMENT_STARTED,
            reason=f"{REPLACED} by {segment.segment_id.id}",
            event_timestamp_ms=origin["now_ms"],
            broker_id=REPLACED_BROKER_ID,
        )
        version = (await take_partition(connection, segment.topic_id_partition, None)).version
        await apply_deletion_step(connection, replaced, step, origin, version, keep_ms=keep_ms)


async def apply_deletion_step(
    connection: AsyncConnection,
    segments: Sequence[RemoteLogSegmentMetadata],
    step: DeletionStep,
    origin: Mapping[str, Any],
    version: int,
    *,
    keep_ms: int | None = None,
) -> None:
    """Stores the start or the finish of the deletion of some segments of a locked partition.

    The caller has checked that the step is valid. The segments get consecutive versions from
    `version` on. If `keep_ms` is given, their objects stay in the store for that long after the
    start of the deletion.
    """
    values = {
        **partition_key(segments[0].topic_id_partition).values,
        **origin,
        **_spanned_ranges(segments),
        "segment_ids": [segment_uuid(segment.segment_id) for segment in segments],
        "state": int(step.state),
        "reason": step.reason,
        "broker_id": step.broker_id,
        "event_timestamp_ms": step.event_timestamp_ms,
        "version": version,
        "last_version": version + len(segments) - 1,
        "keep_ms": keep_ms,
    }
    if step.state is _State.DELETE_SEGMENT_STARTED:
        await connection.execute(statements.START_DELETIONS, values)
        # Older copies that these segments had hidden become visible to lookups again.
        await references.reference_uncovered(connection, values)
    else:
        await connection.execute(statements.FINISH_DELETIONS, values)


def _spanned_ranges(segments: Sequence[RemoteLogSegmentMetadata]) -> dict[str, list[int]]:
    """Returns each leader epoch of the segments with their first and last offset in it, as bind parameters."""
    starts: dict[int, int] = {}
    ends: dict[int, int] = {}
    for segment in segments:
        for epoch, (start, end) in segment.epoch_ranges().items():
            starts[epoch] = min(start, starts.get(epoch, start))
            ends[epoch] = max(end, ends.get(epoch, end))
    return {
        "epochs": list(starts),
        "epoch_starts": list(starts.values()),
        "epoch_ends": list(ends.values()),
    }
