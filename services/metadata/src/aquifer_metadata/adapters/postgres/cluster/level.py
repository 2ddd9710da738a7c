"""Stores the cluster level, a version number that says which newer forms of data may be stored."""

from collections.abc import Sequence

from aquifer_core.cluster_metadata.topology import BrokerInfo
from aquifer_core.upgrade.level import ClusterLevel
from sqlalchemy import select, update
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster import change_log
from aquifer_metadata.adapters.postgres.cluster.rows import load_brokers
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.tables import cluster


class SqlLevelStore:
    """Implements `LevelStore`."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def level(self) -> int:
        return await self._database.read(_stored_level)

    async def brokers(self) -> Sequence[BrokerInfo]:
        return await self._database.read(load_brokers)

    async def raise_level(self, level: int) -> int:
        """Raises the level unless a registered broker is below it, and returns the stored level."""

        async def work(connection: AsyncConnection) -> int:
            # A registration compares levels under this lock too.
            await change_log.begin(connection)
            if all(broker.level >= level for broker in await load_brokers(connection)):
                await connection.execute(
                    update(cluster).where(cluster.c.level < level).values(level=level)
                )
            return await _stored_level(connection)

        return await self._database.write(work)


async def cluster_level(connection: AsyncConnection) -> ClusterLevel:
    """Returns the level, whose predicates say what this transaction may store."""
    return ClusterLevel.known(await _stored_level(connection))


async def _stored_level(connection: AsyncConnection) -> int:
    if (level := await connection.scalar(select(cluster.c.level))) is None:
        raise change_log.not_initialized()
    return int(level)
