"""Finds out which batch coordinators are running, and whether one ever has.

Every lease claim records its caller, even a standby.
"""

from typing import Final

from aquifer_core.config.definitions import refusal
from aquifer_core.config.linked import LINKED
from aquifer_core.config.topic import DISKLESS_MODE
from aquifer_core.journal.store import LEASE_S
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.change_log import not_initialized
from aquifer_metadata.domain.wal import Coordinators

_HAS_RUN: Final = text(
    "SELECT EXISTS (SELECT FROM coordinator) OR EXISTS (SELECT FROM journal_shard)"
)
_DESCRIBE: Final = text(f"""
SELECT cluster_id,
  ARRAY(SELECT address FROM coordinator WHERE seen_at > now() - interval '{LEASE_S} seconds' ORDER BY 1) AS addresses,
  (SELECT coalesce(jsonb_object_agg(address, impediment), '{{}}') FROM coordinator
   WHERE seen_at > now() - interval '{LEASE_S} seconds' AND impediment <> '') AS impediments,
  ARRAY(
    SELECT DISTINCT t.name FROM topic t JOIN topic_partition p USING (topic_id)
    WHERE trim(t.configs ->> '{DISKLESS_MODE}') = 'coordinator' AND NOT t.configs ? '{LINKED}' AND NOT EXISTS (
      SELECT FROM coordinated_log l JOIN journal_shard USING (shard)
      WHERE (l.topic_id, l.partition) = (p.topic_id, p.partition))
    ORDER BY 1 LIMIT 5) AS topics_without_log
FROM cluster
""")


async def require_coordinator(connection: AsyncConnection) -> None:
    """Raises `InvalidConfigurationError` if no batch coordinator has ever run in this cluster.

    A coordinator that is down is expected back, so it counts.
    """
    if not await connection.scalar(_HAS_RUN):
        raise refusal(
            DISKLESS_MODE,
            "coordinator",
            "no batch coordinator has run in this cluster, so the topic would accept no records;"
            f" start the coordinator service, or use {DISKLESS_MODE}=leader",
        )


async def describe_coordinators(connection: AsyncConnection) -> Coordinators:
    """Describes the coordinators that have made a claim within the length of a lease."""
    if (row := (await connection.execute(_DESCRIBE)).one_or_none()) is None:
        raise not_initialized()
    return Coordinators(**row._asdict())
