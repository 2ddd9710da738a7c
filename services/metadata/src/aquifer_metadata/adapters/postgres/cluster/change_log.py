"""The cluster's version and the log of its changes.

Every change of brokers, topics, partitions and settings happens in a transaction that holds the one
row of `cluster`, so that versions follow the order of commits. The log names what changed, not how:
a reader takes the state from the tables.
"""

import uuid
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from aquifer_core.errors import ErrorReason, RemoteStorageUnavailableError
from aquifer_core.ids import KafkaUuid
from aquifer_core.upgrade.level import LATEST_LEVEL
from sqlalchemy import BigInteger, cast, delete, func, select, update
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.driver_statement import DriverStatement
from aquifer_metadata.adapters.postgres.tables import cluster, cluster_change, producer_id_block

KEPT_VERSIONS = 10_000
"""Changes that a watcher can catch up with; one that is further behind gets a snapshot."""

_PRUNE_EVERY = 100
_SINGLE_ROW_ID = 1
_WAL_GRACE_EPOCHS = 3
"""How many WAL epochs the floor stays behind the current epoch."""
_FIRST_PRODUCER_ID: Final = 1000
_NOW_MS = cast(func.extract("epoch", func.now()) * 1000, BigInteger)

CURRENT_WAL_EPOCH = _NOW_MS - _NOW_MS % cluster.c.wal_epoch_ms
"""Epochs are numbered by their start time, so the first change to a restored database raises the floor again."""
SERVER_RUN: Final = "concat(pg_postmaster_start_time(), pg_stat_get_bgwriter_stat_reset_time())"
"""SQL for a text that changes when PostgreSQL is replaced, restarts or crashes, and so whenever
commits may have been lost.
"""
_VERSION: Final = DriverStatement("SELECT version FROM cluster")


@dataclass(slots=True)
class ClusterTransaction:
    """The changes of one transaction.

    Attributes:
        version: The cluster's version before this transaction.
        topic_ids: Topics of which anything may have changed.
        partitions: By topic id, the numbers of existing partitions whose state has changed.
    """

    connection: AsyncConnection
    cluster_id: str
    version: int
    broker_ids: set[int] = field(default_factory=set)
    topic_ids: set[uuid.UUID] = field(default_factory=set)
    deleted_topic_ids: set[uuid.UUID] = field(default_factory=set)
    broker_configs: set[str] = field(default_factory=set)
    partitions: dict[uuid.UUID, set[int]] = field(default_factory=dict)

    def note_partitions(self, keys: Iterable[tuple[uuid.UUID, int]]) -> None:
        """Records that the state of partitions, given as topic id and number, has changed."""
        for topic_id, number in keys:
            self.partitions.setdefault(topic_id, set()).add(number)

    async def finish(self, *, force: bool = False) -> int:
        """Logs the changes and returns the new version. Without changes or `force`, the version stays the same.

        Every version also brings the WAL epoch and floor up to date, so a new leader learns the
        floor together with its election (rule W2 in docs/internals/wal.md).
        """
        topic_ids = self.topic_ids | self.partitions.keys()
        changes = (self.broker_ids, topic_ids, self.deleted_topic_ids, self.broker_configs)
        if not (force or any(changes)):
            return self.version
        version = self.version + 1
        floor = CURRENT_WAL_EPOCH - _WAL_GRACE_EPOCHS * cluster.c.wal_epoch_ms
        await self.connection.execute(
            update(cluster)
            .where(cluster.c.id == _SINGLE_ROW_ID)
            .values(
                version=version,
                wal_epoch=func.greatest(cluster.c.wal_epoch, CURRENT_WAL_EPOCH),
                wal_floor=func.greatest(cluster.c.wal_floor, floor),
            )
        )
        # A topic in `self.topic_ids` has changed as a whole, so it lists no partitions.
        changed_partitions = {
            topic_id.hex: sorted(numbers)
            for topic_id, numbers in self.partitions.items()
            if topic_id not in self.topic_ids
        }
        await self.connection.execute(
            insert(cluster_change).values(
                version=version,
                broker_ids=sorted(self.broker_ids),
                topic_ids=sorted(topic_ids - self.deleted_topic_ids),
                deleted_topic_ids=sorted(self.deleted_topic_ids),
                broker_configs=sorted(self.broker_configs),
                partitions=changed_partitions or None,
            )
        )
        if version % _PRUNE_EVERY == 0:
            await self.connection.execute(
                delete(cluster_change).where(cluster_change.c.version <= version - KEPT_VERSIONS)
            )
        return version


async def begin(connection: AsyncConnection) -> ClusterTransaction:
    """Locks the cluster row, giving this transaction exclusive access to the cluster state."""
    query = select(cluster.c.cluster_id, cluster.c.version).where(cluster.c.id == _SINGLE_ROW_ID)
    row = (await connection.execute(query.with_for_update())).one_or_none()
    if row is None:
        raise not_initialized()
    return ClusterTransaction(connection, row.cluster_id, row.version)


def not_initialized() -> RemoteStorageUnavailableError:
    """The error for a database without the cluster row."""
    return RemoteStorageUnavailableError(
        "the cluster has not been initialized yet", reason=ErrorReason.NOT_READY, retry_after_ms=500
    )


async def current_version(connection: AsyncConnection) -> int:
    """Version of the cluster metadata; 0 before the cluster is initialized."""
    [(version,)] = await _VERSION.rows(connection, {}) or [(0,)]
    return int(version)


async def initialize_cluster(database: Database) -> None:
    """Creates the rows of the cluster, with a random id, and of the next producer id. Idempotent."""

    async def work(connection: AsyncConnection) -> None:
        await connection.execute(
            insert(cluster)
            .values(
                id=_SINGLE_ROW_ID,
                cluster_id=str(KafkaUuid.random()),
                version=1,
                admission="new",
                level=int(LATEST_LEVEL),
            )
            .on_conflict_do_nothing()
        )
        await connection.execute(
            insert(producer_id_block)
            .values(id=_SINGLE_ROW_ID, next_producer_id=_FIRST_PRODUCER_ID)
            .on_conflict_do_nothing()
        )

    await database.write(work)
