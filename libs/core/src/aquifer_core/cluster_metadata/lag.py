"""How far groups are behind the ends of the partitions that they read."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

from aquifer_core.ids import KafkaUuid

type EndOffsets = Mapping[KafkaUuid, Mapping[int, int]]
"""High watermarks by topic id and partition number."""


class LagKind(Enum):
    """Which stored position is compared with the end of a partition."""

    CONSUMER = "consumer"
    SHARE = "share"


class GroupLag(NamedTuple):
    """A group's lag in offsets, summed over partitions of one topic."""

    group_id: str
    topic_id: KafkaUuid
    lag: int


@dataclass(frozen=True, slots=True, kw_only=True)
class LagSummary:
    """The lag of all groups of one kind in some partitions.

    Attributes:
        largest: In descending order of lag.
        other_lag: The sum of the lags that are not listed; None if all are.
    """

    largest: tuple[GroupLag, ...] = ()
    other_lag: int | None = None
