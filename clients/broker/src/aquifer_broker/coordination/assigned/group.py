"""The state machine of a consumer or share group, without I/O. Times are monotonic milliseconds."""

import functools
import hashlib
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final

from aquifer_core.cluster_metadata.topology import TopicInfo
from kio.schema.errors import ErrorCode

from aquifer_broker.coordination.assigned.assignors import ASSIGNORS, PartitionKey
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


@functools.lru_cache(maxsize=128)
def topic_matcher(regex: str) -> Callable[[str], object]:
    """Compiles a subscription with RE2, which the protocol prescribes and which runs in linear time."""
    import re2  # noqa: PLC0415 - most brokers never need the native library

    options = re2.Options()
    options.log_errors = False
    options.max_mem = 1 << 20
    try:
        return re2.compile(regex, options).fullmatch
    except re2.error:
        raise GroupError(
            ErrorCode.invalid_regular_expression, "the subscription is not a valid RE2 expression"
        ) from None


class HeartbeatGroup:
    """Members converge on a target assignment, each at its own pace.

    In a consumer group a partition is assigned only after its previous owner has released it. Share
    groups skip that step. Methods raise `GroupError` before they change anything.

    Attributes:
        inputs: Digest of the subscriptions and topics from which the target was computed.
        revision: Counts changes of the durable state.
        active_ms: When the group was loaded or last had a member.
    """

    def __init__(self, kind: GroupType, now_ms: int) -> None:
        self.kind: Final = kind
        self.epoch = 0
        self.assignor = ""
        self.inputs = ""
        self.members: dict[str, Member] = {}
        self.revision = 0
        self.active_ms = now_ms
        self._topics: Mapping[str, TopicInfo] = {}
        self._topics_version: int | None = None
        self._seen_ms: dict[str, int] = {}
        self._rebalancing_since_ms: dict[str, int] = {}

    @property
    def state(self) -> str:
        """Kafka's name of the group's state."""
        if not self.members:
            return "Empty"
        is_stable = self.kind is GroupType.SHARE or all(
            each.epoch == self.epoch and each.assigned == each.target
            for each in self.members.values()
        )
        return "Stable" if is_stable else "Reconciling"

    def observe(
        self, topics: Mapping[str, TopicInfo], version: int, settings: MembershipSettings
    ) -> None:
        """Updates the target if subscribed topics were created, deleted or extended."""
        if version != self._topics_version:
            self._topics, self._topics_version = topics, version
            self._assign(settings)

    def heartbeat(
        self, request: Heartbeat, settings: MembershipSettings, now_ms: int
    ) -> tuple[int, set[PartitionKey] | None]:
        """Returns the member's epoch, and its assignment unless the member already has it."""
        if request.epoch < JOIN_EPOCH:
            self._leave(request, settings, now_ms)
            return request.epoch, None
        is_join = request.epoch == JOIN_EPOCH
        member = self._join(request, settings) if is_join else self._in_epoch(request)
        before = replace(member)
        for name in _UPDATABLE:
            if (value := getattr(request, name)) is not None:
                setattr(member, name, value)
        member.hidden_topics = []
        if member.regex and request.allows_topic is not None:
            matches = filter(topic_matcher(member.regex), self._topics)
            member.hidden_topics = sorted(
                each for each in matches if not request.allows_topic(each)
            )
        if is_join or member != before:
            self._assign(settings)
        self._reconcile(member, request.owned, now_ms)
        if is_join:
            member.min_commit_epoch = member.epoch
        if is_join or member != before:
            self.revision += 1
        # After a lost response, a client repeats its subscription or its previous epoch.
        is_current = (
            member.member_id in self._seen_ms
            and (request.epoch, before.assigned) == (member.epoch, member.assigned)
            and (request.topics, request.regex) == (None, None)
        )
        self.touch(member, now_ms)
        return member.epoch, None if is_current else member.assigned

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
        if instance_id is None:
            return None
        return next(
            (each for each in self.members.values() if each.instance_id == instance_id), None
        )

    def check_offsets(self, member_id: str, epoch: int) -> ErrorCode:
        """Whether a member may commit or fetch offsets in an epoch.

        A commit can race with a heartbeat, so an older epoch is valid if no partition was revoked since.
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

    def expire(self, settings: MembershipSettings, now_ms: int) -> list[Member]:
        """Removes and returns the members whose session or rebalance timeout has passed."""
        expired = [
            member
            for member_id, member in self.members.items()
            if now_ms - self._seen_ms.get(member_id, self.active_ms)
            > (member.classic_session_timeout_ms or settings.session_timeout_ms)
            or now_ms - self._rebalancing_since_ms.get(member_id, now_ms)
            > member.rebalance_timeout_ms
        ]
        if expired:
            self.remove(expired, settings, now_ms)
        return expired

    def remove(self, members: list[Member], settings: MembershipSettings, now_ms: int) -> None:
        """Removes members and reassigns their partitions."""
        for member in members:
            self._forget(member)
        if not self.members:
            self.active_ms = now_ms
        self._assign(settings)

    def subscriptions(self) -> dict[str, set[str]]:
        """Topic names by member id, with regular expressions resolved."""
        matches = {
            regex: set(filter(topic_matcher(regex), self._topics))
            for regex in {each.regex for each in self.members.values() if each.regex}
        }
        ordered = sorted(self.members.values(), key=lambda each: each.instance_id or each.member_id)
        return {
            each.member_id: {
                *each.topics,
                *matches.get(each.regex, set()).difference(each.hidden_topics),
            }
            for each in ordered
        }

    def _join(self, request: Heartbeat, settings: MembershipSettings) -> Member:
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
        elif known is None:
            # The classic protocol has no way to release an instance id.
            is_classic = member.classic_session_timeout_ms or request.classic_session_timeout_ms
            if member.epoch != STATIC_LEAVE_EPOCH and not is_classic:
                raise GroupError(
                    ErrorCode.unreleased_instance_id,
                    "another member has this instance id; close it first",
                )
            self._forget(member)
            member.member_id = request.member_id
        member.topics, member.regex, member.assignor = [], "", None
        self.members[member.member_id] = member
        return member

    def _in_epoch(self, request: Heartbeat) -> Member:
        member = self.member(request.member_id, request.instance_id)
        missed_response = request.epoch == member.previous_epoch < member.epoch and (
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
        member = self.member(request.member_id, request.instance_id)
        if request.epoch == STATIC_LEAVE_EPOCH:
            member.epoch, member.revoking = STATIC_LEAVE_EPOCH, set()
            self._rebalancing_since_ms.pop(member.member_id, None)
            self.revision += 1
        else:
            self.remove([member], settings, now_ms)

    def _forget(self, member: Member) -> None:
        del self.members[member.member_id]
        self._seen_ms.pop(member.member_id, None)
        self._rebalancing_since_ms.pop(member.member_id, None)

    def _assign(self, settings: MembershipSettings) -> None:
        subscriptions = {
            member_id: {
                topic.topic_id: len(topic.partitions)
                for name in sorted(names)
                if (topic := self._topics.get(name))
            }
            for member_id, names in self.subscriptions().items()
        }
        votes = Counter(each.assignor for each in self.members.values())
        assignor = max(settings.assignors, key=votes.__getitem__)
        inputs = [
            (
                self.members[member_id].instance_id or member_id,
                [(topic_id.raw, count) for topic_id, count in topics.items()],
            )
            for member_id, topics in subscriptions.items()
        ]
        digest = hashlib.sha256(repr((assignor, inputs)).encode()).hexdigest()
        if digest == self.inputs:
            return
        previous = {member_id: each.target for member_id, each in self.members.items()}
        for member_id, target in ASSIGNORS[assignor](subscriptions, previous).items():
            self.members[member_id].target = target
        self.inputs, self.assignor = digest, assignor
        self.epoch += 1
        self.revision += 1

    def _reconcile(self, member: Member, owned: set[PartitionKey] | None, now_ms: int) -> None:
        if self.kind is GroupType.SHARE:
            member.assigned = member.target
        # A pending revocation completes before the next one starts.
        while revoking := member.revoking or member.assigned - member.target:
            member.assigned, member.revoking = member.assigned - revoking, revoking
            if owned is None or not owned.isdisjoint(revoking):
                self._rebalancing_since_ms.setdefault(member.member_id, now_ms)
                return
            member.revoking, member.min_commit_epoch = set(), self.epoch
            self._rebalancing_since_ms.pop(member.member_id, None)
        self._rebalancing_since_ms.pop(member.member_id, None)
        member.assigned = member.assigned | self._available(member)
        if member.epoch != self.epoch:
            member.previous_epoch, member.epoch = member.epoch, self.epoch

    def _available(self, member: Member) -> set[PartitionKey]:
        """The part of a member's target that no member holds."""
        wanted = member.target - member.assigned
        if wanted:
            for other in self.members.values():
                wanted.difference_update(other.assigned, other.revoking)
        return wanted
