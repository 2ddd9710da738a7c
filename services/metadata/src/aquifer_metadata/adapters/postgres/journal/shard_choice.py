"""Chooses the shards of new partitions, and keeps further shards apart from processes of release 0.4.0 or earlier."""

from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final, Self

from aquifer_core.cluster_metadata.topology import BrokerInfo
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.journal.shards import FIRST_SHARD, SHARDS_FEATURE
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.older_processes import process_without_shards
from aquifer_metadata.adapters.postgres.journal.store import describe_shards
from aquifer_metadata.domain.journal.shards import placed, wanted_shards

_TOTALS: Final = text(
    "SELECT shard, count(*) FROM coordinated_log JOIN topic USING (topic_id) GROUP BY shard"
)
_HAS_SEVERAL: Final = text(f"SELECT EXISTS (SELECT FROM journal_shard WHERE shard > {FIRST_SHARD})")


@dataclass(slots=True, kw_only=True)
class ShardChooser:
    """Chooses shards within one transaction that holds the cluster's lock. It writes nothing."""

    loads: dict[int, float]
    totals: Counter[int]
    coordinators: int
    may_add: bool | None = None

    @classmethod
    async def read(cls, connection: AsyncConnection) -> Self:
        """Reads the shards and the running coordinators."""
        shards = await describe_shards(connection)
        return cls(
            loads={info.shard: info.load for info in shards.shards},
            totals=Counter({row[0]: row[1] for row in await connection.execute(_TOTALS)}),
            coordinators=len(shards.candidates),
        )

    async def choose(
        self, connection: AsyncConnection, count: int, present: Collection[int] = ()
    ) -> list[int]:
        """Returns the shards of a topic's new partitions. `present` has those of its other partitions."""
        existing = max(1, len(self.loads))
        shards = wanted_shards(self.totals.total() + count, self.coordinators, self.loads.values())
        if shards > existing and self.may_add is None:
            self.may_add = await process_without_shards(connection) is None
        chosen = placed(
            count,
            shards if self.may_add else existing,
            present=present,
            totals=self.totals,
            loads=self.loads,
        )
        self.totals.update(chosen)
        return chosen


async def has_several_shards(connection: AsyncConnection) -> bool:
    """Whether the journal has a second shard."""
    return bool(await connection.scalar(_HAS_SEVERAL))


async def check_knows_shards(connection: AsyncConnection, broker: BrokerInfo) -> None:
    """Raises `InvalidConfigurationError` for a broker that would send every shard's batches and markers to the first."""
    if SHARDS_FEATURE not in broker.features and await has_several_shards(connection):
        raise InvalidConfigurationError(
            f"broker {broker.broker_id} is of a release that cannot use a journal of several shards; upgrade it",
            metadata={"brokerId": str(broker.broker_id)},
        )
