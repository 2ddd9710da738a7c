"""Deletes journal data that checkpoints leave behind: that of deleted topics, and chunks kept while expiration was paused."""

import uuid
from collections.abc import Collection
from typing import Final

from aquifer_core.errors import InvalidRequestError
from aquifer_core.state import RemotePartitionDeleteState
from sqlalchemy import TextClause, text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.wal.guards import DELETION_SUSPENDED, TOPIC_PAUSED

_BATCH_ROWS: Final = 1_000
_MARKED: Final = int(RemotePartitionDeleteState.DELETE_PARTITION_MARKED)

# A deletion that is only marked can still be undone.
_OF_DELETED_TOPIC: Final = f"""
JOIN remote_log_partition r USING (topic_id, partition)
WHERE r.delete_state > {_MARKED} AND NOT EXISTS (SELECT FROM topic t WHERE t.topic_id = x.topic_id)"""
_RELEASED: Final = f"""
JOIN coordinated_log l USING (topic_id, partition) JOIN topic t USING (topic_id)
WHERE x.end_offset <= l.released_offset AND NOT {TOPIC_PAUSED}"""


def _delete_some(table: str, condition: str) -> TextClause:
    """Builds a statement that deletes a batch of rows. It skips rows that a checkpoint has locked, so the two cannot deadlock."""
    return text(f"""
DELETE FROM {table} WHERE ctid = ANY (ARRAY(
  SELECT x.ctid FROM {table} x {condition} AND NOT {DELETION_SUSPENDED}
  LIMIT {_BATCH_ROWS} FOR UPDATE OF x SKIP LOCKED))""")


# Chunks are found without their log, because a checkpoint in progress can add some after the log has gone.
_RELEASES: Final = (
    _delete_some("coordinated_log", _OF_DELETED_TOPIC),
    _delete_some("coordinated_chunk", _OF_DELETED_TOPIC),
    _delete_some("coordinated_chunk", _RELEASED),
)
_HAS_JOURNAL: Final = text("SELECT EXISTS (SELECT FROM journal_shard)")
_IS_UNDOABLE: Final = text(f"""
SELECT EXISTS (
  SELECT FROM coordinated_log JOIN remote_log_partition USING (topic_id, partition)
  WHERE topic_id = :topic_id AND delete_state = {_MARKED})
""")
_RELEASE_TOPIC: Final = text("""
WITH logs AS (DELETE FROM coordinated_log WHERE topic_id = :topic_id RETURNING partition),
chunks AS (DELETE FROM coordinated_chunk WHERE topic_id = :topic_id RETURNING partition)
SELECT count(*) FROM (SELECT * FROM logs UNION SELECT * FROM chunks) partitions
""")
_KEEP_LEADER_EPOCHS: Final = text("""
UPDATE remote_log_partition r SET highest_leader_epoch = p.leader_epoch
FROM topic_partition p JOIN coordinated_log USING (topic_id, partition)
WHERE p.topic_id = ANY (CAST(:topic_ids AS uuid[])) AND (r.topic_id, r.partition) = (p.topic_id, p.partition)
  AND r.highest_leader_epoch < p.leader_epoch
""")


async def release_logs(database: Database) -> None:
    """Deletes all logs and chunks that are no longer needed, in short transactions. Safe on several replicas at once."""
    if not await database.scalar(_HAS_JOURNAL):
        return
    for statement in _RELEASES:
        while await database.execute(statement) == _BATCH_ROWS:
            continue


async def release_unknown_topic(connection: AsyncConnection, topic_id: uuid.UUID) -> int:
    """Drops the logs of a topic that does not exist, and returns their number.

    Raises:
        InvalidRequestError: Its deletion can be undone, which needs the logs.
    """
    key = {"topic_id": topic_id}
    if await connection.scalar(_IS_UNDOABLE, key):
        raise InvalidRequestError(
            "the deletion of this topic can still be undone; its files go when it leaves the trash,"
            " after AQUIFER_METADATA_REMOTE_LOG__UNDELETE_GRACE_S or `aquifer trash empty TOPIC`"
        )
    return int(await connection.scalar(_RELEASE_TOPIC, key))


async def keep_leader_epochs(connection: AsyncConnection, topic_ids: Collection[uuid.UUID]) -> None:
    """Saves the leader epochs of coordinated partitions. Call it after marking their topics for deletion, before the rows are deleted.

    A restored topic continues above these epochs. The journal ignores a leader whose epoch is below one that it
    has recorded, and no manager may have heard of that one.
    """
    await connection.execute(_KEEP_LEADER_EPOCHS, {"topic_ids": list(topic_ids)})
