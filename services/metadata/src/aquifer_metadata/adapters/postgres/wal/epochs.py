"""Advances the WAL epoch and floor while nothing else changes in the cluster."""

from typing import Final

from aquifer_core.config.topic import DISKLESS_ENABLE
from sqlalchemy import exists, literal_column, select, update
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster import change_log
from aquifer_metadata.adapters.postgres.engine.change_signal import CLUSTER, ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.tables import cluster, journal_shard, topic, wal_file

# The files of a deleted coordinated topic are recorded nowhere, and still wait for the floor. The
# key is a literal, for its index.
_IN_USE: Final = (
    exists(wal_file.select())
    | exists(journal_shard.select())
    | exists().where(topic.c.configs.has_key(literal_column(f"'{DISKLESS_ENABLE}'")))
)
_DUE: Final = select((cluster.c.wal_epoch < change_log.CURRENT_WAL_EPOCH) & _IN_USE)
_COUNT_IDLE_VERSION: Final = update(cluster).values(idle_versions=cluster.c.idle_versions + 1)


async def set_epoch_length(database: Database, epoch_ms: int) -> None:
    """Sets the length of future epochs for all metadata replicas."""
    statement = update(cluster).where(cluster.c.wal_epoch_ms != epoch_ms)
    await database.execute(statement.values(wal_epoch_ms=epoch_ms))


async def tick(database: Database, signal: ChangeSignal) -> None:
    """Publishes a new WAL epoch if one is due and the cluster has diskless topics, WAL files or a journal."""

    async def is_due(connection: AsyncConnection) -> bool:
        return bool(await connection.scalar(_DUE))

    async def advance(connection: AsyncConnection) -> None:
        changes = await change_log.begin(connection)
        # Check again under the cluster's lock, since another replica may have advanced the epoch.
        if await is_due(connection):
            # Every new cluster version brings the WAL epoch and the floor up to date.
            await changes.finish(force=True)
            await connection.execute(_COUNT_IDLE_VERSION)

    if await database.read(is_due):
        await database.write(advance)
        signal.changed(CLUSTER)
