"""Deletes the journal data that checkpoints leave behind.

That data is the logs (rows of `coordinated_log`) and chunks of deleted topics, and the chunks that
were kept while a topic's expiration was paused. A chunk here is a row of `coordinated_chunk`: the
checkpointed journal entries of a range of one partition's offsets. To *release* such rows is to
delete them.
"""

import uuid
from collections.abc import Collection
from typing import Final

from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from aquifer_core.errors import InvalidRequestError
from aquifer_core.ports import Clock
from aquifer_core.state import RemotePartitionDeleteState
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.sweeps import Sweeps
from aquifer_metadata.adapters.postgres.hosted_topics import HOSTED
from aquifer_metadata.adapters.postgres.wal.guards import DELETION_SUSPENDED, KEEPS_WAL_FILES

_BATCH_ROWS: Final = 1_000
_MARKED: Final = int(RemotePartitionDeleteState.DELETE_PARTITION_MARKED)

# A deletion that is only marked can still be undone.
_OF_DELETED_TOPIC: Final = f"""
JOIN remote_log_partition r USING (topic_id, partition)
WHERE r.delete_state > {_MARKED} AND NOT EXISTS (SELECT FROM {HOSTED} t WHERE t.topic_id = x.topic_id)"""
_RELEASED: Final = f"""
JOIN coordinated_log l USING (topic_id, partition) JOIN {HOSTED} t USING (topic_id)
WHERE x.end_offset <= l.released_offset AND NOT {KEEPS_WAL_FILES}"""


def _delete_some(table: str, condition: str) -> str:
    """Builds a statement that deletes a batch of the rows of `table` that meet `condition`.

    The caller fills the placeholder `{topics}` with a filter on topics. The statement skips rows
    that a checkpoint has locked, so that it cannot deadlock with the checkpoint.
    """
    return f"""
DELETE FROM {table} WHERE ctid = ANY (ARRAY(
  SELECT x.ctid FROM {table} x {condition} AND NOT {DELETION_SUSPENDED} AND {{topics}}
  LIMIT {_BATCH_ROWS} FOR UPDATE OF x SKIP LOCKED))"""


# Chunks are found without their log, because a checkpoint in progress can add some after the log has gone.
_RELEASES: Final = (
    _delete_some("coordinated_log", _OF_DELETED_TOPIC),
    _delete_some("coordinated_chunk", _OF_DELETED_TOPIC),
    _delete_some("coordinated_chunk", _RELEASED),
)
_RELEASES_OF_ALL: Final = [text(release.format(topics="true")) for release in _RELEASES]
_RELEASES_OF_SOME: Final = [
    text(release.format(topics="x.topic_id = ANY (CAST(:topic_ids AS uuid[]))"))
    for release in _RELEASES
]
_DELETED_SINCE: Final = text(f"""
SELECT topic_id FROM remote_log_partition WHERE delete_state = {RemotePartitionDeleteState.DELETE_PARTITION_STARTED:d}
UNION SELECT topic_id FROM remote_log_partition
WHERE delete_state = {RemotePartitionDeleteState.DELETE_PARTITION_FINISHED:d} AND delete_event_timestamp_ms >= :since_ms
""")
_PAUSED: Final = text(
    f"SELECT topic_id FROM topic t WHERE configs ? '{EXPIRATION_PAUSED}' AND {KEEPS_WAL_FILES}"
)
_HAS_JOURNAL: Final = text("SELECT EXISTS (SELECT FROM journal_shard)")
_IS_UNDOABLE: Final = text(f"""
SELECT EXISTS (
  SELECT FROM coordinated_log JOIN remote_log_partition USING (topic_id, partition)
  WHERE topic_id = :topic_id AND delete_state = {_MARKED})
  OR EXISTS (SELECT FROM deleted_topic WHERE topic_id = :topic_id)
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


class LogRelease:
    """Deletes the needless journal data of topics that were just deleted or whose expiration has resumed.

    An occasional run, called a sweep, covers all topics.
    """

    def __init__(self, database: Database, clock: Clock) -> None:
        self._database = database
        self._sweeps = Sweeps(clock)
        self._paused: set[uuid.UUID] = set()

    async def run(self) -> None:
        """Deletes the logs and chunks that have become needless since the last run."""
        run = self._sweeps.begin()
        paused = {row.topic_id for row in await self._database.rows(_PAUSED)}
        is_sweep = run.since_ms is None
        if is_sweep:
            await release_logs(self._database)
        else:
            deleted = await self._database.rows(_DELETED_SINCE, {"since_ms": run.since_ms})
            # Topics that were paused at the last run and are not paused any more count too.
            if topic_ids := {row.topic_id for row in deleted} | (self._paused - paused):
                await release_logs(self._database, topic_ids)
        self._paused = paused
        self._sweeps.complete(run)


async def release_logs(database: Database, topic_ids: Collection[uuid.UUID] | None = None) -> None:
    """Deletes the needless logs and chunks of some or all topics, in short transactions.

    Safe on several replicas at once.
    """
    if not await database.scalar(_HAS_JOURNAL):
        return
    values = {"topic_ids": list(topic_ids or ())}
    for statement in _RELEASES_OF_ALL if topic_ids is None else _RELEASES_OF_SOME:
        while await database.execute(statement, values) == _BATCH_ROWS:
            continue


async def release_unknown_topic(connection: AsyncConnection, topic_id: uuid.UUID) -> int:
    """Deletes the logs and chunks of a topic that does not exist, and returns how many partitions had any.

    Raises:
        InvalidRequestError: The topic's deletion can still be undone, and undoing it needs the
            logs.
    """
    key = {"topic_id": topic_id}
    if await connection.scalar(_IS_UNDOABLE, key):
        raise InvalidRequestError(
            "the deletion of this topic can still be undone; its files go when it leaves the trash,"
            " after AQUIFER_METADATA_REMOTE_LOG__UNDELETE_GRACE_S or `aquifer trash empty TOPIC`"
        )
    return int(await connection.scalar(_RELEASE_TOPIC, key))


async def keep_leader_epochs(connection: AsyncConnection, topic_ids: Collection[uuid.UUID]) -> None:
    """Saves the leader epochs of these topics' coordinated partitions in `remote_log_partition`.

    Call it after marking the topics for deletion, and before their rows are deleted.

    The journal ignores a leader whose epoch is below the highest that it has recorded, so a
    restored topic must continue above that epoch. Without this call, `remote_log_partition` would
    lack that epoch if no manager has heard of it.
    """
    await connection.execute(_KEEP_LEADER_EPOCHS, {"topic_ids": list(topic_ids)})
