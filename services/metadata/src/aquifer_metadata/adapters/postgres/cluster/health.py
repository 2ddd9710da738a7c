"""Gauges of partition health. They come from the database, so they work with every broker down."""

from aquifer_core.cluster_metadata.topology import NO_LEADER
from aquifer_rpc.telemetry import semconv
from opentelemetry.metrics import Meter, get_meter
from sqlalchemy import exists, func, select, text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.change_log import SERVER_RUN
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.tables import topic, topic_partition

_REPLICATION_FACTOR = func.coalesce(
    func.nullif(func.cardinality(topic_partition.c.original_replicas), 0),
    func.cardinality(topic_partition.c.replicas),
)
# No client waits for a partition in the trash, but its replicas count.
_IS_VISIBLE = exists().where(topic.c.topic_id == topic_partition.c.topic_id)
_COUNTS = {
    semconv.OFFLINE_PARTITIONS: func.count().filter(
        topic_partition.c.leader == NO_LEADER, _IS_VISIBLE
    ),
    semconv.UNDER_REPLICATED_PARTITIONS: func.count().filter(
        func.cardinality(topic_partition.c.isr) < _REPLICATION_FACTOR
    ),
}
# Selects the cluster's version, the identity of the database's run, and whether no topic has changed
# since `:version`. That is usual, because most versions only advance the WAL epoch.
_CHANGES_SINCE = text(f"""
SELECT version, concat(cluster_id, {SERVER_RUN}), version - CAST(:version AS bigint) = (
  SELECT count(*) FROM cluster_change WHERE version > :version AND topic_ids = '{{}}' AND deleted_topic_ids = '{{}}')
FROM cluster
""")


class PartitionHealth:
    """Counts offline and under-replicated partitions, whenever a topic has changed."""

    def __init__(self, database: Database, meter: Meter | None = None) -> None:
        self._database = database
        meter = meter or get_meter("aquifer_metadata")
        self._gauges = [meter.create_gauge(**metric.arguments) for metric in _COUNTS]
        self._version, self._database_run = 0, ""
        self._counts = (0,) * len(_COUNTS)

    async def record(self) -> None:
        """Updates the gauges."""
        await self._database.read(self._count)
        for gauge, count in zip(self._gauges, self._counts, strict=True):
            gauge.set(count)

    async def _count(self, connection: AsyncConnection) -> None:
        """Counts the partitions again if a topic has changed, or PostgreSQL was restarted or replaced."""
        head = (await connection.execute(_CHANGES_SINCE, {"version": self._version})).one_or_none()
        version, database_run, topics_unchanged = head or (0, "", False)
        if database_run != self._database_run or not topics_unchanged:
            query = select(*_COUNTS.values()).select_from(topic_partition)
            self._counts = tuple((await connection.execute(query)).one())
        self._version, self._database_run = version, database_run
