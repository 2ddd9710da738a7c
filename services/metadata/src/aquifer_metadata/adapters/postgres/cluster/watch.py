"""Streams cluster changes."""

from collections.abc import AsyncIterator, Sequence
from dataclasses import replace

from aquifer_core.cluster_metadata.defaults import ClusterDefault
from aquifer_core.cluster_metadata.topology import ClusterUpdate
from aquifer_core.ports import Clock
from aquifer_core.runtime.gathered import RequestBatcher
from sqlalchemy import select
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster import change_log as cluster_log
from aquifer_metadata.adapters.postgres.cluster.rows import (
    from_uuid,
    has_id_of,
    load_brokers,
    load_topics,
)
from aquifer_metadata.adapters.postgres.engine.change_signal import CLUSTER, ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.tables import (
    broker,
    broker_config,
    cluster,
    cluster_change,
    topic,
)

_MAX_VERSIONS_PER_DELTA = 1000
_MAX_WATCHERS_PER_POLL = 10_000


class SqlClusterWatch:
    """Implements `ClusterWatch`. Versions a watcher missed arrive as one delta that holds their sum."""

    def __init__(
        self,
        database: Database,
        signal: ChangeSignal,
        clock: Clock,
        *,
        poll_s: float = 0.2,
        heartbeat_s: float = 5.0,
    ) -> None:
        self._database = database
        self._signal = signal
        self._clock = clock
        self._poll_s = poll_s
        self._heartbeat_s = heartbeat_s
        self._versions = RequestBatcher(
            self._read_version,
            most_at_once=1,
            most_together=_MAX_WATCHERS_PER_POLL,
            is_of_one=lambda _: False,
        )

    async def changes(self, from_version: int) -> AsyncIterator[ClusterUpdate]:
        version = from_version
        last_sent_s = self._clock.monotonic_s()
        with self._signal.subscribe(CLUSTER) as subscription:
            while True:
                change = await self._next(version)
                if change is not None:
                    yield change
                    version = change.version
                    last_sent_s = self._clock.monotonic_s()
                    continue
                if self._clock.monotonic_s() - last_sent_s >= self._heartbeat_s:
                    yield ClusterUpdate(version=version)
                    last_sent_s = self._clock.monotonic_s()
                # All watchers poll at the same moments, so that one statement serves them.
                await subscription.wait(self._poll_s - self._clock.monotonic_s() % self._poll_s)

    async def _read_version(self, watchers: Sequence[None]) -> list[int]:
        return [await self._database.read(cluster_log.current_version)] * len(watchers)

    async def _next(self, version: int) -> ClusterUpdate | None:
        if await self._versions.answer(None) == version:
            return None

        async def work(connection: AsyncConnection) -> ClusterUpdate:
            row = (await connection.execute(select(cluster))).one_or_none()
            if row is None:
                return await _snapshot(connection, 0)
            delta = await _delta(connection, version, row.version)
            update = delta or replace(
                await _snapshot(connection, row.version),
                removed_broker_epoch=row.removed_broker_epoch,
            )
            return replace(
                update,
                wal_epoch=row.wal_epoch,
                wal_floor=row.wal_floor,
                defaults=tuple(ClusterDefault(**default) for default in row.defaults),
            )

        return await self._database.snapshot(work)


async def _snapshot(connection: AsyncConnection, version: int) -> ClusterUpdate:
    configs = await connection.execute(select(broker_config))
    return ClusterUpdate(
        version=version,
        is_snapshot=True,
        cluster_id=await connection.scalar(select(cluster.c.cluster_id)) or "",
        brokers=await load_brokers(connection),
        topics=await load_topics(connection),
        broker_configs={row.name: row.configs for row in configs},
    )


async def _delta(connection: AsyncConnection, after: int, until: int) -> ClusterUpdate | None:
    """Returns the changes in (after, until]; None if they were pruned, are too many or remove a broker."""
    if not 0 < after < until <= after + _MAX_VERSIONS_PER_DELTA:
        return None
    logged = (
        await connection.execute(select(cluster_change).where(cluster_change.c.version > after))
    ).all()
    if len(logged) != until - after:
        return None
    broker_ids = {broker_id for row in logged for broker_id in row.broker_ids}
    brokers = await load_brokers(connection, broker.c.broker_id.in_(broker_ids))
    if len(brokers) < len(broker_ids):
        return None
    topic_ids = {topic_id for row in logged for topic_id in row.topic_ids}
    deleted = {topic_id for row in logged for topic_id in row.deleted_topic_ids}
    names = {name for row in logged for name in row.broker_configs}
    configs = await connection.execute(select(broker_config).where(broker_config.c.name.in_(names)))
    changed = {row.name: row.configs for row in configs}
    return ClusterUpdate(
        version=until,
        brokers=brokers,
        # A topic whose deletion was undone is in both lists.
        topics=await load_topics(connection, has_id_of(topic.c.topic_id, topic_ids)),
        deleted_topic_ids=tuple(from_uuid(topic_id) for topic_id in sorted(deleted)),
        broker_configs={name: changed.get(name, {}) for name in names},
    )
