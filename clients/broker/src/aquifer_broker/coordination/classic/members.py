"""Group membership: members, static identities, pending ids, leader and protocol."""

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final

from kio.schema.errors import ErrorCode

from aquifer_broker.coordination.classic.member_ids import is_later
from aquifer_broker.coordination.classic.values import JoinRequest, Member, MemberIdentity

MEMBER_BYTES: Final = 1_200
"""The memory of a pending member, and of a member without its names and protocols."""
_PROTOCOL_BYTES: Final = 200


def member_bytes(joined: Member | JoinRequest) -> int:
    """The memory of a member without its assignment."""
    identity = joined.identity if isinstance(joined, JoinRequest) else joined
    names = (identity.group_instance_id or "", joined.client_id, joined.protocol_type)
    protocols = (
        _PROTOCOL_BYTES + len(name.encode()) + len(data) for name, data in joined.protocols
    )
    return MEMBER_BYTES + len("".join(names).encode()) + sum(protocols)


class GroupMembers:
    """The members of one group, without its timers and state.

    A member has *joined* the current rebalance while its `join_reply` is set.
    """

    def __init__(self) -> None:
        self._members: dict[str, Member] = {}
        self._static: dict[str, str] = {}  # Instance id -> member id.
        self.pending: dict[str, int] = {}
        """Member ids given out that have not joined yet, with their deadline in ms."""
        self.leader_id: str | None = None
        self._members_bytes = 0
        # Protocol name -> how many members support it.
        self._supporters_by_protocol: Counter[str] = Counter()
        # The members that had not joined when `all_joined` last scanned the group.
        self._last_missing_ids: list[str] = []

    @property
    def size_bytes(self) -> int:
        """The memory of members and pending members, without assignments."""
        return self._members_bytes + MEMBER_BYTES * len(self.pending)

    def __len__(self) -> int:
        return len(self._members)

    def __iter__(self) -> Iterator[Member]:
        return iter(tuple(self._members.values()))

    def __contains__(self, member_id: object) -> bool:
        return member_id in self._members

    def __getitem__(self, member_id: str) -> Member:
        return self._members[member_id]

    def static_id(self, group_instance_id: str | None) -> str | None:
        """The member id of a static member, or None if the instance id is unknown."""
        return self._static.get(group_instance_id) if group_instance_id is not None else None

    def check(self, identity: MemberIdentity) -> ErrorCode:
        """Validates a member's identity (Kafka's `validateMember`)."""
        known_id = self.static_id(identity.group_instance_id)
        if identity.group_instance_id is not None and known_id is None:
            return ErrorCode.unknown_member_id
        if known_id is not None and known_id != identity.member_id:
            # Normally a newer instance has replaced the client, which is then fenced for good. But
            # if the client's member id is the newer one, an earlier coordinator issued that id and
            # failed to store it. The client may then rejoin.
            is_lost = is_later(identity.member_id, known_id)
            return ErrorCode.unknown_member_id if is_lost else ErrorCode.fenced_instance_id
        if identity.member_id not in self._members:
            return ErrorCode.unknown_member_id
        return ErrorCode.none

    def add(self, member: Member) -> None:
        """Adds a member; the first one leads."""
        self._members[member.member_id] = member
        self._count(member, 1)
        self.pending.pop(member.member_id, None)
        if member.group_instance_id is not None:
            self._static[member.group_instance_id] = member.member_id
        if self.leader_id is None:
            self.leader_id = member.member_id

    def remove(self, member: Member) -> None:
        """Removes a member; another one leads if it was the leader."""
        del self._members[member.member_id]
        self._count(member, -1)
        if member.group_instance_id is not None:
            self._static.pop(member.group_instance_id, None)
        if self.leader_id == member.member_id:
            self.leader_id = next(iter(self._members), None)

    def update(self, member: Member, request: JoinRequest) -> None:
        """Updates a member's protocols, timeouts and client from its JoinGroup."""
        self._count(member, -1)
        member.protocols = request.protocols
        member.session_timeout_ms = request.session_timeout_ms
        member.rebalance_timeout_ms = request.rebalance_timeout_ms
        member.client_id = request.client_id
        member.client_host = request.client_host
        self._count(member, 1)

    def _count(self, member: Member, sign: int) -> None:
        """Adds a member to the totals of memory and protocol support (`sign` 1), or subtracts it (-1)."""
        self._members_bytes += sign * member_bytes(member)
        for name in _names(member):
            if supporters := self._supporters_by_protocol.pop(name, 0) + sign:
                self._supporters_by_protocol[name] = supporters

    def rename(self, member: Member, member_id: str) -> None:
        """Gives a returning static member its new id. A leader stays the leader."""
        del self._members[member.member_id]
        was_leader = self.leader_id == member.member_id
        member.member_id = member_id
        self._members[member_id] = member
        if member.group_instance_id is not None:
            self._static[member.group_instance_id] = member_id
        if was_leader:
            self.leader_id = member_id

    @property
    def all_joined(self) -> bool:
        """Whether all members have joined."""
        if self.pending:
            return False
        # To avoid a scan of all members for each join, first check the members that the last scan
        # found missing. Only when none of them is missing any more is the group scanned again.
        while self._last_missing_ids:
            member = self._members.get(self._last_missing_ids[-1])
            if member is not None and member.join_reply is None:
                return False
            self._last_missing_ids.pop()
        self._last_missing_ids = [member.member_id for member in self if member.join_reply is None]
        return not self._last_missing_ids

    def elect_joined_leader(self) -> bool:
        """Elects a joined member if the leader has not joined. Returns False if no member has joined."""
        leader = self._members.get(self.leader_id) if self.leader_id is not None else None
        if leader is not None and leader.join_reply is not None:
            return True
        joined = [member for member in self if member.join_reply is not None]
        if not joined:
            return False
        self.leader_id = joined[0].member_id
        return True

    def supports(
        self, protocol_type: str, names: Iterable[str], excluded_id: str | None = None
    ) -> bool:
        """Whether a member with `protocol_type` and the protocols `names` fits the other members.

        The other members are all except `excluded_id`. They must have the same protocol type, and
        at least one protocol in `names` must be supported by every one of them.
        """
        names = set(names)
        if not protocol_type or not names:
            return False
        any_other = next(
            (member for member in self._members.values() if member.member_id != excluded_id), None
        )
        if any_other is None:
            return True
        excluded = self._members.get(excluded_id or "")
        excluded_protocols = _names(excluded) if excluded else set()
        other_count = len(self) if excluded is None else len(self) - 1
        if any_other.protocol_type != protocol_type:  # All members have the same type.
            return False
        for name in names:
            other_supporters = self._supporters_by_protocol[name]
            if name in excluded_protocols:
                other_supporters -= 1
            if other_supporters == other_count:
                return True
        return False

    def select_protocol(self, current: str | None = None) -> str | None:
        """The protocol that most members prefer among those that all support; `current` wins a tie."""
        common = {
            name for name, count in self._supporters_by_protocol.items() if count == len(self)
        }
        votes: Counter[str] = Counter()
        for member in self:
            preferred = next(name for name, _ in member.protocols if name in common)
            votes[preferred] += 1
        return max(votes, key=lambda name: (votes[name], name == current), default=None)

    @property
    def longest_rebalance_timeout_ms(self) -> int:
        """How long a rebalance waits for members."""
        return max((member.rebalance_timeout_ms for member in self), default=0)


def _names(member: Member) -> set[str]:
    return {name for name, _ in member.protocols}
