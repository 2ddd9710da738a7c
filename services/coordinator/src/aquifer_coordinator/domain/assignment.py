"""Spreads the shards over the coordinators, which are identified by their addresses.

Each coordinator computes the same plan from the database. The plan grants nothing: only a lease
makes an owner.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from aquifer_core.journal.shards import BUSY_LOAD
from aquifer_core.journal.store import ShardInfo


class Plan(NamedTuple):
    """Who gets each shard next.

    Attributes:
        successors: By shard, the address of the coordinator that reads the shard's journal, and
            takes the shard once it has no owner.
        moves: The shards that their owners hand to the successors, because the owners have too
            many.
    """

    successors: Mapping[int, str]
    moves: frozenset[int]


def make_plan(shards: Sequence[ShardInfo], candidates: Mapping[str, frozenset[int]]) -> Plan:
    """Returns each shard's successor, and the shards that should move to even out the owners.

    The plan aims for the coordinators' numbers of shards to differ by at most one, even after any
    one owner has failed. `candidates` has the shards that each working coordinator is ready to
    take, and must not be empty.
    """
    owned: defaultdict[str, list[ShardInfo]] = defaultdict(list)
    for info in shards:
        if info.owner:
            owned[info.address].append(info)
    shard_counts = {address: len(owned.get(address, ())) for address in sorted(candidates)}
    successors = {}
    for info in shards:
        if not info.owner:
            ready = [address for address in shard_counts if info.shard in candidates[address]]
            successors[info.shard] = _assign_to_emptiest(ready or shard_counts, shard_counts)
    # Shards without a working owner are placed first, since that may even the numbers out.
    is_settled = not successors and owned.keys() <= shard_counts.keys()
    moves = _even_out(owned, shard_counts) if is_settled else {}
    for owner, infos in owned.items():
        # A tie goes to the first address. Starting the list after the owner's address therefore
        # gives each owner a different standby.
        other_candidates = [address for address in shard_counts if address > owner]
        other_candidates += [address for address in shard_counts if address < owner]
        counts_if_owner_fails = dict(shard_counts)
        for info in infos:
            if other_candidates and info.shard not in moves:
                successors[info.shard] = _assign_to_emptiest(
                    other_candidates, counts_if_owner_fails
                )
    return Plan(successors | moves, frozenset(moves))


def _assign_to_emptiest(addresses: Iterable[str], counts: dict[str, int]) -> str:
    """Counts another shard for the first address that has the fewest, and returns that address."""
    address = min(addresses, key=counts.__getitem__)
    counts[address] += 1
    return address


def _even_out(owned: Mapping[str, Sequence[ShardInfo]], counts: dict[str, int]) -> dict[int, str]:
    """Plans moves until the shard counts differ by at most one, and returns the new owners by shard.

    `counts` is updated. Among owners with equally many shards, a busy one gives first. A shard that
    has a problem does not move.
    """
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
        moves[movable[giver].pop()] = _assign_to_emptiest(counts, counts)
        counts[giver] -= 1
    return moves
