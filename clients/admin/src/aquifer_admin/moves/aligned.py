"""Chooses the replicas of leader-based diskless partitions.

The partitions are aligned: all partitions of one leader have the same followers. A leader with
those followers is a team. A move copies only placeholders and no records, so alignment matters more
than the number of moves.

A `Draft` is a partition's planned replicas, and it is open if the plan may change it. The ring is
the usable brokers in an order that alternates between racks.
"""

from collections import Counter, defaultdict
from collections.abc import Sequence

from aquifer_core.cluster_metadata.ring import fixed_replicas, rack_alternated
from aquifer_core.cluster_metadata.topology import BrokerInfo

from aquifer_admin.moves.draft import Draft
from aquifer_admin.moves.shares import Shares


def place_aligned(drafts: Sequence[Draft], usable: Sequence[BrokerInfo]) -> None:
    """Assigns a leader and its team to each open draft, in place, and closes the draft.

    A closed draft is one that later planning may not change. There must be enough `usable` brokers
    for every draft. A draft that already has the right leader and team keeps its order of replicas.
    """
    ring = rack_alternated(usable)
    _choose_leaders(drafts, {broker.broker_id for broker in ring})
    # A leader has one team for each replication factor, so the key is (leader, factor).
    by_leader: defaultdict[tuple[int, int], list[Draft]] = defaultdict(list)
    for draft in drafts:
        by_leader[draft.replicas[0], draft.factor].append(draft)
    for (leader, factor), leader_drafts in by_leader.items():
        open_drafts = [draft for draft in leader_drafts if draft.is_open]
        if not open_drafts:
            continue
        closed_drafts = [draft for draft in leader_drafts if not draft.is_open]
        team = _team(ring, leader, factor, closed_drafts)
        followers = sorted(team - {leader})
        for index, draft in enumerate(open_drafts):
            # The order varies, so that the followers share the partitions of a failed leader.
            shift = index % max(1, len(followers))
            is_aligned = draft.before[0] == leader and set(draft.before) == team
            rotated = (leader, *followers[shift:], *followers[:shift])
            draft.replicas = list(draft.before if is_aligned else rotated)
            draft.is_forced = draft.is_balanced = False  # This closes the draft.


def _choose_leaders(drafts: Sequence[Draft], usable: set[int]) -> None:
    """Chooses a leader for each open draft, and makes it the draft's only replica.

    A draft keeps its preferred leader if that is usable, and otherwise gets the least loaded
    broker. The leaderships are then evened out.
    """
    leaders = _Leaders(usable)
    without_usable_leader = []
    for draft in drafts:
        if draft.is_open and draft.before[0] not in usable:
            without_usable_leader.append(draft)
            continue
        if draft.is_open:
            draft.replicas = [draft.before[0]]
        leaders.add(draft, draft.replicas[0])
    for draft in without_usable_leader:
        draft.replicas = [
            min(usable, key=lambda broker_id: (leaders.weight(draft.topic, broker_id), broker_id))
        ]
        leaders.add(draft, draft.replicas[0])
    leaders.even_out()


def _team(
    ring: Sequence[BrokerInfo], leader: int, factor: int, staying: Sequence[Draft]
) -> frozenset[int]:
    """Returns the brokers, `leader` included, that will hold the leader's partitions.

    It prefers the most common replica set among `staying`, the leader's partitions that do not
    change, if those brokers are usable and spread over racks like a new topic's. Otherwise it
    returns the replicas that a new topic would get.
    """
    racks = {broker.broker_id: broker.rack for broker in ring}
    leader_position = list(racks).index(leader)
    of_new_topics = frozenset(fixed_replicas(ring, leader_position, round_=0, factor=factor))

    def spread(team: frozenset[int]) -> list[int]:
        """Returns the team's numbers of brokers per rack: [1, 2] for three brokers in two racks."""
        return sorted(Counter(racks[broker_id] for broker_id in team).values())

    for team, _ in Counter(frozenset(draft.replicas) for draft in staying).most_common():
        if team <= racks.keys() and spread(team) == spread(of_new_topics):
            return team
    return of_new_topics


class _Leaders(Shares):
    """Balances leaders. Any broker can lead, since the followers are chosen afterwards."""

    def allows(self, draft: Draft, giver: int, taker: int) -> bool:
        return draft.is_balanced or self.is_free(draft, giver, taker)

    def is_free(self, draft: Draft, giver: int, taker: int) -> bool:
        return giver != draft.before[0]

    def hand_over(self, draft: Draft, giver: int, taker: int) -> None:
        draft.replicas = [taker]
