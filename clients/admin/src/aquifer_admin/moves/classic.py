"""Chooses the replicas and preferred leaders of classic partitions.

A `Draft` is a partition's planned replicas, and `before` its replicas without the plan. A draft
`is_forced` if it must change, `is_balanced` if it may change to even out the load, and open in
either case. A giver is a broker that loses a replica or leadership, and a taker one that gains it.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Container, Iterable, Mapping, Sequence

from aquifer_admin.moves.draft import Draft
from aquifer_admin.moves.shares import Shares


def place_classic(
    drafts: Sequence[Draft],
    others: Sequence[Draft],
    *,
    racks: Mapping[int, str],
    usable: Collection[int],
) -> None:
    """Chooses the replicas and then the preferred leaders of the open drafts, in place.

    The caller has already removed drained brokers from the drafts.

    Args:
        others: The other partitions, whose replicas are final and count as load.
        racks: The rack of each broker, by id.
        usable: The brokers that may get replicas. There must be enough for every draft.
    """
    replicas = _Replicas(racks, usable)
    for draft in (*others, *drafts):
        for broker_id in draft.replicas:
            replicas.add(draft, broker_id)
    for draft in drafts:
        if draft.is_forced:
            replicas.resize(draft)
        if draft.is_balanced:
            replicas.spread_over_racks(draft)
    replicas.even_out()

    leaders = _Leaders(usable)
    for draft in drafts:
        if draft.is_open:
            _keep_order(draft)
    for draft in (*others, *drafts):
        leaders.add(draft, draft.replicas[0])
    leaders.even_out()


def _keep_order(draft: Draft) -> None:
    """Replicas that stay come first, in their old order, so that leaders change only for a reason."""
    kept = [broker_id for broker_id in draft.before if broker_id in draft.replicas]
    draft.replicas = kept + [broker_id for broker_id in draft.replicas if broker_id not in kept]


class _Replicas(Shares):
    """Counts the replicas on each broker, and moves them without narrowing their rack spread."""

    def __init__(self, racks: Mapping[int, str], usable: Collection[int]) -> None:
        super().__init__(usable)
        self._racks = racks
        self._usable = usable
        self._in_rack: defaultdict[str, list[int]] = defaultdict(list)
        for broker_id in usable:
            self._in_rack[racks[broker_id]].append(broker_id)

    def resize(self, draft: Draft) -> None:
        """Drops or adds replicas until the draft has its replication factor."""
        while len(draft.replicas) > draft.factor:
            dropped = self._least_needed(draft)
            draft.replicas.remove(dropped)
            self.remove(draft, dropped)
        while len(draft.replicas) < draft.factor:
            added = self._best_addition(draft)
            draft.replicas.append(added)
            self.add(draft, added)

    def spread_over_racks(self, draft: Draft) -> None:
        """Spreads a draft's replicas more evenly over racks, by moving one replica at a time."""
        while True:
            per_rack = self._per_rack(draft)
            if max(per_rack.values()) <= 1:
                return
            if all(broker_id in draft.replicas for broker_id in self._usable):
                return  # No broker is left to take a replica.
            giver, taker = self._least_needed(draft), self._best_addition(draft)
            # With a difference of 1, the move would only swap the two racks' counts.
            if per_rack[self._racks[giver]] - per_rack[self._racks[taker]] < 2:
                return
            self.move(draft, giver, taker)

    def allows(self, draft: Draft, giver: int, taker: int) -> bool:
        if taker in draft.replicas or not (draft.is_balanced or self.is_free(draft, giver, taker)):
            return False
        return self._keeps_spread(draft, self._racks[giver], self._racks[taker])

    def candidates(self, drafts: Iterable[Draft], giver: int) -> Container[int]:
        """Returns the brokers that could take a replica from `giver`, judged only by their racks.

        A rack qualifies if at least one of the drafts would keep its rack spread after the move.
        """
        source_rack, giver_drafts = self._racks[giver], list(drafts)
        takers: set[int] = set()
        for target_rack, brokers in self._in_rack.items():
            if any(self._keeps_spread(draft, source_rack, target_rack) for draft in giver_drafts):
                takers.update(brokers)
        return takers

    def is_free(self, draft: Draft, giver: int, taker: int) -> bool:
        return giver not in draft.before or taker in draft.info.isr

    def hand_over(self, draft: Draft, giver: int, taker: int) -> None:
        draft.replicas[draft.replicas.index(giver)] = taker

    def tolerated_gap(self, draft: Draft) -> int:
        """Tolerates a difference of the replication factor if the draft is being balanced.

        New topics can be that uneven, and evening them out would copy much of a healthy cluster.
        """
        return draft.factor if draft.is_balanced else 1

    def _keeps_spread(self, draft: Draft, source: str, target: str) -> bool:
        if source == target:
            return True
        racks = [self._racks[broker_id] for broker_id in draft.replicas]
        return racks.count(source) > racks.count(target)

    def _per_rack(self, draft: Draft) -> Counter[str]:
        return Counter(self._racks[broker_id] for broker_id in draft.replicas)

    def _least_needed(self, draft: Draft) -> int:
        """Returns the broker whose replica the draft should give up first.

        The criteria, in order: it is unusable or offline, its rack has the most replicas, it is out
        of sync, it is not the preferred leader, and it has the highest load.
        """
        info, per_rack = draft.info, self._per_rack(draft)
        return max(
            draft.replicas,
            key=lambda broker_id: (
                broker_id not in self._usable or broker_id in info.offline_replicas,
                per_rack[self._racks[broker_id]],
                broker_id not in info.isr,
                broker_id != draft.before[0],
                self.weight(draft.topic, broker_id),
            ),
        )

    def _best_addition(self, draft: Draft) -> int:
        """Returns the usable broker to add: in the draft's emptiest rack, then with the least load."""
        per_rack = self._per_rack(draft)

        def rank(broker_id: int) -> tuple[int, tuple[int, int], int]:
            return per_rack[self._racks[broker_id]], self.weight(draft.topic, broker_id), broker_id

        return min(set(self._usable).difference(draft.replicas), key=rank)


class _Leaders(Shares):
    """Counts each broker's preferred leaderships, and moves them by reordering replicas."""

    def allows(self, draft: Draft, giver: int, taker: int) -> bool:
        return taker in draft.replicas and (
            draft.is_balanced or draft.before[0] not in draft.replicas
        )

    def candidates(self, drafts: Iterable[Draft], giver: int) -> Container[int]:
        return {broker_id for draft in drafts for broker_id in draft.replicas}

    def is_free(self, draft: Draft, giver: int, taker: int) -> bool:
        return tuple(draft.replicas) != draft.before

    def hand_over(self, draft: Draft, giver: int, taker: int) -> None:
        _keep_order(draft)
        draft.replicas.remove(taker)
        draft.replicas.insert(0, taker)
