"""The steps of a transaction that changes a partition's segments."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from aquifer_core.ids import RemoteLogSegmentId, TopicIdPartition
from aquifer_core.remote_log import segment_lifecycle as lifecycle
from aquifer_core.remote_log.replacement import REPLACED, REPLACED_BROKER_ID, outdated_segments
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.remote_log import references
from aquifer_metadata.adapters.postgres.remote_log import write_statements as statements
from aquifer_metadata.adapters.postgres.remote_log.rows import (
    Columns,
    partition_key,
    segment_from_row,
    segment_uuid,
    segment_values,
)

_State = RemoteLogSegmentState
_NO_EPOCH = -1


async def take_partition(
    connection: AsyncConnection, tip: TopicIdPartition, leader_epoch: int | None
) -> Columns:
    """Locks the partition's row, fences older leaders, and returns the row with the version of this change."""
    values = partition_key(tip).values | {
        "topic": tip.topic,
        "leader_epoch": _NO_EPOCH if leader_epoch is None else leader_epoch,
    }
    row = (await connection.execute(statements.TAKE_PARTITION, values)).mappings().one()
    lifecycle.check_leader_epoch(tip, leader_epoch, row["highest_leader_epoch"])
    return row


async def apply_update(
    connection: AsyncConnection,
    before: RemoteLogSegmentState,
    after: RemoteLogSegmentState,
    values: Mapping[str, Any],
) -> None:
    """Stores a valid transition. `values` are those of the segment after it, with its origin and version."""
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
    row = (await connection.execute(statements.FIND, values)).mappings().one_or_none()
    if row is None or tip_of(row, segment_id.topic_id_partition) is None:
        return None
    return segment_from_row(segment_id.topic_id_partition, row)


def tip_of(row: Columns, tip: TopicIdPartition) -> TopicIdPartition | None:
    """Returns `tip` if the row belongs to that partition, otherwise None."""
    key = partition_key(tip)
    return tip if (row["topic_id"], row["partition"]) == (key.topic_id, key.partition) else None


async def find_overlapping(
    connection: AsyncConnection, segment: RemoteLogSegmentMetadata
) -> list[RemoteLogSegmentMetadata]:
    """The other finished segments that share an offset with this one."""
    rows = await connection.execute(statements.OVERLAPPING, segment_values(segment))
    return [segment_from_row(segment.topic_id_partition, row) for row in rows.mappings()]


async def retire_replaced(
    connection: AsyncConnection,
    segment: RemoteLogSegmentMetadata,
    origin: Mapping[str, Any],
    *,
    keep_ms: int,
) -> None:
    """Starts the deletion of the segments that a rewritten one replaces, once a manager or a rebuild has finished it."""
    if not segment.generation or segment.state is not _State.COPY_SEGMENT_FINISHED:
        return
    for other in await find_overlapping(connection, segment):
        if other.segment_id.id in outdated_segments([segment, other]):
            after = replace(
                other,
                state=_State.DELETE_SEGMENT_STARTED,
                broker_id=REPLACED_BROKER_ID,
                event_timestamp_ms=origin["now_ms"],
            )
            # A watch needs a version for each event.
            version = (await take_partition(connection, other.topic_id_partition, None))["version"]
            values = {
                **segment_values(after),
                **origin,
                "reason": f"{REPLACED} by {segment.segment_id.id}",
                "from_state": int(other.state),
                "version": version,
                "keep_ms": keep_ms,
            }
            await apply_update(connection, other.state, after.state, values)
            await connection.execute(statements.KEEP, values)
