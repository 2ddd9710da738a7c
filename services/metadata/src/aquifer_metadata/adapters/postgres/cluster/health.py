"""Gauges of partition health. They come from the database, so they work with every broker down."""

from aquifer_core.cluster_metadata.topology import NO_LEADER
from aquifer_rpc.telemetry import semconv
from opentelemetry.metrics import Meter, get_meter
from sqlalchemy import func, select

from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.tables import topic_partition

_REPLICATION_FACTOR = func.coalesce(
    func.nullif(func.cardinality(topic_partition.c.original_replicas), 0),
    func.cardinality(topic_partition.c.replicas),
)
_COUNTS = {
    semconv.OFFLINE_PARTITIONS: func.count().filter(topic_partition.c.leader == NO_LEADER),
    semconv.UNDER_REPLICATED_PARTITIONS: func.count().filter(
        func.cardinality(topic_partition.c.isr) < _REPLICATION_FACTOR
    ),
}


class PartitionHealth:
    """Counts offline and under-replicated partitions."""

    def __init__(self, database: Database, meter: Meter | None = None) -> None:
        self._database = database
        meter = meter or get_meter("aquifer_metadata")
        self._gauges = [meter.create_gauge(**metric.arguments) for metric in _COUNTS]

    async def record(self) -> None:
        """Updates the gauges."""
        query = select(*_COUNTS.values()).select_from(topic_partition)
        [counts] = await self._database.rows(query)
        for gauge, count in zip(self._gauges, counts, strict=True):
            gauge.set(count)
