"""Records many restored segments of a partition in one transaction. One by one, each would wait for two commits."""

import json
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.remote_log.fast_writes import add_values
from aquifer_metadata.adapters.postgres.remote_log.rows import (
    partition_key,
    segment_uuid,
    segment_values,
)
from aquifer_metadata.adapters.postgres.remote_log.write_steps import take_partition

_STARTED: Final = int(RemoteLogSegmentState.COPY_SEGMENT_STARTED)
_FINISHED: Final = int(RemoteLogSegmentState.COPY_SEGMENT_FINISHED)
_OWN: Final = "topic_id = :topic_id AND partition = :partition"

_IS_RESERVED: Final = text("""
SELECT EXISTS (SELECT FROM deleted_topic WHERE topic_id = :topic_id AND restored_from IS NOT NULL)
  OR EXISTS (SELECT FROM kafka_topic WHERE topic_id = :topic_id AND restored_from IS NOT NULL)
""")
_IS_NEW: Final = text(f"""
SELECT NOT EXISTS (SELECT FROM remote_log_epoch WHERE {_OWN} AND highest_offset >= :start_offset)
  AND NOT EXISTS (SELECT FROM remote_log_segment WHERE segment_id = ANY (CAST(:segment_ids AS uuid[])))
  AND NOT EXISTS (SELECT FROM remote_log_segment_event WHERE segment_id = ANY (CAST(:segment_ids AS uuid[])))
""")
# The rows are those that adding and finishing each segment would leave. `version` is that of its second step.
_APPEND: Final = text(f"""
WITH given AS MATERIALIZED (
  SELECT CAST(:topic_id AS uuid) AS topic_id, CAST(:partition AS int) AS partition, q.*
  FROM json_to_recordset(CAST(:segments AS json)) AS q (version bigint, segment_id uuid, broker_id int, event_timestamp_ms bigint,
    custom_metadata bytea, start_offset bigint, end_offset bigint, max_timestamp_ms bigint, segment_size_bytes bigint,
    txn_index_empty boolean, rewrite text, epochs int[], epoch_starts bigint[], epoch_ends bigint[])),
added AS (
  INSERT INTO remote_log_segment (segment_id, topic_id, partition, start_offset, end_offset, broker_id, max_timestamp_ms,
    event_timestamp_ms, segment_size_bytes, state, leader_epochs, leader_epoch_offsets, custom_metadata, txn_index_empty, version,
    created_at_ms, updated_at_ms, rewrite)
  SELECT segment_id, topic_id, partition, start_offset, end_offset, broker_id, max_timestamp_ms,
    event_timestamp_ms, segment_size_bytes, {_FINISHED}, epochs, epoch_starts, custom_metadata, txn_index_empty, version,
    :now_ms, :now_ms, CAST(rewrite AS jsonb) FROM given),
ranges AS (
  INSERT INTO remote_log_segment_epoch (topic_id, partition, leader_epoch, start_offset, segment_id, end_offset, txn_index_empty,
    referenced, finished_version)
  SELECT topic_id, partition, r.leader_epoch, r.start_offset, segment_id, r.end_offset, txn_index_empty, true, version
  FROM given, unnest(epochs, epoch_starts, epoch_ends) AS r (leader_epoch, start_offset, end_offset)
  RETURNING topic_id, partition, leader_epoch, end_offset),
raised AS (
  INSERT INTO remote_log_epoch AS h (topic_id, partition, leader_epoch, highest_offset)
  SELECT topic_id, partition, leader_epoch, max(end_offset) FROM ranges GROUP BY 1, 2, 3
  ON CONFLICT (topic_id, partition, leader_epoch) DO UPDATE SET highest_offset = greatest(h.highest_offset, excluded.highest_offset)),
logged AS (
  INSERT INTO remote_log_segment_event (topic_id, partition, version, timestamp_ms, segment_id, from_state, to_state, broker_id,
    event_timestamp_ms, custom_metadata, reason, trace_id)
  SELECT topic_id, partition, version - earlier, :now_ms, segment_id, from_state, to_state, broker_id,
    event_timestamp_ms, CASE earlier WHEN 0 THEN custom_metadata END, reason, :trace_id
  FROM given, (VALUES (1, NULL, {_STARTED}, 'copy started'), (0, {_STARTED}, {_FINISHED}, 'restored from the trash'))
    AS step (earlier, from_state, to_state, reason)
  ORDER BY 3)
UPDATE remote_log_partition SET version = (SELECT max(version) FROM given),
  generation = greatest(generation, (SELECT max((CAST(rewrite AS jsonb) ->> 'generation')::bigint) FROM given))
WHERE {_OWN}
""")


async def append_finished(
    connection: AsyncConnection,
    segments: Sequence[RemoteLogSegmentMetadata],
    *,
    now_ms: int,
    trace_id: str,
) -> bool:
    """Records one or more segments as finished, and returns whether they met the conditions of `RecordRestoredSegments`."""
    where = segments[0].topic_id_partition
    key = partition_key(where).values
    ids = {segment_uuid(segment.segment_id) for segment in segments}
    if len(ids) < len(segments) or any(
        later.topic_id_partition != where or later.start_offset <= earlier.end_offset
        for earlier, later in pairwise(segments)
    ):
        return False
    if not await connection.scalar(_IS_RESERVED, key):
        return False
    partition = await take_partition(connection, where, None)
    values = key | {"start_offset": segments[0].start_offset, "segment_ids": list(ids)}
    if partition["delete_state"] is not None or not await connection.scalar(_IS_NEW, values):
        return False
    rows = [
        add_values(segment)
        | {
            "version": partition["version"] + 2 * number + 1,
            "rewrite": segment_values(segment)["rewrite"],
        }
        for number, segment in enumerate(segments)
    ]
    values = key | {"segments": json.dumps(rows), "now_ms": now_ms, "trace_id": trace_id}
    await connection.execute(_APPEND, values)
    return True
