"""Requests, members and errors of heartbeat groups."""

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from aquifer_broker.coordination.assigned.assignors import PartitionKey
from aquifer_broker.coordination.limits import GroupError as GroupError  # noqa: PLC0414

JOIN_EPOCH: Final = 0
LEAVE_EPOCH: Final = -1
STATIC_LEAVE_EPOCH: Final = -2


class GroupType(StrEnum):
    """Kafka's names of the group types."""

    CONSUMER = "consumer"
    SHARE = "share"


@dataclass(frozen=True, slots=True, kw_only=True)
class Heartbeat:
    """A heartbeat request. None means unchanged since the previous one."""

    member_id: str
    epoch: int
    client_id: str = ""
    client_host: str = ""
    instance_id: str | None = None
    rack_id: str | None = None
    rebalance_timeout_ms: int | None = None
    topics: list[str] | None = None
    regex: str | None = None
    assignor: str | None = None
    owned: set[PartitionKey] | None = None
    allows_topic: Callable[[str], bool] | None = None
    classic_session_timeout_ms: int = 0


@dataclass(slots=True, kw_only=True)
class Member:
    """The durable state of a member.

    Attributes:
        min_commit_epoch: The member has lost no partition since this epoch.
        classic_session_timeout_ms: Positive if the member uses the classic protocol.
        hidden_topics: Matches of `regex` that its principal may not describe.
        target: What the assignor gave it.
        assigned: What it may consume now.
        revoking: What it must release before another member can have it.
    """

    member_id: str
    epoch: int = JOIN_EPOCH
    previous_epoch: int = JOIN_EPOCH
    min_commit_epoch: int = 0
    client_id: str = ""
    client_host: str = ""
    instance_id: str | None = None
    rack_id: str | None = None
    rebalance_timeout_ms: int = 0
    classic_session_timeout_ms: int = 0
    topics: list[str] = field(default_factory=list)
    regex: str = ""
    hidden_topics: list[str] = field(default_factory=list)
    assignor: str | None = None
    target: set[PartitionKey] = field(default_factory=set)
    assigned: set[PartitionKey] = field(default_factory=set)
    revoking: set[PartitionKey] = field(default_factory=set)


@dataclass(frozen=True, slots=True, kw_only=True)
class MembershipSettings:
    """The settings in force for one group. The first assignor is the default."""

    session_timeout_ms: int
    heartbeat_interval_ms: int
    max_size: int
    assignors: tuple[str, ...]
