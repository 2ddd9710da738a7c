"""Evens out a role, such as replica or preferred leader, among brokers.

A `Draft` is a partition's planned replicas, and it is open if the plan may change it. A broker's
share is the number of partitions in which it has the role. In a hand-over, a giver passes its role
in one partition to a taker. A hand-over is free if it adds no work to the plan.
"""

import heapq
import itertools
from abc import ABC, abstractmethod
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Container, Iterable
from functools import cache

from aquifer_admin.moves.draft import Draft

type _Step = tuple[Draft, int, int]
"""A partition, the broker that gives it, and the one that takes it."""
type _Pick = Callable[[int, int], Draft | None]
"""Chooses the partition for a giver and a taker."""


class Shares(ABC):
    """Counts each broker's share, and evens the shares out. Subclasses define the hand-over.

    `_total` has the shares over all topics, and `_in_topic` those within each topic. `_open` has,
    by broker and topic, the open drafts in which the broker has the role, as an ordered set.
    `_tolerated` has each topic's tolerated difference between shares, and `_changed` the topics
    that must be evened out again.
    """

    def __init__(self, brokers: Collection[int]) -> None:
        """`brokers` are the brokers between which roles may be handed over."""
        self._brokers = frozenset(brokers)
        self._total: Counter[int] = Counter()
        self._in_topic: defaultdict[str, Counter[int]] = defaultdict(Counter)
        self._open: defaultdict[int, dict[str, dict[Draft, None]]] = defaultdict(dict)
        self._tolerated: dict[str, int] = {}
        self._changed: set[str] = set()

    @abstractmethod
    def allows(self, draft: Draft, giver: int, taker: int) -> bool:
        """Whether the role may be handed over."""

    @abstractmethod
    def is_free(self, draft: Draft, giver: int, taker: int) -> bool:
        """Whether the hand-over adds no work to the plan."""

    @abstractmethod
    def hand_over(self, draft: Draft, giver: int, taker: int) -> None:
        """Changes the draft."""

    def candidates(self, drafts: Iterable[Draft], giver: int) -> Container[int]:
        """Returns a superset of the takers that `allows` accepts for one of the drafts. A smaller set saves time."""
        return self._brokers

    def tolerated_gap(self, draft: Draft) -> int:
        """The difference between two shares of a topic that is no reason for a change."""
        return 1

    def add(self, draft: Draft, broker_id: int) -> None:
        """Adds a draft to a broker's share. An open draft can then be chosen for a hand-over."""
        self._total[broker_id] += 1
        self._in_topic[draft.topic][broker_id] += 1
        if draft.is_open:
            self._open[broker_id].setdefault(draft.topic, {})[draft] = None
            # A topic tolerates the smallest difference that any of its open drafts tolerates.
            gap = self.tolerated_gap(draft)
            self._tolerated[draft.topic] = min(gap, self._tolerated.get(draft.topic, gap))
            self._changed.add(draft.topic)

    def remove(self, draft: Draft, broker_id: int) -> None:
        """Undoes `add`, for an open draft."""
        self._total[broker_id] -= 1
        self._in_topic[draft.topic][broker_id] -= 1
        del self._open[broker_id][draft.topic][draft]

    def weight(self, topic: str, broker_id: int) -> tuple[int, int]:
        """Orders brokers by their share of a topic, then of everything."""
        return self._in_topic[topic][broker_id], self._total[broker_id]

    def move(self, draft: Draft, giver: int, taker: int) -> None:
        """Hands a role over, and counts that."""
        self.hand_over(draft, giver, taker)
        self.remove(draft, giver)
        self.add(draft, taker)

    def even_out(self) -> None:
        """Evens out the brokers' shares within each topic, and then their total shares.

        Evening out the totals makes no topic less even. A hand-over marks its topic as changed, so
        both steps repeat until nothing moves. That point is reached, because each hand-over lowers
        the sum of the squared shares, either in a topic or in total.
        """
        while self._changed:
            topics, self._changed = sorted(self._changed), set()
            for topic in topics:
                counts, tolerated = self._in_topic[topic], self._tolerated[topic]
                # Two shares cannot differ by more than the largest share.
                if max(counts.values()) > tolerated:
                    self._level(counts, tolerated, self._pick_in(topic))
            self._level(self._total, 1, self._pick_anywhere())

    def _level(self, load: Counter[int], tolerated: int, pick: _Pick) -> None:
        """Hands roles over until the brokers' `load` differs by at most `tolerated`, where possible.

        Each pass moves one role from the most loaded broker to a broker whose load is lower by more
        than `tolerated`. That may take a chain of hand-overs: A gives one partition to B, and B
        gives another to C. If no chain exists, the brokers that the search reached are stuck, and
        later passes leave them out. `pick` chooses the draft for each hand-over.
        """
        unsettled = list(self._brokers)
        while unsettled:
            unsettled.sort(key=lambda broker: (load[broker], self._total[broker], broker))
            highest = load[unsettled[-1]]
            takers = {broker for broker in unsettled if highest - load[broker] > tolerated}
            if not takers:
                return
            chain, reached = _chain(unsettled, takers, pick)
            for step in chain:
                self.move(*step)
            if not chain:
                unsettled = [broker_id for broker_id in unsettled if broker_id not in reached]

    def _pick_in(self, topic: str) -> _Pick:
        """Returns a function that picks a draft of `topic` for a giver to hand to a taker, or None.

        The function prefers free hand-overs. Once it has rejected a draft for a giver and a taker,
        it does not try that draft for the same pair again.
        """
        # (giver, taker) -> the drafts that have not been rejected for that pair.
        untried: dict[tuple[int, int], list[Draft]] = {}

        @cache
        def takers(giver: int) -> Container[int]:
            return self.candidates(self._open[giver][topic], giver)

        def pick(giver: int, taker: int) -> Draft | None:
            giver_drafts = self._open[giver].get(topic)
            if not giver_drafts or taker not in takers(giver):
                return None
            if (giver, taker) not in untried:
                # Free hand-overs sort last, and the list is tried from its end.
                untried[giver, taker] = sorted(
                    giver_drafts, key=lambda d: self.is_free(d, giver, taker)
                )
            drafts = untried[giver, taker]
            while drafts:
                draft = drafts[-1]
                # The giver may have handed the draft over since the list was made.
                if draft in giver_drafts and self.allows(draft, giver, taker):
                    return draft
                drafts.pop()
            return None

        return pick

    def _pick_anywhere(self) -> _Pick:
        """Returns a function that picks a draft of any topic for a giver to hand to a taker, or None.

        The function considers only topics in which the giver's share exceeds the taker's. It
        prefers free hand-overs, and then the topic with the largest excess.
        """
        pick_in = cache(self._pick_in)

        def rank(topic: str, giver: int, taker: int) -> tuple[bool, int, str] | None:
            """Returns a topic's sort key (lower is better), or None if it has no draft to give."""
            counts = self._in_topic[topic]
            excess = counts[giver] - counts[taker]
            draft = pick_in(topic)(giver, taker) if excess > 0 else None
            if draft is None:
                return None
            adds_work = not self.is_free(draft, giver, taker)
            return adds_work, -excess, topic

        @cache
        def takers(giver: int) -> Container[int]:
            return self.candidates(itertools.chain(*self._open[giver].values()), giver)

        @cache
        def ranking(giver: int, taker: int) -> list[tuple[bool, int, str]]:
            """Returns the topics' ranks as a heap. The heap is cached, and `pick` updates it."""
            topics = self._open[giver] if taker in takers(giver) else ()
            return sorted(filter(None, (rank(topic, giver, taker) for topic in topics)))

        def pick(giver: int, taker: int) -> Draft | None:
            # Hand-overs make the cached ranks stale. So the best topic is ranked again, and is used
            # only if its rank is unchanged. Otherwise it goes back into the heap with its new rank.
            heap = ranking(giver, taker)
            while heap:
                _, _, topic = heap[0]
                current = rank(topic, giver, taker)
                if current == heap[0]:
                    return pick_in(topic)(giver, taker)
                heapq.heappop(heap)
                if current is not None:
                    heapq.heappush(heap, current)
            return None

        return pick


def _chain(
    brokers: list[int], takers: Collection[int], pick: _Pick
) -> tuple[list[_Step], Collection[int]]:
    """Searches breadth-first for hand-overs from the most loaded broker to one of `takers`.

    `brokers` is in ascending order of load. Returns the shortest such chain, and the brokers that
    the search has reached. A chain uses no draft twice. The chain is empty if no reached broker can
    pass a role to one of `takers`.
    """
    most_loaded = brokers[-1]
    chains: dict[int, list[_Step]] = {most_loaded: []}  # Each reached broker -> the chain to it.
    queue = [most_loaded]
    for giver in queue:
        for taker in brokers:
            if taker in chains:
                continue
            draft = pick(giver, taker)
            if draft is None or any(draft is used for used, _, _ in chains[giver]):
                continue
            chains[taker] = [*chains[giver], (draft, giver, taker)]
            if taker in takers:
                return chains[taker], chains
            queue.append(taker)
    return [], chains
