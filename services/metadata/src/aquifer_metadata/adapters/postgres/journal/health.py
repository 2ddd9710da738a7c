"""The gauge of unserved shards. It comes from the database, so it works with every coordinator down."""

from typing import Final

from aquifer_rpc.telemetry import semconv
from opentelemetry.metrics import Meter, get_meter
from sqlalchemy import text

from aquifer_metadata.adapters.postgres.engine.database import Database

_UNSERVED: Final = text("""
SELECT count(*) FROM journal_shard s WHERE (lease_expires_at <= clock_timestamp() OR problem <> '')
  AND EXISTS (SELECT FROM coordinated_log l JOIN topic USING (topic_id) WHERE l.shard = s.shard)
""")


class ShardHealth:
    """Counts the shards that have partitions, and no working owner."""

    def __init__(self, database: Database, meter: Meter | None = None) -> None:
        self._database = database
        meter = meter or get_meter("aquifer_metadata")
        self._gauge = meter.create_gauge(**semconv.UNSERVED_SHARDS.arguments)

    async def record(self) -> None:
        """Updates the gauge."""
        self._gauge.set(await self._database.scalar(_UNSERVED))
