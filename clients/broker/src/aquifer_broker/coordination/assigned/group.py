"""The state machine of a consumer or share group, without I/O. Times are monotonic milliseconds."""

import hashlib
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from itertools import chain
from typing import Final

from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.ids import KafkaUuid
from kio.schema.errors import ErrorCode

from aquifer_broker.coordination.assigned.assignors import ASSIGNORS, PartitionKey
from aquifer_broker.coordination.assigned.footprint import (
    MATCH_BYTES,
    MEMORY_PER_BYTE,
    PARTITION_BYTES,
    Footprint,
)
from aquifer_broker.coordination.assigned.values import (
    JOIN_EPOCH,
    STATIC_LEAVE_EPOCH,
    GroupError,
    GroupType,
    Heartbeat,
    Member,
    MembershipSettings,
)

_UPDATABLE: Final = (
    "client_id",
    "client_host",
    "rack_id",
    "rebalance_timeout_ms",
    "classic_session_timeout_ms",
    "topics",
    "regex",
    "assignor",
)


# A larger group computes its target at most once per interval, as Kafka does (KIP-1263).
_BATCHING_FROM_MEMBERS: Final = 50
_ASSIGNMENT_INTERVAL_MS: Final = 1_000
# How late a lowered session timeout may be noticed.
_MAX_QUIET_MS: Final = 10_000

Reserve = Callable[[int], None]
"""Raises `GroupError` if a group's memory may not grow by so many bytes."""


class HeartbeatGroup:
    """A consumer or share group, whose members converge on a target assignment, each at its own pace.

    The *target* is the assignment that the broker computes for the whole group (KIP-848). When the
    members, their subscriptions or the subscribed topics change, the broker computes a new target
    and raises the group epoch. Each member *reconciles* in its own heartbeats. It first revokes the
    partitions outside its target, and stays in its old epoch until it reports that it no longer
    owns them. It then takes the group epoch, and gets each partition of its target once no other
    member holds that partition. A member is removed if its session expires, or if a revocation
    outlasts its rebalance timeout.

    The group's state follows from its members. It is Empty without members, Assigning while the
    target is outdated, Reconciling while a member lacks the group epoch or its target, and
    otherwise Stable. A share group with members is always Stable. No step waits for the whole
    group, so a slow member delays only the partitions that it holds. The cost is that a partition
    which moves has no consumer from its revocation until the new owner's next heartbeat.

    In a consumer group a partition is assigned only after its previous owner has released it. Share
    groups skip that step. Methods raise `GroupError` before they change anything.

    Attributes:
        inputs: Digest of the subscriptions and topics from which the target was computed.
        revision: Counts changes of the durable state.
        encoded: The stored form of members, for `encode_group`.
        unencoded: Ids of the members that joined, changed or left since `encode_group` last ran.
        active_ms: When the group was loaded or last had a member.
        empty_since_ms: The wall-clock time at which it was first stored without members.
    """

    def __init__(self, kind: GroupType, now_ms: int) -> None:
        self.kind: Final = kind
        self.epoch = 0
        self.assignor = ""
        self.inputs = ""
        self.members: dict[str, Member] = {}
        self.revision = 0
        self.active_ms = now_ms
        self.empty_since_ms: int | None = None
        self.encoded: dict[str, str] = {}
        self.unencoded: dict[str, None] = {}
        # The size of the members' subscriptions, which is limited.
        self._footprint = Footprint()
        self._by_instance_id: dict[str, Member] = {}
        # How many members have each partition assigned, or are still revoking it.
        self._holder_counts: Counter[PartitionKey] = Counter()
        # Regex -> the names of the topics that it matches. An unresolved regex is missing.
        self._regex_matches: Mapping[str, frozenset[str]] = {}
        # The names of the subscribed topics and their estimated memory, as of the last assignment.
        self._subscribed: set[str] = set()
        self._subscribed_bytes = 0
        self._is_target_outdated = False
        self._assigned_ms: int | None = None  # When an outdated target was last updated.
        # No session can expire before this time.
        self._quiet_until_ms = 0
        # The cluster's topics by name, and their version, as last passed to `observe`.
        self._topics: Mapping[str, TopicInfo] = {}
        self._topics_version: int | None = None
        # Member id -> when its session was last renewed.
        self._seen_ms: dict[str, int] = {}
        # Member id -> when it was told to revoke or rejoin, which starts its rebalance timeout.
        self._rebalancing_since_ms: dict[str, int] = {}

    @property
    def state(self) -> str:
        """Kafka's name of the group's state."""
        if not self.members:
            return "Empty"
        if self._is_target_outdated and self.kind is GroupType.CONSUMER:
            return "Assigning"
        is_stable = self.kind is GroupType.SHARE or all(
            member.epoch == self.epoch and member.assigned == member.target
            for member in self.members.values()
        )
        return "Stable" if is_stable else "Reconciling"

    @property
    def memory_bytes(self) -> int:
        """An estimate of what members, subscriptions and assignments take."""
        return MEMORY_PER_BYTE * self._footprint.size_bytes + self._subscribed_bytes

    def regexes(self) -> set[str]:
        """The regexes that members subscribe to."""
        return self._footprint.regexes()

    def add(self, member: Member) -> None:
        """Adds a member with the partitions that it has, without checking the group's limits."""
        self.members[member.member_id] = member
        self.empty_since_ms = None
        if member.instance_id is not None:
            self._by_instance_id[member.instance_id] = member
        self._holder_counts.update(chain(member.assigned, member.revoking))
        self._footprint.add(member)
        self._quiet_until_ms = 0
        self.unencoded[member.member_id] = None

    def observe(
        self,
        topics: Mapping[str, TopicInfo],
        version: int,
        settings: MembershipSettings,
        now_ms: int = 0,
    ) -> None:
        """Takes note of the cluster's topics, and computes a new target if one is due.

        `version` changes when a topic is created, deleted or extended, which outdates the target.
        """
        if version != self._topics_version:
            self._topics, self._topics_version, self._is_target_outdated = topics, version, True
        self._assign(settings, now_ms)

    def observe_matches(self, matches: Mapping[str, frozenset[str]]) -> None:
        """Records the topics that each regex matches. The target stays as it is while a member's regex is missing."""
        if matches != self._regex_matches:
            self._regex_matches, self._is_target_outdated = matches, True

    def heartbeat(
        self,
        request: Heartbeat,
        settings: MembershipSettings,
        now_ms: int,
        reserve: Reserve = lambda _: None,
    ) -> tuple[int, set[PartitionKey] | None]:
        """Handles a member's heartbeat, which may join or leave, and reconciles the member with its target.

        `reserve` is called with the memory that the change needs, and raises if there is no room.

        Returns:
            The member's epoch, and its assignment, or None if the member already has that.
        """
        if request.epoch < JOIN_EPOCH:  # A negative epoch means that the member leaves.
            self._leave(request, settings, now_ms)
            return request.epoch, None
        is_join = request.epoch == JOIN_EPOCH
        before = (
            self._joining_member(request, settings) if is_join else self._member_in_epoch(request)
        )
        member = self._updated(before, request)
        if is_join or member != before:
            growth_bytes = self._footprint.check(member, before.member_id)
            newly_subscribed_bytes = self._topics_bytes(self._topics_of(member) - self._subscribed)
            reserve(MEMORY_PER_BYTE * growth_bytes + newly_subscribed_bytes)
            self._replace(before, member)
        else:
            # `before` is the object in `self.members`, and `member` is an equal copy. The steps
            # below must change the object in `self.members`, so the two swap roles.
            member, before = before, member
        self._assign(settings, now_ms)
        # If the new target is delayed, the member must still lose the topics that it dropped.
        if self._is_target_outdated and _subscription(member) != _subscription(before):
            self._narrow_target(member)
        self._reconcile(member, request.owned, now_ms)
        if is_join:
            member.min_commit_epoch = member.epoch
        if is_join or member != before:
            self._note_change(member)
        # The assignment is left out if this coordinator has heard from the member before, the
        # member's epoch and partitions are unchanged, and the request has no subscription. A client
        # that lost a response repeats its subscription or old epoch, and so gets the assignment.
        knows_assignment = (
            member.member_id in self._seen_ms
            and (request.epoch, before.assigned) == (member.epoch, member.assigned)
            and (request.topics, request.regex) == (None, None)
        )
        self.touch(member, now_ms)
        return member.epoch, None if knows_assignment else member.assigned

    def member(self, member_id: str, instance_id: str | None = None) -> Member:
        """The member that a request names."""
        member = self.static_member(instance_id) if instance_id else self.members.get(member_id)
        if member is None:
            raise GroupError(ErrorCode.unknown_member_id, "unknown member; rejoin the group")
        if member.member_id != member_id:
            raise GroupError(ErrorCode.fenced_instance_id, "another member has this instance id")
        return member

    def static_member(self, instance_id: str | None) -> Member | None:
        """The member with a `group.instance.id`."""
        return None if instance_id is None else self._by_instance_id.get(instance_id)

    def check_offsets(self, member_id: str, epoch: int) -> ErrorCode:
        """Returns NONE if a member may commit or fetch offsets in `epoch`, or else the error.

        A commit can race with a heartbeat, so an older epoch is valid if no partition was revoked
        since. A client outside the group, which sends a negative epoch, is allowed while the group
        is empty.
        """
        if self.kind is GroupType.SHARE:
            return ErrorCode.group_id_not_found
        if epoch < 0 and not self.members:
            return ErrorCode.none
        member = self.members.get(member_id)
        if member is None:
            return ErrorCode.unknown_member_id
        if epoch == member.epoch or member.min_commit_epoch <= epoch < member.epoch:
            return ErrorCode.none
        if member.classic_session_timeout_ms:
            return ErrorCode.illegal_generation
        return ErrorCode.stale_member_epoch

    def touch(self, member: Member, now_ms: int) -> None:
        """Renews a member's session."""
        self._seen_ms[member.member_id] = now_ms

    def must_rejoin(self, member: Member, now_ms: int) -> bool:
        """Whether a classic member has a step to take; if so, its rebalance timeout starts."""
        if member.epoch == self.epoch and not self._available(member):
            return False
        self._rebalancing_since_ms.setdefault(member.member_id, now_ms)
        return True

    def is_quiet(self, now_ms: int) -> bool:
        """Whether no member can have timed out since `expire` last ran, and no assignment is delayed."""
        is_busy = self._is_target_outdated or self._rebalancing_since_ms
        return not is_busy and now_ms < self._quiet_until_ms

    def expire(self, settings: MembershipSettings, now_ms: int) -> list[Member]:
        """Removes and returns the members whose session or rebalance timeout has passed.

        It also notes the earliest session deadline for `is_quiet`.
        """
        expired = []
        self._quiet_until_ms = now_ms + _MAX_QUIET_MS
        for member_id, member in self.members.items():
            timeout_ms = member.classic_session_timeout_ms or settings.session_timeout_ms
            # A member without a heartbeat yet has a session that began when the group was loaded.
            deadline_ms = self._seen_ms.get(member_id, self.active_ms) + timeout_ms
            rebalancing_ms = now_ms - self._rebalancing_since_ms.get(member_id, now_ms)
            if now_ms > deadline_ms or rebalancing_ms > member.rebalance_timeout_ms:
                expired.append(member)
            self._quiet_until_ms = min(self._quiet_until_ms, deadline_ms)
        if expired:
            self.remove(expired, settings, now_ms)
        return expired

    def remove(self, members: list[Member], settings: MembershipSettings, now_ms: int) -> None:
        """Removes members and reassigns their partitions."""
        for member in members:
            self._forget(member)
        if not self.members:
            self.active_ms = now_ms
        self._is_target_outdated = True
        self._assign(settings, now_ms)

    def subscribed_topics(self) -> set[str]:
        """The topics that any member subscribes to, as far as regexes are resolved."""
        distinct = {_subscription(member): member for member in self.members.values()}
        return {name for member in distinct.values() for name in self._topics_of(member)}

    def _topics_of(self, member: Member) -> set[str]:
        matches = self._regex_matches.get(member.regex, frozenset())
        return {*member.topics, *matches.difference(member.hidden_topics)}

    def _joining_member(self, request: Heartbeat, settings: MembershipSettings) -> Member:
        """Returns the existing member that a join continues, or a new one that is not in the group yet.

        The member is looked up by the request's member id, and then by its instance id. A static
        member that is found by instance id is taken over, and must have left first. That rule is
        waived if the static member or the request uses the classic protocol.
        """
        known = self.members.get(request.member_id)
        if known is not None and known.instance_id != request.instance_id:
            raise GroupError(ErrorCode.invalid_request, "a member cannot change its instance id")
        member = known or self.static_member(request.instance_id)
        if member is None:
            if len(self.members) >= settings.max_size:
                raise GroupError(
                    ErrorCode.group_max_size_reached,
                    f"the group has reached its limit of {settings.max_size} members",
                )
            member = Member(member_id=request.member_id, instance_id=request.instance_id)
        elif known is None:  # A new member id takes over a static member's instance id.
            # The classic protocol has no way to release an instance id.
            is_classic = member.classic_session_timeout_ms or request.classic_session_timeout_ms
            if member.epoch != STATIC_LEAVE_EPOCH and not is_classic:
                raise GroupError(
                    ErrorCode.unreleased_instance_id,
                    "another member has this instance id; close it first",
                )
        return member

    def _updated(self, before: Member, request: Heartbeat) -> Member:
        """Returns a copy of the member `before` with the request's fields applied.

        A field that is None in the request is unchanged, except that a join resets the
        subscription. The copy's `hidden_topics` are the matches of its regex that its principal may
        not describe.
        """
        member = replace(before, member_id=request.member_id)
        if request.epoch == JOIN_EPOCH:
            member.topics, member.regex, member.assignor = [], "", None
        for name in _UPDATABLE:
            if (value := getattr(request, name)) is not None:
                setattr(member, name, value)
        if not member.regex or request.allows_topic is None:
            member.hidden_topics = []
        elif (matches := self._regex_matches.get(member.regex)) is not None:
            member.hidden_topics = sorted(
                name for name in matches if not request.allows_topic(name)
            )
        return member

    def _replace(self, before: Member, member: Member) -> None:
        if before.member_id == member.member_id and member.member_id in self.members:
            self._release(before)
        elif before.member_id in self.members:
            self._forget(before)
        self.add(member)
        self._is_target_outdated = True

    def _topics_bytes(self, names: Collection[str]) -> int:
        topics = filter(None, map(self._topics.get, names))
        return sum(MATCH_BYTES + PARTITION_BYTES * len(topic.partitions) for topic in topics)

    def _narrow_target(self, member: Member) -> None:
        """Limits a member's target to the topics that it still subscribes to and may describe.

        This bridges the time until the group's outdated target is computed again. Nothing changes
        while the member's regex is unresolved, since the member's topics are then unknown.
        """
        if member.target and (not member.regex or member.regex in self._regex_matches):
            topics = filter(None, map(self._topics.get, self._topics_of(member)))
            wanted_ids = {topic.topic_id for topic in topics}
            # A partition is a pair of topic id and number.
            member.target = {partition for partition in member.target if partition[0] in wanted_ids}
            # Clearing the digest makes the assignor run next time, even if the subscription has
            # changed back by then.
            self.inputs = ""

    def _member_in_epoch(self, request: Heartbeat) -> Member:
        """Returns the request's member, or raises FENCED_MEMBER_EPOCH if the request has the wrong epoch.

        The previous epoch is accepted from a member that may have missed the last response. In a
        consumer group, that member must own only partitions that are still assigned to it.
        """
        member = self.member(request.member_id, request.instance_id)
        has_previous_epoch = request.epoch == member.previous_epoch < member.epoch
        missed_response = has_previous_epoch and (
            self.kind is GroupType.SHARE
            or (request.owned is not None and request.owned <= member.assigned)
        )
        if request.epoch != member.epoch and not missed_response:
            raise GroupError(
                ErrorCode.fenced_member_epoch,
                f"the member epoch is {member.epoch}; abandon all partitions and rejoin",
            )
        return member

    def _leave(self, request: Heartbeat, settings: MembershipSettings, now_ms: int) -> None:
        """Removes the member, unless it is a static one that leaves for a time and so keeps its assignment."""
        member = self.member(request.member_id, request.instance_id)
        if request.epoch == STATIC_LEAVE_EPOCH:
            member.epoch = STATIC_LEAVE_EPOCH
            self._end_revocation(member)
            self._note_change(member)
        else:
            self.remove([member], settings, now_ms)

    def _forget(self, member: Member) -> None:
        """Removes a member and releases its partitions, without computing a new target."""
        del self.members[member.member_id]
        if member.instance_id is not None:
            self._by_instance_id.pop(member.instance_id, None)
        self._release(member)
        self._footprint.remove(member.member_id)
        self._seen_ms.pop(member.member_id, None)
        self._rebalancing_since_ms.pop(member.member_id, None)
        self._note_change(member)

    def _note_change(self, member: Member) -> None:
        self.unencoded[member.member_id] = None
        self.revision += 1

    def _release(self, member: Member) -> None:
        self._unhold(member.assigned)
        self._unhold(member.revoking)

    def _unhold(self, partitions: Collection[PartitionKey]) -> None:
        for partition in partitions:
            if (holders := self._holder_counts.pop(partition)) > 1:
                self._holder_counts[partition] = holders - 1

    def _is_assignment_due(self, now_ms: int) -> bool:
        if not self._is_target_outdated or not self.regexes() <= self._regex_matches.keys():
            return False
        if self._assigned_ms is None or len(self.members) < _BATCHING_FROM_MEMBERS:
            return True
        return now_ms - self._assigned_ms >= _ASSIGNMENT_INTERVAL_MS

    def _assign(self, settings: MembershipSettings, now_ms: int) -> None:
        """Computes a new target and raises the group epoch, if the target is outdated.

        The computation is put off while a regex is unresolved, and in a large group until
        `_ASSIGNMENT_INTERVAL_MS` after the last one. Target and epoch stay as they are if the
        assignor's inputs turn out to be unchanged.

        The configured assignor that most members ask for is used. In a tie, the first one wins.
        """
        if not self._is_assignment_due(now_ms):
            return
        self._is_target_outdated = False
        votes = Counter(member.assignor for member in self.members.values())
        assignor = max(settings.assignors, key=votes.__getitem__)
        subscriptions, digest = self._assignor_inputs(assignor)
        self._assigned_ms = now_ms
        if digest == self.inputs:
            return
        previous = {member_id: member.target for member_id, member in self.members.items()}
        for member_id, target in ASSIGNORS[assignor](subscriptions, previous).items():
            if target != previous[member_id]:
                self.members[member_id].target = target
                self.unencoded[member_id] = None
        self.inputs, self.assignor = digest, assignor
        self.epoch += 1
        self.revision += 1

    def _assignor_inputs(self, assignor: str) -> tuple[dict[str, dict[KafkaUuid, int]], str]:
        """Returns the assignor's inputs (member id -> topic id -> partition count) and a digest.

        As a side effect, it updates the group's subscribed topics and their estimated memory.
        """
        # Subscription -> its partition counts and their digest. Each is resolved only once.
        resolved: dict[object, tuple[dict[KafkaUuid, int], bytes]] = {}
        subscriptions, digest = {}, hashlib.sha256(assignor.encode())
        self._subscribed = set()
        for member in sorted(self.members.values(), key=_stable_id):
            subscription = _subscription(member)
            if subscription not in resolved:
                names = sorted(name for name in self._topics_of(member) if name in self._topics)
                self._subscribed.update(names)
                topics = [self._topics[name] for name in names]
                partition_counts = {topic.topic_id: len(topic.partitions) for topic in topics}
                text = repr([(topic_id.raw, count) for topic_id, count in partition_counts.items()])
                resolved[subscription] = (partition_counts, hashlib.sha256(text.encode()).digest())
            partition_counts, counts_digest = resolved[subscription]
            subscriptions[member.member_id] = partition_counts
            digest.update(_stable_id(member).encode() + counts_digest)
        match_count = sum(map(len, self._regex_matches.values()))
        self._subscribed_bytes = self._topics_bytes(self._subscribed) + MATCH_BYTES * match_count
        return subscriptions, digest.hexdigest()

    def _reconcile(self, member: Member, owned: set[PartitionKey] | None, now_ms: int) -> None:
        """Moves a member as far toward its target as it can go now.

        `owned` has the partitions that the member says it owns, or is None if it did not say. The
        member stays in its epoch until `owned` shows that it has given up the revoked partitions. A
        share group's member gets its target at once.
        """
        if self.kind is GroupType.SHARE and member.assigned != member.target:
            self._unhold(member.assigned)
            member.assigned = member.target
            self._holder_counts.update(member.assigned)
        # First finish a pending revocation, then revoke the assigned partitions outside the target.
        while revoking := member.revoking or (member.assigned - member.target):
            member.assigned, member.revoking = member.assigned - revoking, revoking
            may_still_own_revoked = owned is None or not owned.isdisjoint(revoking)
            if may_still_own_revoked:
                self._rebalancing_since_ms.setdefault(member.member_id, now_ms)
                return
            # The member has given up partitions, so its commits from older epochs must be refused.
            member.min_commit_epoch = self.epoch
            self._end_revocation(member)
        self._rebalancing_since_ms.pop(member.member_id, None)
        if available := self._available(member):
            member.assigned = member.assigned | available
            self._holder_counts.update(available)
        if member.epoch != self.epoch:
            member.previous_epoch, member.epoch = member.epoch, self.epoch

    def _end_revocation(self, member: Member) -> None:
        self._unhold(member.revoking)
        member.revoking = set()
        self._rebalancing_since_ms.pop(member.member_id, None)

    def _available(self, member: Member) -> set[PartitionKey]:
        """The part of a member's target that no member holds."""
        wanted = member.target - member.assigned
        return {partition for partition in wanted if partition not in self._holder_counts}


def _stable_id(member: Member) -> str:
    return member.instance_id or member.member_id


def _subscription(member: Member) -> object:
    return member.regex, tuple(member.topics), tuple(member.hidden_topics)
