"""Records a step in the deletion of many segments of a partition, with a fixed number of statements."""

import uuid
from collections.abc import Mapping, Sequence
from typing import Any, Final

from aquifer_core.capabilities._bulk_deletion import DeletionStep
from aquifer_core.errors import InvalidStateTransitionError, PreconditionError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.remote_log import segment_lifecycle as lifecycle
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState, RemotePartitionDeleteState
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.remote_log import references
from aquifer_metadata.adapters.postgres.remote_log.rows import (
    SEGMENT_COLUMNS,
    partition_key,
    segment_from_row,
    segment_uuid,
)
from aquifer_metadata.adapters.postgres.remote_log.write_steps import take_partition, tip_of

_OWN: Final = "topic_id = :topic_id AND partition = :partition"
_CHOSEN: Final = "segment_id = ANY (CAST(:segment_ids AS uuid[]))"
_EPOCH_ROWS: Final = f"{_OWN} AND leader_epoch = ANY (CAST(:epochs AS int[])) AND {_CHOSEN}"
_BROKER: Final = "coalesce(CAST(:broker_id AS int), s.broker_id)"
# A watch needs a version for each event.
_VERSION: Final = (
    "CAST(:version AS bigint) - 1 + array_position(CAST(:segment_ids AS uuid[]), s.segment_id)"
)


def _logged(gone_segment: str) -> str:
    """Returns SQL that logs the events and takes their versions. It sees the segments as they were before the statement."""
    return f"""logged AS (
  INSERT INTO remote_log_segment_event (topic_id, partition, version, timestamp_ms, segment_id, from_state, to_state,
    broker_id, event_timestamp_ms, custom_metadata, reason, trace_id, gone_segment)
  SELECT topic_id, partition, {_VERSION}, :now_ms, segment_id, state, :state,
    {_BROKER}, :event_timestamp_ms, custom_metadata, :reason, :trace_id, {gone_segment}
  FROM remote_log_segment s WHERE {_CHOSEN} ORDER BY 3)
UPDATE remote_log_partition SET version = :last_version WHERE {_OWN}"""


_REPORTED_EPOCH: Final = text(f"SELECT leader_epoch FROM kafka_partition WHERE {_OWN}")
_FIND: Final = text(f"SELECT {SEGMENT_COLUMNS} FROM remote_log_segment s WHERE {_CHOSEN}")
_START: Final = text(f"""
WITH started AS (
  UPDATE remote_log_segment s SET state = :state, broker_id = {_BROKER}, event_timestamp_ms = :event_timestamp_ms,
    version = {_VERSION}, updated_at_ms = :now_ms
  WHERE {_CHOSEN}),
hidden AS (UPDATE remote_log_segment_epoch SET referenced = false, finished_version = NULL WHERE {_EPOCH_ROWS}),
{_logged("CAST(NULL AS jsonb)")}
""")
_FINISH: Final = text(f"""
WITH removed AS (DELETE FROM remote_log_segment WHERE {_CHOSEN}),
epochs AS (DELETE FROM remote_log_segment_epoch WHERE {_EPOCH_ROWS}),
{_logged("to_jsonb(s) - 'custom_metadata'")}
""")


async def record_step(
    connection: AsyncConnection,
    tip: TopicIdPartition,
    ids: Sequence[KafkaUuid],
    step: DeletionStep,
    origin: Mapping[str, Any],
) -> bool:
    """Leaves the rows that an update of each segment would. Returns False, and changes no segment, if one would be refused."""
    partition = await take_partition(connection, tip, None)
    if step.kafka_leader_epoch is not None:
        # Brokers report only tiered partitions, so a later leader has tiering enabled again, and relies on the segments.
        reported = await connection.scalar(_REPORTED_EPOCH, partition_key(tip).values)
        lifecycle.check_leader_epoch(tip, step.kafka_leader_epoch, reported)
    if partition["delete_state"] == RemotePartitionDeleteState.DELETE_PARTITION_FINISHED:
        return False
    wanted = [uuid.UUID(bytes=segment_id.raw) for segment_id in dict.fromkeys(ids)]
    rows = (await connection.execute(_FIND, {"segment_ids": wanted})).mappings()
    found = {row["segment_id"]: segment_from_row(tip, row) for row in rows if tip_of(row, tip)}
    is_start = step.state is RemoteLogSegmentState.DELETE_SEGMENT_STARTED
    if is_start and len(found) < len(wanted):
        return False
    due = [found[key] for key in wanted if key in found and found[key].state is not step.state]
    try:
        for segment in due:
            update = step.update_of(segment)
            lifecycle.check_update(update, segment.state)
            if partition["delete_state"] is None:
                lifecycle.refuse_late_deletion(update, segment.state)
    except (InvalidStateTransitionError, PreconditionError):
        return False
    if not due:
        return True
    values = {
        **partition_key(tip).values,
        **origin,
        **_spanned_ranges(due),
        "segment_ids": [segment_uuid(segment.segment_id) for segment in due],
        "state": int(step.state),
        "reason": step.reason,
        "broker_id": step.broker_id,
        "event_timestamp_ms": step.event_timestamp_ms,
        "version": partition["version"],
        "last_version": partition["version"] + len(due) - 1,
    }
    await connection.execute(_START if is_start else _FINISH, values)
    if is_start:
        await references.reference_uncovered(connection, values)
    return True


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
