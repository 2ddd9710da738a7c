"""Chooses the replicas and preferred leaders of classic partitions."""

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
    """Completes and balances, in place, the drafts that may change. The caller has removed drained brokers from them.

    Args:
        others: the other partitions, whose replicas are final and count as load.
        racks: by broker id.
        usable: the brokers that may get replicas; enough for every draft.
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
    def __init__(self, racks: Mapping[int, str], usable: Collection[int]) -> None:
        super().__init__(usable)
        self._racks = racks
        self._usable = usable
        self._in_rack: defaultdict[str, list[int]] = defaultdict(list)
        for broker_id in usable:
            self._in_rack[racks[broker_id]].append(broker_id)

    def resize(self, draft: Draft) -> None:
        while len(draft.replicas) > draft.factor:
            dropped = self._least_needed(draft)
            draft.replicas.remove(dropped)
            self.remove(draft, dropped)
        while len(draft.replicas) < draft.factor:
            added = self._best_addition(draft)
            draft.replicas.append(added)
            self.add(draft, added)

    def spread_over_racks(self, draft: Draft) -> None:
        while max((per_rack := self._per_rack(draft)).values()) > 1:
            if all(broker_id in draft.replicas for broker_id in self._usable):
                return
            giver, taker = self._least_needed(draft), self._best_addition(draft)
            if per_rack[self._racks[giver]] - per_rack[self._racks[taker]] < 2:
                return
            self.move(draft, giver, taker)

    def allows(self, draft: Draft, giver: int, taker: int) -> bool:
        if taker in draft.replicas or not (draft.is_balanced or self.is_free(draft, giver, taker)):
            return False
        return self._keeps_spread(draft, self._racks[giver], self._racks[taker])

    def candidates(self, drafts: Iterable[Draft], giver: int) -> Container[int]:
        source, held = self._racks[giver], list(drafts)
        return {
            broker_id
            for target, brokers in self._in_rack.items()
            if any(self._keeps_spread(draft, source, target) for draft in held)
            for broker_id in brokers
        }

    def is_free(self, draft: Draft, giver: int, taker: int) -> bool:
        return giver not in draft.before or taker in draft.info.isr

    def hand_over(self, draft: Draft, giver: int, taker: int) -> None:
        draft.replicas[draft.replicas.index(giver)] = taker

    def tolerated_gap(self, draft: Draft) -> int:
        """New topics can be this uneven, and evening them out would copy much of a healthy cluster."""
        return draft.factor if draft.is_balanced else 1

    def _keeps_spread(self, draft: Draft, source: str, target: str) -> bool:
        if source == target:
            return True
        racks = [self._racks[broker_id] for broker_id in draft.replicas]
        return racks.count(source) > racks.count(target)

    def _per_rack(self, draft: Draft) -> Counter[str]:
        return Counter(self._racks[broker_id] for broker_id in draft.replicas)

    def _least_needed(self, draft: Draft) -> int:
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
        per_rack = self._per_rack(draft)

        def rank(broker_id: int) -> tuple[int, tuple[int, int], int]:
            return per_rack[self._racks[broker_id]], self.weight(draft.topic, broker_id), broker_id

        return min(set(self._usable).difference(draft.replicas), key=rank)


class _Leaders(Shares):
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
