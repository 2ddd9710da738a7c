"""SQL of segment writes; related changes share a statement to save round trips."""

import uuid
from typing import NamedTuple

from aquifer_core.state import RemoteLogSegmentState
from sqlalchemy import text

from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.hosted_topics import HOSTED
from aquifer_metadata.adapters.postgres.remote_log.rows import (
    METADATA_COLUMNS,
    SEGMENT_COLUMNS,
    PlacedSegmentRow,
    SegmentRow,
)


class LockedPartition(NamedTuple):
    """A partition's row, which the transaction has locked.

    Attributes:
        version: The version of the transaction's change.
        generation: The highest generation that a rewrite of its segments has been given.
    """

    version: int
    delete_state: int | None
    highest_leader_epoch: int
    earliest_log_offset: int | None
    generation: int


TAKE_PARTITION = Query(
    LockedPartition,
    text("""
    INSERT INTO remote_log_partition AS p (topic_id, partition, topic, highest_leader_epoch, version)
    VALUES (:topic_id, :partition, :topic, :leader_epoch, 1)
    ON CONFLICT (topic_id, partition) DO UPDATE
    SET version = p.version + 1, highest_leader_epoch = greatest(p.highest_leader_epoch, excluded.highest_leader_epoch)
    RETURNING p.version, p.delete_state, p.highest_leader_epoch, p.earliest_log_offset, p.generation
    """),
)

ADD = text("""
WITH added AS (
  INSERT INTO remote_log_segment (
    segment_id, topic_id, partition, start_offset, end_offset, broker_id, max_timestamp_ms,
    event_timestamp_ms, segment_size_bytes, state, leader_epochs, leader_epoch_offsets,
    custom_metadata, txn_index_empty, writer_leader_epoch, version, created_at_ms, updated_at_ms,
    rewrite)
  SELECT :segment_id, :topic_id, :partition, :start_offset, :end_offset, :broker_id,
    :max_timestamp_ms, :event_timestamp_ms, :segment_size_bytes, :state, CAST(:epochs AS int[]),
    CAST(:epoch_starts AS bigint[]), CAST(:custom_metadata AS bytea), :txn_index_empty,
    CAST(:writer_leader_epoch AS int), :version, :now_ms, :now_ms, CAST(:rewrite AS jsonb)
  WHERE NOT EXISTS (SELECT FROM remote_log_segment_event WHERE segment_id = :segment_id)
  ON CONFLICT (segment_id) DO NOTHING
  RETURNING segment_id, (rewrite ->> 'generation')::bigint AS generation),
allotted AS (
  UPDATE remote_log_partition p
  SET generation = added.generation
  FROM added
  WHERE p.topic_id = :topic_id AND p.partition = :partition AND p.generation < added.generation),
epochs AS (
  INSERT INTO remote_log_segment_epoch (
    topic_id, partition, leader_epoch, start_offset, segment_id, end_offset, txn_index_empty,
    referenced)
  SELECT :topic_id, :partition, r.leader_epoch, r.start_offset, added.segment_id, r.end_offset,
    :txn_index_empty, false
  FROM added,
    unnest(CAST(:epochs AS int[]), CAST(:epoch_starts AS bigint[]), CAST(:epoch_ends AS bigint[]))
      AS r (leader_epoch, start_offset, end_offset)),
logged AS (
  INSERT INTO remote_log_segment_event (
    topic_id, partition, version, timestamp_ms, segment_id, from_state, to_state, broker_id,
    event_timestamp_ms, custom_metadata, leader_epoch, reason, trace_id)
  SELECT :topic_id, :partition, :version, :now_ms, added.segment_id, NULL, :state, :broker_id,
    :event_timestamp_ms, CAST(:custom_metadata AS bytea), CAST(:writer_leader_epoch AS int),
    :reason, :trace_id
  FROM added)
SELECT count(*) FROM added
""")

FIND = Query(
    PlacedSegmentRow,
    text(f"SELECT {SEGMENT_COLUMNS} FROM remote_log_segment s WHERE s.segment_id = :segment_id"),
)

OVERLAPPING = Query(
    SegmentRow,
    text(f"""
    SELECT {METADATA_COLUMNS}
    FROM remote_log_segment s
    WHERE s.topic_id = :topic_id
      AND s.partition = :partition
      AND s.state = {RemoteLogSegmentState.COPY_SEGMENT_FINISHED:d}
      AND s.start_offset <= :end_offset
      AND s.end_offset >= :start_offset
      AND s.segment_id <> :segment_id
    ORDER BY s.start_offset, s.segment_id
    """),
)

_OWN = "topic_id = :topic_id AND partition = :partition"
_CHOSEN = "segment_id = ANY (CAST(:segment_ids AS uuid[]))"
_EPOCH_ROWS = f"{_OWN} AND leader_epoch = ANY (CAST(:epochs AS int[])) AND {_CHOSEN}"
_BROKER = "coalesce(CAST(:broker_id AS int), s.broker_id)"
# A watch needs a version for each event.
_VERSION = (
    "CAST(:version AS bigint) - 1 + array_position(CAST(:segment_ids AS uuid[]), s.segment_id)"
)


def _logged(gone_segment: str) -> str:
    """Returns the end of a statement that changes several segments of one partition.

    That SQL adds a history event for each segment, and raises the partition's version past those
    events. It sees the segments as they were before the statement. `gone_segment` is SQL for the
    copy of a segment's row that its event keeps.
    """
    return f"""
        logged AS (
          INSERT INTO remote_log_segment_event (
            topic_id, partition, version, timestamp_ms, segment_id, from_state, to_state, broker_id,
            event_timestamp_ms, custom_metadata, leader_epoch, reason, trace_id, gone_segment)
          SELECT topic_id, partition, {_VERSION}, :now_ms, segment_id, state, :state, {_BROKER},
            :event_timestamp_ms, custom_metadata, CAST(:writer_leader_epoch AS int), :reason,
            :trace_id, {gone_segment}
          FROM remote_log_segment s
          WHERE {_CHOSEN}
          ORDER BY 3)
        UPDATE remote_log_partition
        SET version = :last_version
        WHERE {_OWN}
    """


FIND_ALL = Query(
    PlacedSegmentRow, text(f"SELECT {SEGMENT_COLUMNS} FROM remote_log_segment s WHERE {_CHOSEN}")
)

START_DELETIONS = text(f"""
WITH started AS (
  UPDATE remote_log_segment s SET state = :state, broker_id = {_BROKER}, event_timestamp_ms = :event_timestamp_ms,
    version = {_VERSION}, updated_at_ms = :now_ms,
    writer_leader_epoch = coalesce(CAST(:writer_leader_epoch AS int), writer_leader_epoch),
    kept_until = coalesce(now() + CAST(:keep_ms AS bigint) * interval '1 millisecond', kept_until)
  WHERE {_CHOSEN}),
hidden AS (UPDATE remote_log_segment_epoch SET referenced = false, finished_version = NULL WHERE {_EPOCH_ROWS}),
{_logged("CAST(NULL AS jsonb)")}
""")

FINISH_DELETIONS = text(f"""
WITH removed AS (DELETE FROM remote_log_segment WHERE {_CHOSEN}),
epochs AS (DELETE FROM remote_log_segment_epoch WHERE {_EPOCH_ROWS}),
{_logged("to_jsonb(s) - 'custom_metadata'")}
""")


class LastEventRow(NamedTuple):
    """The partition of a segment, and the state that its last event has led to."""

    topic_id: uuid.UUID
    partition: int
    to_state: int


LAST_EVENT = Query(
    LastEventRow,
    text("""
    SELECT topic_id, partition, to_state FROM remote_log_segment_event
    WHERE segment_id = :segment_id ORDER BY sequence DESC LIMIT 1
    """),
)

UPDATE = text("""
WITH updated AS (
  UPDATE remote_log_segment SET state = :state, broker_id = :broker_id, event_timestamp_ms = :event_timestamp_ms,
    custom_metadata = CAST(:custom_metadata AS bytea), version = :version, updated_at_ms = :now_ms,
    writer_leader_epoch = coalesce(CAST(:writer_leader_epoch AS int), writer_leader_epoch)
  WHERE segment_id = :segment_id)
INSERT INTO remote_log_segment_event (topic_id, partition, version, timestamp_ms, segment_id, from_state, to_state,
  broker_id, event_timestamp_ms, custom_metadata, leader_epoch, reason, trace_id)
VALUES (:topic_id, :partition, :version, :now_ms, :segment_id, :from_state, :state, :broker_id, :event_timestamp_ms,
  CAST(:custom_metadata AS bytea), CAST(:writer_leader_epoch AS int), :reason, :trace_id)
""")

REMOVE = text("""
WITH removed AS (
  DELETE FROM remote_log_segment s WHERE s.segment_id = :segment_id
  RETURNING to_jsonb(s) - 'custom_metadata' AS gone),
epochs AS (
  DELETE FROM remote_log_segment_epoch
  WHERE topic_id = :topic_id AND partition = :partition AND leader_epoch = ANY(CAST(:epochs AS int[]))
    AND segment_id = :segment_id)
INSERT INTO remote_log_segment_event (topic_id, partition, version, timestamp_ms, segment_id, from_state, to_state,
  broker_id, event_timestamp_ms, custom_metadata, leader_epoch, reason, trace_id, gone_segment)
SELECT :topic_id, :partition, :version, :now_ms, :segment_id, :from_state, :state, :broker_id, :event_timestamp_ms,
  CAST(:custom_metadata AS bytea), CAST(:writer_leader_epoch AS int), :reason, :trace_id, removed.gone
FROM removed
""")

DELETED_BEFORE = text("""
SELECT delete_event_timestamp_ms IS NOT NULL
FROM remote_log_partition
WHERE topic_id = :topic_id AND partition = :partition
""")

TOPIC_EXISTS = text(f"SELECT EXISTS (SELECT FROM {HOSTED} t WHERE topic_id = :topic_id)")

MOVE_DELETION = text("""
WITH moved AS (
  UPDATE remote_log_partition SET delete_state = :delete_state, delete_event_timestamp_ms = :event_timestamp_ms,
    delete_broker_id = :broker_id
  WHERE topic_id = :topic_id AND partition = :partition)
INSERT INTO remote_log_segment_event (topic_id, partition, version, timestamp_ms, broker_id, event_timestamp_ms, reason,
  trace_id, delete_state)
VALUES (:topic_id, :partition, :version, :now_ms, :broker_id, :event_timestamp_ms, '', :trace_id, :delete_state)
""")

MOVE_EARLIEST = text("""
WITH moved AS (
  UPDATE remote_log_partition SET earliest_log_offset = :offset WHERE topic_id = :topic_id AND partition = :partition)
INSERT INTO remote_log_segment_event (topic_id, partition, version, timestamp_ms, leader_epoch, reason, trace_id,
  earliest_log_offset)
VALUES (:topic_id, :partition, :version, :now_ms, :leader_epoch, '', :trace_id, :offset)
""")

SEE_LEADERS = text("""
INSERT INTO remote_log_partition AS p (topic_id, partition, topic, highest_leader_epoch, version)
VALUES (:topic_id, :partition, :topic, :leader_epoch, 0)
ON CONFLICT (topic_id, partition) DO UPDATE SET highest_leader_epoch = excluded.highest_leader_epoch
WHERE p.highest_leader_epoch < excluded.highest_leader_epoch
""")
