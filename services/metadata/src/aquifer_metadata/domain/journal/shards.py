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
    """Returns the number of shards for a cluster with this many partitions, and with shards of these loads.

    Partitions never move, so a large cluster gets shards before it has the coordinators for them.
    """
    in_reserve = min(ceil(partitions / _PARTITIONS_PER_SHARD), _MAX_SHARDS_IN_RESERVE)
    is_busy = any(load >= BUSY_LOAD for load in loads)
    working = coordinators if is_busy or coordinators >= SHARDING_COORDINATORS else 1
    return min(max(1, len(loads), in_reserve, working), MAX_SHARDS)


def placed(
    count: int,
    shards: int,
    *,
    present: Collection[int],
    totals: Mapping[int, int],
    loads: Mapping[int, float],
) -> list[int]:
    """Returns the shards of a topic's new partitions.

    The shards with the fewest partitions are filled first, so that a new one catches up. A busy shard comes last,
    and before it one that has twice its even share of the topic.

    Args:
        count: The number of new partitions.
        shards: The number of shards to choose from.
        present: The shard of each partition that the topic has.
        totals: The partitions of all topics, by shard.
        loads: The share of a core that each existing shard uses.
    """
    in_topic, total = Counter(present), Counter(totals)
    most = ceil(2 * (len(present) + count) / shards)

    def rank(shard: int) -> tuple[bool, bool, int]:
        return loads.get(shard, 0) >= BUSY_LOAD, in_topic[shard] >= most, total[shard]

    ranks = {shard: rank(shard) for shard in range(shards)}
    chosen = []
    for _ in range(count):
        chosen.append(shard := min(ranks, key=ranks.__getitem__))
        in_topic[shard] += 1
        total[shard] += 1
        ranks[shard] = rank(shard)
    return chosen
