"""Updates remote partitions in the transaction that disables or re-enables tiering.

Disabling marks all of them for deletion. Enabling lets fully deleted ones accept segments again. They keep
the deletion time, so that late calls from that deletion are recognized and get the same response as before.
"""

import uuid
from typing import Any, Final, NamedTuple

from aquifer_core.errors import ErrorReason, PreconditionError
from aquifer_core.state import RemotePartitionDeleteState
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.query import Query

_FINISHED: Final = int(RemotePartitionDeleteState.DELETE_PARTITION_FINISHED)


class _DeletionRow(NamedTuple):
    partition: int
    topic: str
    delete_state: int
    has_segments: bool


# Same lock order as deletions and leader changes.
_DELETIONS: Final = Query(
    _DeletionRow,
    text("""
    SELECT p.partition, p.topic, p.delete_state, EXISTS (
      SELECT FROM remote_log_segment s WHERE s.topic_id = p.topic_id AND s.partition = p.partition) AS has_segments
    FROM remote_log_partition p WHERE p.topic_id = :topic_id AND p.delete_state IS NOT NULL
    ORDER BY p.partition FOR UPDATE OF p
    """),
)

# The kept start stays for the segments in the trash. Its first step loses its start, because
# untiered records were dropped.
_REOPEN: Final = text(f"""
WITH opened AS (
  UPDATE remote_log_partition SET delete_state = NULL, earliest_log_offset = NULL, version = version + 1,
    delete_event_timestamp_ms = coalesce(delete_event_timestamp_ms, 0)
  WHERE topic_id = :topic_id AND delete_state = {_FINISHED}
  RETURNING topic_id, partition, version),
offsets AS (
  DELETE FROM remote_log_epoch h USING opened o WHERE h.topic_id = o.topic_id AND h.partition = o.partition),
kept AS (
  UPDATE kept_start k SET steps = jsonb_set(steps, ARRAY['0', '0'], 'null') FROM opened o
  WHERE k.topic_id = o.topic_id AND k.partition = o.partition)
INSERT INTO remote_log_segment_event (topic_id, partition, version, timestamp_ms, event_timestamp_ms, reason, trace_id)
SELECT topic_id, partition, version, :now_ms, :now_ms, 'tiering enabled again', :trace_id FROM opened
""")


async def check_deletions_finished(connection: AsyncConnection, topic_id: uuid.UUID) -> bool:
    """Checks that no remote partition of a topic is still being deleted.

    Returns whether the topic has fully deleted remote partitions, which `reopen` can reopen. Their
    rows stay locked until the transaction ends.

    Raises:
        PreconditionError: remote data is still being deleted (INVALID_PARTITION_TRANSITION);
            metadata keys `from`, `partition`.
    """
    rows = await _DELETIONS.rows(connection, {"topic_id": topic_id})
    for row in rows:
        if row.delete_state != _FINISHED or row.has_segments:
            raise _not_yet(row)
    return bool(rows)


async def reopen(
    connection: AsyncConnection, topic_id: uuid.UUID, *, now_ms: int, trace_id: str
) -> None:
    """Resets fully deleted partitions so that they accept segments again."""
    values: dict[str, Any] = {"topic_id": topic_id, "now_ms": now_ms, "trace_id": trace_id}
    await connection.execute(_REOPEN, values)


def _not_yet(row: _DeletionRow) -> PreconditionError:
    state = RemotePartitionDeleteState(row.delete_state).name
    return PreconditionError(
        f"remote data of {row.topic}-{row.partition} is still being deleted ({state});"
        " wait for the managers to finish, then enable tiering again",
        reason=ErrorReason.INVALID_PARTITION_TRANSITION,
        metadata={"from": state, "to": "", "partition": str(row.partition)},
    )
