"""The fast path for starting and finishing copies.

Concurrent writes to different partitions share one statement and its commit.

A write applies only in the simple case: the partition exists and accepts segments, the leader is
current, and the segment is new (or started, and overlaps no segment that serves lookups). Otherwise
it changes nothing and `writes` decides in a transaction, which keeps rejections, retries and
overlaps in one module.

A statement skips locked partitions, so they neither delay the others nor deadlock with it. It reads
the snapshot from its start, and changes a partition only if the locked row still has that version;
every segment change increments it, so the snapshot is still valid.

After an unknown outcome the caller gets UNAVAILABLE, and the transaction is not tried: it could
tell a leader whose copy had finished that it is fenced, and that leader would delete visible data.
Stored functions would not do, because old and new services share one schema during an upgrade.
"""

import asyncio
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from aquifer_core.errors import (
    AquiferError,
    ErrorReason,
    InvalidRequestError,
    RemoteStorageUnavailableError,
)
from aquifer_core.ids import RemoteLogSegmentId
from aquifer_core.runtime.gathered import RequestBatcher
from aquifer_core.segment import (
    MAX_CUSTOM_METADATA_BYTES,
    RemoteLogSegmentMetadata,
    RemoteLogSegmentMetadataUpdate,
)
from aquifer_core.state import RemoteLogSegmentState, RemotePartitionDeleteState
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.driver_statement import DriverStatement
from aquifer_metadata.adapters.postgres.remote_log.rows import partition_key, segment_uuid

_STARTED: Final = int(RemoteLogSegmentState.COPY_SEGMENT_STARTED)
_FINISHED: Final = int(RemoteLogSegmentState.COPY_SEGMENT_FINISHED)
_FORGOTTEN: Final = int(RemotePartitionDeleteState.DELETE_PARTITION_FINISHED)
_MAX_BATCH_SIZE: Final = 64

# The planner expects one row to pass the comparison of versions, so it joins everything after it by index.
# LIMIT and OFFSET keep each subquery a probe of an index.
WRITE: Final = DriverStatement(f"""
WITH locked AS MATERIALIZED (
  SELECT q.*, p.version + 1 AS version, p.delete_state
  FROM json_to_recordset(%(writes)s::json) AS q (
      number int, state smallint, segment_id uuid, topic_id uuid, partition int, leader_epoch int,
      broker_id int, event_timestamp_ms bigint, custom_metadata bytea, reason text, trace_id text,
      now_ms bigint, start_offset bigint, end_offset bigint, max_timestamp_ms bigint,
      segment_size_bytes bigint, txn_index_empty boolean, epochs int[], epoch_starts bigint[],
      epoch_ends bigint[]),
    LATERAL (
      SELECT version, delete_state, highest_leader_epoch
      FROM remote_log_partition
      WHERE topic_id = q.topic_id AND partition = q.partition
      LIMIT 1
      FOR NO KEY UPDATE SKIP LOCKED) p
  WHERE p.version = (
      SELECT version
      FROM remote_log_partition
      WHERE topic_id = q.topic_id AND partition = q.partition)
    AND (q.leader_epoch IS NULL OR p.highest_leader_epoch <= q.leader_epoch)),
finishing AS MATERIALIZED (
  SELECT q.number, e.leader_epoch, e.end_offset,
    coalesce(
      e.start_offset <= (
        SELECT o.end_offset
        FROM remote_log_segment_epoch o
        WHERE o.topic_id = q.topic_id
          AND o.partition = q.partition
          AND o.leader_epoch = e.leader_epoch
          AND o.start_offset <= e.end_offset
          AND o.referenced
        ORDER BY o.start_offset DESC LIMIT 1),
      false) AS overlaps_another
  FROM locked q,
    LATERAL (SELECT * FROM remote_log_segment WHERE segment_id = q.segment_id LIMIT 1) s,
    unnest(s.leader_epochs) AS own (epoch),
    LATERAL (
      SELECT *
      FROM remote_log_segment_epoch
      WHERE topic_id = q.topic_id
        AND partition = q.partition
        AND leader_epoch = own.epoch
        AND segment_id = q.segment_id
      LIMIT 1) e
  WHERE q.state = {_FINISHED}
    AND s.state = {_STARTED}
    AND s.topic_id = q.topic_id
    AND s.partition = q.partition),
taken AS (
  UPDATE remote_log_partition p
  SET version = q.version, highest_leader_epoch = greatest(p.highest_leader_epoch, q.leader_epoch)
  FROM locked q
  WHERE p.topic_id = q.topic_id
    AND p.partition = q.partition
    AND CASE q.state
      WHEN {_STARTED} THEN
        q.delete_state IS NULL
        AND NOT EXISTS (SELECT FROM remote_log_segment_event WHERE segment_id = q.segment_id OFFSET 0)
        AND NOT EXISTS (SELECT FROM remote_log_segment WHERE segment_id = q.segment_id OFFSET 0)
      ELSE
        q.delete_state IS DISTINCT FROM {_FORGOTTEN}
        AND (SELECT NOT bool_or(overlaps_another) FROM finishing WHERE number = q.number)
    END
  RETURNING q.*),
added AS (
  INSERT INTO remote_log_segment (
    segment_id, topic_id, partition, start_offset, end_offset, broker_id, max_timestamp_ms,
    event_timestamp_ms, segment_size_bytes, state, leader_epochs, leader_epoch_offsets,
    custom_metadata, txn_index_empty, writer_leader_epoch, version, created_at_ms, updated_at_ms)
  SELECT segment_id, topic_id, partition, start_offset, end_offset, broker_id, max_timestamp_ms,
    event_timestamp_ms, segment_size_bytes, state, epochs, epoch_starts, custom_metadata,
    txn_index_empty, leader_epoch, version, now_ms, now_ms
  FROM taken
  WHERE state = {_STARTED}),
added_ranges AS (
  INSERT INTO remote_log_segment_epoch (
    topic_id, partition, leader_epoch, start_offset, segment_id, end_offset, txn_index_empty,
    referenced)
  SELECT topic_id, partition, r.leader_epoch, r.start_offset, segment_id, r.end_offset,
    txn_index_empty, false
  FROM taken,
    unnest(epochs, epoch_starts, epoch_ends) AS r (leader_epoch, start_offset, end_offset)),
finished AS (
  UPDATE remote_log_segment s
  SET state = q.state,
    broker_id = q.broker_id,
    event_timestamp_ms = q.event_timestamp_ms,
    custom_metadata = q.custom_metadata,
    version = q.version,
    updated_at_ms = q.now_ms,
    writer_leader_epoch = coalesce(q.leader_epoch, s.writer_leader_epoch)
  FROM taken q
  WHERE q.state = {_FINISHED} AND s.segment_id = q.segment_id),
finished_ranges AS MATERIALIZED (
  SELECT topic_id, partition, r.leader_epoch, segment_id, r.end_offset, version
  FROM taken
  JOIN finishing r USING (number)),
raised AS (
  INSERT INTO remote_log_epoch AS h (topic_id, partition, leader_epoch, highest_offset)
  SELECT topic_id, partition, leader_epoch, end_offset
  FROM finished_ranges
  ON CONFLICT (topic_id, partition, leader_epoch)
    DO UPDATE SET highest_offset = greatest(h.highest_offset, excluded.highest_offset)),
answering AS (
  UPDATE remote_log_segment_epoch e
  SET referenced = true, finished_version = r.version
  FROM finished_ranges r
  WHERE e.topic_id = r.topic_id
    AND e.partition = r.partition
    AND e.leader_epoch = r.leader_epoch
    AND e.segment_id = r.segment_id),
logged AS (
  INSERT INTO remote_log_segment_event (
    topic_id, partition, version, timestamp_ms, segment_id, from_state, to_state, broker_id,
    event_timestamp_ms, custom_metadata, leader_epoch, reason, trace_id)
  SELECT topic_id, partition, version, now_ms, segment_id,
    CASE state WHEN {_FINISHED} THEN {_STARTED} END, state, broker_id, event_timestamp_ms,
    custom_metadata, leader_epoch, reason, trace_id
  FROM taken)
SELECT number FROM taken
""")
"""Adds segments whose ids are new, and moves others from COPY_SEGMENT_STARTED to
COPY_SEGMENT_FINISHED, where lookups see them.
"""


@dataclass(slots=True)
class _PendingWrite:
    values: Mapping[str, Any]
    may_have_applied: bool = False


class FastPath:
    """Batches the writes of concurrent callers into one run of a statement, such as `WRITE`.

    The statement takes numbered writes, and returns the numbers of those that it applied. No two
    concurrent callers may write to the same partition.
    """

    def __init__(self, database: Database, statement: DriverStatement = WRITE) -> None:
        self._statement = statement
        self._database = database
        self._batcher: RequestBatcher[_PendingWrite, bool] = RequestBatcher(
            self._run, most_together=_MAX_BATCH_SIZE, is_of_one=_is_of_one
        )

    async def has_effect(self, values: Mapping[str, Any]) -> bool:
        """Performs one write if it is simple enough, and returns whether the write was applied.

        After False, nothing has changed, and the caller must do the write in a transaction.

        Raises:
            RemoteStorageUnavailableError: The outcome may be unknown.
        """
        write = _PendingWrite(values)
        if await self._batcher.answer(write):
            return True
        if write.may_have_applied:
            # An earlier, cancelled run of the statement may have applied the write. Returning False
            # would send the caller to a transaction, which could reject a write that has succeeded.
            raise RemoteStorageUnavailableError(
                "the write shared a statement with a cancelled request, and may have been applied",
                reason=ErrorReason.DATABASE_UNAVAILABLE,
            )
        return False

    async def _run(self, writes: Sequence[_PendingWrite]) -> list[bool]:
        """Runs the statement once for a batch of writes, and returns whether each was applied."""
        values = statement_values([write.values for write in writes])

        async def work(connection: AsyncConnection) -> set[int]:
            try:
                return {number for (number,) in await self._statement.rows(connection, values)}
            except IntegrityError:
                # Another partition's segment was added under the same id at the same moment.
                return set()

        try:
            applied = await self._database.write_once(work)
        except asyncio.CancelledError:
            # PostgreSQL may still commit the statement. The batcher will repeat the writes of the
            # callers that were not cancelled, and those callers must know of this earlier run.
            for write in writes:
                write.may_have_applied = True
            raise
        return [number in applied for number in range(len(writes))]


def statement_values(writes: Sequence[Mapping[str, Any]]) -> dict[str, str]:
    """Parameters of `WRITE`."""
    numbered = [{**values, "number": number} for number, values in enumerate(writes)]
    # A SQL_ASCII database stores any UTF-8, but rejects escapes of it.
    return {"writes": json.dumps(numbered, ensure_ascii=False)}


def origin_values(leader_epoch: int | None, trace_id: str, now_ms: int) -> dict[str, Any]:
    """Values that every write has: writer, trace id and time."""
    return {"leader_epoch": leader_epoch, "trace_id": trace_id, "now_ms": now_ms}


def add_values(metadata: RemoteLogSegmentMetadata) -> dict[str, Any]:
    """Returns the parameters of `WRITE` that add a segment. The caller adds those of `origin_values`."""
    ranges = metadata.epoch_ranges()
    return {
        **_ids(metadata.segment_id),
        "state": _STARTED,
        "reason": "copy started",
        "start_offset": metadata.start_offset,
        "end_offset": metadata.end_offset,
        "broker_id": metadata.broker_id,
        "max_timestamp_ms": metadata.max_timestamp_ms,
        "event_timestamp_ms": metadata.event_timestamp_ms,
        "segment_size_bytes": metadata.segment_size_bytes,
        "custom_metadata": _bytea(metadata.custom_metadata),
        "txn_index_empty": metadata.txn_index_empty,
        "epochs": list(ranges),
        "epoch_starts": [start for start, _ in ranges.values()],
        "epoch_ends": [end for _, end in ranges.values()],
    }


def is_plain_finish(update: RemoteLogSegmentMetadataUpdate) -> bool:
    """Whether an update is eligible for `WRITE`."""
    custom_metadata = update.custom_metadata or b""
    return (
        update.state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED
        and len(custom_metadata) <= MAX_CUSTOM_METADATA_BYTES
    )


def finish_values(update: RemoteLogSegmentMetadataUpdate) -> dict[str, Any]:
    """Returns the parameters of `WRITE` that finish a segment. The caller adds those of `origin_values`."""
    return {
        **_ids(update.segment_id),
        "state": _FINISHED,
        "broker_id": update.broker_id,
        "event_timestamp_ms": update.event_timestamp_ms,
        "custom_metadata": _bytea(update.custom_metadata),
        "reason": update.reason,
    }


def _ids(segment_id: RemoteLogSegmentId) -> dict[str, Any]:
    key = partition_key(segment_id.topic_id_partition)
    return {
        "segment_id": segment_uuid(segment_id).hex,
        "topic_id": key.topic_id.hex,
        "partition": key.partition,
    }


def _bytea(value: bytes | None) -> str | None:
    return None if value is None else "\\x" + value.hex()


def _is_of_one(error: Exception) -> bool:
    """Whether an error is caused by a single write, such as a rejected value, and not by an outage."""
    return isinstance(error, InvalidRequestError) or not isinstance(error, AquiferError)
