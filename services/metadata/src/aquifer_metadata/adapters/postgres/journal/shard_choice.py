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
    """Chooses shards within one transaction that holds the cluster's lock. It writes nothing."""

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
        """Returns the shards of a topic's new partitions. `present` has those of its other partitions."""
        shards = wanted_shards(self.totals.total() + count, self.coordinators, self.loads.values())
        chosen = placed(
            count,
            shards,
            present=present,
            totals=self.totals,
            loads=self.loads,
        )
        self.totals.update(chosen)
        return chosen
