"""Spreads the shards over the coordinators.

Each computes the same plan from the database; only leases make an owner.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from aquifer_core.journal.shards import BUSY_LOAD
from aquifer_core.journal.store import ShardInfo


class Plan(NamedTuple):
    """Who gets each shard next.

    Attributes:
        successors: By shard, the address of the coordinator that reads its journal, and takes it once it has no owner.
        moves: The shards whose owners have too many, and hand them to their successors.
    """

    successors: Mapping[int, str]
    moves: frozenset[int]


def make_plan(shards: Sequence[ShardInfo], candidates: Mapping[str, frozenset[int]]) -> Plan:
    """Plans for the numbers of shards to differ by at most one, also after any one owner has failed.

    `candidates` has the shards that each working coordinator is ready to take, and must not be empty.
    """
    owned: defaultdict[str, list[ShardInfo]] = defaultdict(list)
    for info in shards:
        if info.owner:
            owned[info.address].append(info)
    counts = {address: len(owned.get(address, ())) for address in sorted(candidates)}
    successors = {}
    for info in shards:
        if not info.owner:
            ready = [address for address in counts if info.shard in candidates[address]]
            successors[info.shard] = _give(ready or counts, counts)
    # Shards without a working owner are placed first, since that may even the numbers out.
    is_settled = not successors and owned.keys() <= counts.keys()
    moves = _even_out(owned, counts) if is_settled else {}
    for owner, infos in owned.items():
        # Beginning after the owner gives each coordinator another standby.
        ring = [address for address in counts if address > owner]
        ring += [address for address in counts if address < owner]
        after_failure = dict(counts)
        for info in infos:
            if ring and info.shard not in moves:
                successors[info.shard] = _give(ring, after_failure)
    return Plan(successors | moves, frozenset(moves))


def _give(addresses: Iterable[str], counts: dict[str, int]) -> str:
    """Counts another shard for the first address that has the fewest, and returns that address."""
    address = min(addresses, key=counts.__getitem__)
    counts[address] += 1
    return address


def _even_out(owned: Mapping[str, Sequence[ShardInfo]], counts: dict[str, int]) -> dict[int, str]:
    """Returns the new owners of the shards that move, and updates `counts`. A busy owner gives first."""
    movable = {
        address: [info.shard for info in infos if not info.problem]
        for address, infos in owned.items()
    }

    def burden(address: str) -> tuple[int, bool]:
        return counts[address], sum(info.load for info in owned[address]) >= BUSY_LOAD

    moves = {}
    while givers := [address for address in movable if movable[address]]:
        if counts[giver := max(givers, key=burden)] - min(counts.values()) <= 1:
            break
        moves[movable[giver].pop()] = _give(counts, counts)
        counts[giver] -= 1
    return moves
