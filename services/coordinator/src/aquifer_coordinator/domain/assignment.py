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
    one owner has failed. `candidates` maps each working coordinator's address to the shards that
    it is ready to take, and must not be empty.
    """
    owned: defaultdict[str, list[ShardInfo]] = defaultdict(list)
    for info in shards:
        if info.owner:
            owned[info.address].append(info)
    shard_counts = {address: len(owned.get(address, ())) for address in sorted(candidates)}
    # An ownerless shard goes to the coordinator with the fewest shards, preferably a ready one.
    successors: dict[int, str] = {}
    for info in shards:
        if not info.owner:
            ready = [address for address in shard_counts if info.shard in candidates[address]]
            successors[info.shard] = _assign_to_emptiest(ready or shard_counts, shard_counts)
    # No shard moves while another lacks a working owner. Placing that one may even the counts out.
    has_ownerless_shard = bool(successors)
    are_owners_working = owned.keys() <= shard_counts.keys()
    moves = _even_out(owned, shard_counts) if are_owners_working and not has_ownerless_shard else {}
    successors |= _standbys(owned, shard_counts, moves)
    return Plan(successors | moves, frozenset(moves))


def _standbys(
    owned: Mapping[str, Sequence[ShardInfo]],
    shard_counts: Mapping[str, int],
    moves: Mapping[int, str],
) -> dict[int, str]:
    """Returns the standby's address for each owned shard that is not among the `moves`.

    Each owner's shards are spread over the other coordinators, as they should be if that owner
    failed. `owned` and `shard_counts` are keyed by address.
    """
    standbys = {}
    for owner, infos in owned.items():
        # A tie goes to the first address. Starting the list after the owner's address therefore
        # gives each owner a different standby.
        other_candidates = [address for address in shard_counts if address > owner]
        other_candidates += [address for address in shard_counts if address < owner]
        counts_if_owner_fails = dict(shard_counts)
        for info in infos:
            if other_candidates and info.shard not in moves:
                standbys[info.shard] = _assign_to_emptiest(other_candidates, counts_if_owner_fails)
    return standbys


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
        is_busy = sum(info.load for info in owned[address]) >= BUSY_LOAD
        return counts[address], is_busy

    moves = {}
    while givers := [address for address in movable if movable[address]]:
        giver = max(givers, key=burden)
        if counts[giver] - min(counts.values()) <= 1:
            break
        shard = movable[giver].pop()
        moves[shard] = _assign_to_emptiest(counts.keys(), counts)
        counts[giver] -= 1
    return moves
