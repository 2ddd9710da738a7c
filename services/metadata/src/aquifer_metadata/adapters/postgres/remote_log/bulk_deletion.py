"""Records steps in the deletion of many segments and partitions, with a fixed number of statements.

A *step* is the start or the finish of the deletion of some segments of one partition, `tip`. A
*move* takes a partition's own deletion to its next state.

`STEP` and `MOVE_PARTITION` are fast paths that follow the rules of `fast_writes`: partitions share
a statement, and anything but the simple case is left unchanged for a transaction to decide.
"""

import uuid
from collections.abc import Mapping, Sequence
from typing import Any, Final

from aquifer_core.capabilities.bulk_deletion import DeletionStep
from aquifer_core.errors import InvalidStateTransitionError, PreconditionError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.remote_log import segment_lifecycle as lifecycle
from aquifer_core.segment import RemoteLogSegmentMetadata, RemotePartitionDeleteMetadata
from aquifer_core.state import RemoteLogSegmentState, RemotePartitionDeleteState
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.driver_statement import DriverStatement
from aquifer_metadata.adapters.postgres.remote_log import write_statements as statements
from aquifer_metadata.adapters.postgres.remote_log.rows import partition_key, segment_from_row
from aquifer_metadata.adapters.postgres.remote_log.write_steps import (
    apply_deletion_step,
    take_partition,
    tip_of,
)

_FINISHED: Final = int(RemoteLogSegmentState.COPY_SEGMENT_FINISHED)
_DELETING: Final = int(RemoteLogSegmentState.DELETE_SEGMENT_STARTED)
_GONE: Final = int(RemoteLogSegmentState.DELETE_SEGMENT_FINISHED)
_FORGOTTEN: Final = int(RemotePartitionDeleteState.DELETE_PARTITION_FINISHED)
_OF_Q: Final = "topic_id = q.topic_id AND partition = q.partition"
_LOCKED: Final = f"""LATERAL (SELECT version, delete_state, highest_leader_epoch FROM remote_log_partition
    WHERE {_OF_Q} LIMIT 1 FOR NO KEY UPDATE SKIP LOCKED) p
  WHERE p.version = (SELECT version FROM remote_log_partition WHERE {_OF_Q})"""

STEP: Final = DriverStatement(f"""
WITH locked AS MATERIALIZED (
  SELECT q.*, p.version
  FROM json_to_recordset(%(writes)s::json) AS q (
      number int, topic_id uuid, partition int, segment_ids uuid[], state smallint,
      from_states smallint[], needs_mark boolean, leader_epoch int, broker_id int,
      event_timestamp_ms bigint, reason text, trace_id text, now_ms bigint),
    {_LOCKED}
      AND (q.leader_epoch IS NULL OR p.highest_leader_epoch <= q.leader_epoch)
      AND coalesce(p.delete_state <> {_FORGOTTEN}, NOT q.needs_mark)),
found AS MATERIALIZED (
  SELECT q.number, q.version + wanted.place AS version, s.*
  FROM locked q,
    unnest(q.segment_ids) WITH ORDINALITY AS wanted (segment_id, place),
    LATERAL (
      SELECT x.segment_id, x.topic_id, x.partition, x.state AS from_state, x.leader_epochs,
        x.custom_metadata, x.event_timestamp_ms AS last_event_ms,
        coalesce(q.broker_id, x.broker_id) AS broker_id,
        CASE q.state WHEN {_GONE} THEN to_jsonb(x) - 'custom_metadata' END AS gone_segment
      FROM remote_log_segment x
      WHERE x.segment_id = wanted.segment_id
      LIMIT 1) s
  WHERE s.topic_id = q.topic_id
    AND s.partition = q.partition
    AND s.from_state = ANY (q.from_states)
    AND (s.from_state, s.last_event_ms) <> (q.state, q.event_timestamp_ms)),
taken AS (
  UPDATE remote_log_partition p
  SET version = q.version + cardinality(q.segment_ids),
    highest_leader_epoch = greatest(p.highest_leader_epoch, q.leader_epoch)
  FROM locked q
  WHERE p.topic_id = q.topic_id
    AND p.partition = q.partition
    AND cardinality(q.segment_ids) = (SELECT count(*) FROM found WHERE number = q.number)
    AND (
      q.state = {_GONE}
      OR NOT EXISTS (
        SELECT FROM remote_log_segment_epoch
        WHERE {_OF_Q} AND finished_version IS NOT NULL AND NOT referenced OFFSET 0))
  RETURNING q.number, q.state, q.leader_epoch, q.event_timestamp_ms, q.reason, q.trace_id, q.now_ms),
chosen AS MATERIALIZED (SELECT * FROM taken JOIN found USING (number)),
started AS (
  UPDATE remote_log_segment s
  SET state = c.state,
    broker_id = c.broker_id,
    event_timestamp_ms = c.event_timestamp_ms,
    version = c.version,
    updated_at_ms = c.now_ms,
    writer_leader_epoch = coalesce(c.leader_epoch, s.writer_leader_epoch)
  FROM chosen c
  WHERE c.state = {_DELETING} AND s.segment_id = c.segment_id),
removed AS (
  DELETE FROM remote_log_segment s
  USING chosen c
  WHERE c.state = {_GONE} AND s.segment_id = c.segment_id),
ranges AS MATERIALIZED (
  SELECT topic_id, partition, unnest(leader_epochs) AS leader_epoch, segment_id, state
  FROM chosen),
hidden AS (
  UPDATE remote_log_segment_epoch e
  SET referenced = false, finished_version = NULL
  FROM ranges r
  WHERE r.state = {_DELETING}
    AND e.topic_id = r.topic_id
    AND e.partition = r.partition
    AND e.leader_epoch = r.leader_epoch
    AND e.segment_id = r.segment_id),
removed_ranges AS (
  DELETE FROM remote_log_segment_epoch e
  USING ranges r
  WHERE r.state = {_GONE}
    AND e.topic_id = r.topic_id
    AND e.partition = r.partition
    AND e.leader_epoch = r.leader_epoch
    AND e.segment_id = r.segment_id),
logged AS (
  INSERT INTO remote_log_segment_event (
    topic_id, partition, version, timestamp_ms, segment_id, from_state, to_state, broker_id,
    event_timestamp_ms, custom_metadata, leader_epoch, reason, trace_id, gone_segment)
  SELECT topic_id, partition, version, now_ms, segment_id, from_state, state, broker_id,
    event_timestamp_ms, custom_metadata, leader_epoch, reason, trace_id, gone_segment
  FROM chosen
  ORDER BY number, version)
SELECT number FROM taken
""")
"""Takes a step for all named segments of each partition, unless one is in another state, or some
copy there hides another.
"""

MOVE_PARTITION: Final = DriverStatement(f"""
WITH locked AS MATERIALIZED (
  SELECT q.*, p.version + 1 AS version
  FROM json_to_recordset(%(writes)s::json) AS q (
      number int, topic text, topic_id uuid, partition int, state smallint, from_state smallint,
      broker_id int, event_timestamp_ms bigint, trace_id text, now_ms bigint),
    {_LOCKED} AND p.delete_state = q.from_state),
taken AS (
  UPDATE remote_log_partition p
  SET version = q.version,
    delete_state = q.state,
    delete_event_timestamp_ms = q.event_timestamp_ms,
    delete_broker_id = q.broker_id
  FROM locked q
  WHERE p.topic_id = q.topic_id
    AND p.partition = q.partition
    AND (
      q.state <> {_FORGOTTEN}
      OR NOT EXISTS (SELECT FROM remote_log_segment WHERE {_OF_Q} OFFSET 0)
        AND NOT EXISTS (SELECT FROM task_pause WHERE topic = q.topic AND {_OF_Q} OFFSET 0))
  RETURNING q.*),
forgotten AS (
  DELETE FROM remote_log_epoch e
  USING taken q
  WHERE q.state = {_FORGOTTEN} AND e.topic_id = q.topic_id AND e.partition = q.partition),
logged AS (
  INSERT INTO remote_log_segment_event (
    topic_id, partition, version, timestamp_ms, broker_id, event_timestamp_ms, reason, trace_id,
    delete_state)
  SELECT topic_id, partition, version, now_ms, broker_id, event_timestamp_ms, '', trace_id, state
  FROM taken)
SELECT number FROM taken
""")
"""Starts the deletion of marked partitions, and finishes that of partitions with no segment or pause left."""

_REPORTED_EPOCH: Final = text(
    "SELECT leader_epoch FROM kafka_partition WHERE topic_id = :topic_id AND partition = :partition"
)


def step_values(
    tip: TopicIdPartition, ids: Sequence[KafkaUuid], step: DeletionStep
) -> dict[str, Any] | None:
    """Returns the parameters of `STEP` for one partition, or None if the step needs a transaction.

    The caller adds the writer, trace id and time from `origin_values`.
    """
    # Only the transaction checks the leader epoch that Apache Kafka has reported, and checks that a
    # rolled-back copy has not finished meanwhile.
    if not ids or step.kafka_leader_epoch is not None or lifecycle.is_roll_back(step.reason):
        return None
    is_start = step.state is RemoteLogSegmentState.DELETE_SEGMENT_STARTED
    # `from_states` are the states that the segments may be in. A start needs a finished copy, and a
    # finish needs a started deletion. A leader (a step with a `leader_epoch`) may also repeat a
    # start, as another attempt.
    from_states = [_FINISHED] if is_start else []
    if not is_start or step.leader_epoch is not None:
        from_states.append(_DELETING)
    return {
        "topic_id": tip.topic_id.raw.hex(),
        "partition": tip.partition,
        "segment_ids": [segment_id.raw.hex() for segment_id in dict.fromkeys(ids)],
        "state": int(step.state),
        "from_states": from_states,
        # With this reason, a start applies only if the partition is marked for deletion.
        "needs_mark": is_start and step.reason == lifecycle.PARTITION_DELETED,
        "broker_id": step.broker_id,
        "event_timestamp_ms": step.event_timestamp_ms,
        "reason": step.reason,
    }


def move_values(metadata: RemotePartitionDeleteMetadata) -> dict[str, Any] | None:
    """Returns the parameters of `MOVE_PARTITION`, or None for marking a partition, which needs a transaction.

    The caller adds the writer, trace id and time from `origin_values`.
    """
    states, tip = RemotePartitionDeleteState, metadata.topic_id_partition
    previous_state = {
        states.DELETE_PARTITION_STARTED: states.DELETE_PARTITION_MARKED,
        states.DELETE_PARTITION_FINISHED: states.DELETE_PARTITION_STARTED,
    }
    if metadata.state not in previous_state:
        return None
    return {
        "topic": tip.topic,
        "topic_id": tip.topic_id.raw.hex(),
        "partition": tip.partition,
        "state": int(metadata.state),
        "from_state": int(previous_state[metadata.state]),
        "broker_id": metadata.broker_id,
        "event_timestamp_ms": metadata.event_timestamp_ms,
    }


async def record_step(
    connection: AsyncConnection,
    tip: TopicIdPartition,
    ids: Sequence[KafkaUuid],
    step: DeletionStep,
    origin: Mapping[str, Any],
) -> bool:
    """Records a deletion step for the segments `ids`, with the same result as updating each in turn.

    Returns False, and changes no segment, if the update of any one would be refused. `origin` has
    the details of the request that the history records.
    """
    partition = await take_partition(connection, tip, step.leader_epoch)
    if step.kafka_leader_epoch is not None:
        # Apache Kafka disabled the partition's tiering in `kafka_leader_epoch`. Brokers report only
        # tiered partitions, so a report from a later leader means that tiering is enabled again.
        # That leader relies on the segments, and the check raises.
        reported_epoch = await connection.scalar(_REPORTED_EPOCH, partition_key(tip).values)
        lifecycle.check_leader_epoch(tip, step.kafka_leader_epoch, reported_epoch)
    if partition.delete_state == RemotePartitionDeleteState.DELETE_PARTITION_FINISHED:
        return False
    wanted = [uuid.UUID(bytes=segment_id.raw) for segment_id in dict.fromkeys(ids)]
    rows = await statements.FIND_ALL.rows(connection, {"segment_ids": wanted})
    found = {
        row.segment.segment_id: segment_from_row(tip, row.segment)
        for row in rows
        if tip_of(row, tip)  # Leaves out the segments of other partitions.
    }
    is_start = step.state is RemoteLogSegmentState.DELETE_SEGMENT_STARTED
    # A finish removes a segment's row, so a repeated finish may find none. A start needs every row.
    if is_start and len(found) < len(wanted):
        return False
    to_change = [found[key] for key in wanted if key in found and _is_due(found[key], step)]
    try:
        for segment in to_change:
            update = step.update_of(segment)
            lifecycle.check_update(update, segment.state)
            # The partition is not being deleted, so a step for that reason must be a delayed one.
            if partition.delete_state is None:
                lifecycle.refuse_late_deletion(update, segment.state)
    except InvalidStateTransitionError, PreconditionError:
        return False
    if to_change:
        await apply_deletion_step(connection, to_change, step, origin, partition.version)
    return True


def _is_due(segment: RemoteLogSegmentMetadata, step: DeletionStep) -> bool:
    """Returns whether a step changes a segment: its state differs, or a leader makes a new attempt."""
    is_new_attempt = (
        step.leader_epoch is not None and segment.event_timestamp_ms != step.event_timestamp_ms
    )
    return segment.state is not step.state or is_new_attempt
