"""Decides how many shards the journal has, and which one a new partition gets for good."""

from collections import Counter
from collections.abc import Collection, Mapping
from math import ceil
from typing import Final

from aquifer_core.journal.shards import BUSY_LOAD, MAX_SHARDS, SHARDING_COORDINATORS

_PARTITIONS_PER_SHARD: Final = 2_000
"""With one batch in each of a broker's four files a second, this many partitions about fill a core."""
_MAX_SHARDS_IN_RESERVE: Final = 4
"""Each shard costs a commit for each WAL file, so only coordinators justify more."""


def wanted_shards(partitions: int, coordinators: int, loads: Collection[float]) -> int:
    """Returns the number of shards that the journal should have.

    The result is the largest of three numbers, but at most `MAX_SHARDS`:

    - The existing shards, since their number never falls.
    - One shard for every `_PARTITIONS_PER_SHARD` partitions, up to `_MAX_SHARDS_IN_RESERVE`.
      Partitions never move between shards, so a large cluster gets these shards in reserve, before
      it has the coordinators for them.
    - One shard for each coordinator, once a shard is busy or the cluster has
      `SHARDING_COORDINATORS` coordinators.

    Args:
        partitions: The number of partitions.
        coordinators: The number of coordinators.
        loads: The share of a core that each existing shard uses.
    """
    in_reserve = min(ceil(partitions / _PARTITIONS_PER_SHARD), _MAX_SHARDS_IN_RESERVE)
    is_busy = any(load >= BUSY_LOAD for load in loads)
    for_coordinators = coordinators if is_busy or coordinators >= SHARDING_COORDINATORS else 1
    existing = len(loads)
    return min(max(1, existing, in_reserve, for_coordinators), MAX_SHARDS)


def placed(
    count: int,
    shards: int,
    *,
    present: Collection[int],
    totals: Mapping[int, int],
    loads: Mapping[int, float],
) -> list[int]:
    """Returns the shards of a topic's new partitions.

    Each partition goes to the best shard by three criteria, in this order: the shard is not busy,
    it has less than twice its even share of the topic, and it has the fewest partitions of all
    topics. The last criterion lets a new shard catch up.

    Args:
        count: The number of new partitions.
        shards: The number of shards to choose from.
        present: The shard of each partition that the topic has.
        totals: The partitions of all topics, by shard.
        loads: The share of a core that each existing shard uses.
    """
    in_topic, total = Counter(present), Counter(totals)
    twice_even_share = ceil(2 * (len(present) + count) / shards)

    def rank(shard: int) -> tuple[bool, bool, int]:
        return loads.get(shard, 0) >= BUSY_LOAD, in_topic[shard] >= twice_even_share, total[shard]

    ranks = {shard: rank(shard) for shard in range(shards)}
    new_shards = []
    for _ in range(count):
        new_shards.append(shard := min(ranks, key=ranks.__getitem__))
        in_topic[shard] += 1
        total[shard] += 1
        ranks[shard] = rank(shard)
    return new_shards
