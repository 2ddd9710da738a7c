"""Chooses the shards of new partitions."""

from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final, Self

from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.journal.store import describe_shards
from aquifer_metadata.domain.journal.shards import placed, wanted_shards

_TOTALS: Final = text(
    "SELECT shard, count(*) FROM coordinated_log JOIN topic USING (topic_id) GROUP BY shard"
)


@dataclass(slots=True, kw_only=True)
class ShardChooser:
    """Chooses shards within one transaction that holds the cluster's lock. It writes nothing.

    Attributes:
        loads: The load that each shard's owner has reported, by shard.
        totals: The number of partitions of each shard, including those that this object has placed.
        coordinators: The number of running coordinators that can own a shard.
    """

    loads: dict[int, float]
    totals: Counter[int]
    coordinators: int

    @classmethod
    async def read(cls, connection: AsyncConnection) -> Self:
        """Reads the shards and the running coordinators."""
        shards = await describe_shards(connection)
        return cls(
            loads={info.shard: info.load for info in shards.shards},
            totals=Counter(dict((await connection.execute(_TOTALS)).all())),
            coordinators=len(shards.candidates),
        )

    def choose(self, count: int, present: Collection[int] = ()) -> list[int]:
        """Returns a shard for each of a topic's `count` new partitions, and adds them to `totals`.

        `present` has the shards of the topic's existing partitions.
        """
        partition_count = self.totals.total() + count
        shard_count = wanted_shards(partition_count, self.coordinators, self.loads.values())
        chosen = placed(
            count,
            shard_count,
            present=present,
            totals=self.totals,
            loads=self.loads,
        )
        self.totals.update(chosen)
        return chosen
