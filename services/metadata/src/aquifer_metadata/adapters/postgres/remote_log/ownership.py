"""Rejects requests for segments whose metadata is in the metadata topic.

A cluster can keep its segment metadata in a Kafka topic, the *metadata topic*, instead of
PostgreSQL. An empty or stale result from PostgreSQL would then let a misconfigured manager delete
the segments' objects.
"""

import time
from collections.abc import Sequence
from typing import Final

from aquifer_core.cluster_metadata import metadata_topic
from aquifer_core.ids import TopicIdPartition
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.hosted_topics import HOSTED
from aquifer_metadata.adapters.postgres.remote_log.rows import partition_key

_MANY_CHECKS: Final = 20
STATE_IN_USE: Final = text(f"""
SELECT configs ->> '{metadata_topic.STATE_CONFIG}'
FROM topic
WHERE configs ? '{metadata_topic.STATE_CONFIG}'
  AND configs ->> '{metadata_topic.STATE_CONFIG}' <> '{metadata_topic.TopicState.RETIRED}'
""")
# Apache Kafka clusters may share the database. They have no topic rows and record no partition deletions.
_IS_OURS: Final = text(f"""
SELECT EXISTS (SELECT FROM {HOSTED} t WHERE topic_id = ANY(:ids))
  OR EXISTS (SELECT FROM remote_log_partition WHERE topic_id = ANY(:ids) AND delete_state IS NOT NULL)
""")


class SqlSegmentOwnership:
    """Checks that PostgreSQL, and not the metadata topic, has a partition's segment metadata.

    The absence of a metadata topic is cached, so without one, checks cost one query every few
    seconds.
    """

    def __init__(self, database: Database) -> None:
        self._database = database
        # Until this monotonic time, checks assume that no metadata topic is in use.
        self._no_topic_until_s = 0.0
        self._invalidated_s = 0.0  # When that assumption was last dropped.
        self._checks = 0  # The number of checks since the last `refresh_if_used`.

    def invalidate(self) -> None:
        """Forgets the cached state."""
        self._no_topic_until_s, self._invalidated_s = 0.0, time.monotonic()

    async def refresh(self) -> str | None:
        """Returns the state of the metadata topic, or None if none is in use, and updates the cache."""
        started_s = time.monotonic()
        state: str | None = await self._database.scalar(STATE_IN_USE)
        if state is not None:
            self.invalidate()
        # If the cache was invalidated during the query, the answer may already be outdated.
        elif started_s > self._invalidated_s:
            self._no_topic_until_s = started_s + metadata_topic.STATE_CACHE_S
        return state

    async def refresh_if_used(self) -> None:
        """Keeps the cached state current while there are so many checks that several would miss it at once."""
        checks, self._checks = self._checks, 0
        if checks >= _MANY_CHECKS:
            await self.refresh()

    async def check(self, partitions: Sequence[TopicIdPartition], *, write: bool) -> None:
        """Raises `PreconditionError` if the metadata topic holds the segments of one of the partitions.

        While the metadata is being exported to that topic, reads are still allowed. Partitions of
        Apache Kafka clusters always pass.
        """
        self._checks += 1
        if time.monotonic() < self._no_topic_until_s:
            return
        state = await self.refresh()
        if state is None or (state == metadata_topic.TopicState.EXPORTING and not write):
            return

        async def is_of_broker_nodes(connection: AsyncConnection) -> bool:
            ids = [partition_key(partition).topic_id for partition in partitions]
            return bool(await connection.scalar(_IS_OURS, {"ids": ids}))

        if await self._database.read(is_of_broker_nodes):
            raise metadata_topic.wrong_backend(
                "this needs segment metadata in PostgreSQL, but the cluster uses the metadata "
                f"topic ({state}); see remote.log.metadata.manager.class.name, or move it with "
                "`aquifer metadata import --bootstrap-server HOST:PORT`"
            )
