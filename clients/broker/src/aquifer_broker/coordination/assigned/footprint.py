"""The size of a consumer or share group, kept up to date member by member."""

import json
from collections import Counter
from typing import Final, NamedTuple

from aquifer_core.bounds.coordination import GROUP_REGEXES, GROUP_SUBSCRIPTIONS

from aquifer_broker.coordination.assigned.values import Member
from aquifer_broker.coordination.limits import check

PARTITION_BYTES: Final = 400
"""The memory of a subscribed partition, which is in several sets."""
MATCH_BYTES: Final = 100
MEMORY_PER_BYTE: Final = 3
"""A subscription is in memory as objects and as JSON."""

_MEMBER_BYTES: Final = 1_000
_TOPIC_BYTES: Final = 16


class _Entry(NamedTuple):
    size_bytes: int
    regex_subscription: tuple[str, ...]
    """The regex, then the named topics; empty without a regex."""


class Footprint:
    """Sums up the size of what members have sent, and counts their distinct regex subscriptions.

    Assignments are not included.
    """

    def __init__(self) -> None:
        self.size_bytes = 0
        self._entries: dict[str, _Entry] = {}
        self._regex_subscriptions: Counter[tuple[str, ...]] = Counter()

    def regexes(self) -> set[str]:
        """The regexes in use."""
        return {subscription[0] for subscription in self._regex_subscriptions}

    def check(self, member: Member, replaced_id: str) -> int:
        """Returns by how many bytes the group would grow if `member` replaced the member `replaced_id`.

        `replaced_id` may be the member's own id, or one that is not in the group.

        Raises:
            GroupLimitError: The group would grow past a limit.
        """
        new, old = _entry(member), self._entries.get(replaced_id, _Entry(0, ()))
        growth_bytes = new.size_bytes - old.size_bytes
        if growth_bytes > 0:
            check(GROUP_SUBSCRIPTIONS, self.size_bytes + growth_bytes)
        members_per_subscription = self._regex_subscriptions
        is_added = new.regex_subscription and new.regex_subscription not in members_per_subscription
        # The number of distinct regex subscriptions is limited. It grows if the member adds one,
        # unless the replaced member was the only user of another, which then goes away.
        if is_added and members_per_subscription[old.regex_subscription] != 1:
            check(GROUP_REGEXES, len(members_per_subscription) + 1)
        return growth_bytes

    def add(self, member: Member) -> None:
        """Counts a member in place of its earlier state."""
        self.remove(member.member_id)
        entry = self._entries[member.member_id] = _entry(member)
        self.size_bytes += entry.size_bytes
        if entry.regex_subscription:
            self._regex_subscriptions[entry.regex_subscription] += 1

    def remove(self, member_id: str) -> None:
        """Stops counting a member, if it was."""
        size_bytes, subscription = self._entries.pop(member_id, _Entry(0, ()))
        self.size_bytes -= size_bytes
        if subscription:
            self._regex_subscriptions -= Counter([subscription])


def _entry(member: Member) -> _Entry:
    topics = (*member.topics, *member.hidden_topics)
    names = (member.member_id, member.instance_id, member.rack_id, member.client_id, member.regex)
    return _Entry(
        _MEMBER_BYTES + len(json.dumps((names, topics))) + _TOPIC_BYTES * len(topics),
        (member.regex, *member.topics) if member.regex else (),
    )
