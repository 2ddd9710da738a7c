"""Tells a lost segment from an outage, and remembers a read replica's damaged partitions.

To serve a partition, a read replica *loads* the leader epochs and open transactions at the end of
the source's tiered records. The partition is *damaged* if a segment that this load needs is lost.
An *extent* is the source's range of tiered offsets.
"""

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

from aquifer_core.cluster_metadata.read_replica import SourceRange
from aquifer_core.errors import (
    AquiferError,
    CorruptDataError,
    ErrorReason,
    RemoteResourceNotFoundError,
)
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_core.ids import TopicIdPartition
from aquifer_core.text.escaping import shell_arguments

from aquifer_broker.log.tail.remote_only import TieredEnd

_RETRY_S: Final = 5.0
_RETRIES_PER_S: Final = 4


def is_loss(error: BaseException) -> bool:
    """Whether the store has answered, and one segment is missing, corrupt or lacks its key."""
    return isinstance(error, (RemoteResourceNotFoundError, CorruptDataError)) or (
        isinstance(error, AquiferError) and error.reason is ErrorReason.ENCRYPTION_KEY_UNAVAILABLE
    )


def unreadable(tip: TopicIdPartition, offset: int, cause: str) -> Finding:
    """Returns the finding for an offset in a lost segment."""
    return FindingCode.OFFSETS_UNREADABLE.found_in(
        tip,
        f"offset {offset} of {tip.topic}-{tip.partition} cannot be read: {cause}",
        (
            f"at the source, run `aquifer scrub {shell_arguments(tip.topic, tip.partition)}`, and "
            "restore the object or its key"
        ),
    )


def recorded_losses(tip: TopicIdPartition, extent: SourceRange) -> Iterator[Finding]:
    """Yields a finding for each loss that the source has recorded and nobody has accepted, since it stops consumers."""
    for gap in extent.gaps:
        offset = max(gap.start_offset, extent.start_offset)
        if extent.is_known and not gap.accepted and offset < min(gap.end_offset, extent.end_offset):
            yield unreadable(tip, offset, "the source has recorded it as lost")


@dataclass(slots=True, kw_only=True)
class Damage:
    """The result of loading a partition whose tiered end is lost.

    Attributes:
        end: What can be served all the same; None for nothing.
        is_reported: False if the loss is accepted, or may be only a deletion in progress.
    """

    extent: SourceRange
    offset: int
    cause: str
    end: TieredEnd | None
    is_reported: bool
    tried_s: float = 0.0


class DamagedPartitions:
    """The damaged partitions, and when to load each again. A loss may end at any time, and nothing announces that."""

    def __init__(self, now_s: Callable[[], float] = time.monotonic) -> None:
        self._now_s = now_s
        self._damage: dict[TopicIdPartition, Damage] = {}
        self._healed_s = -1.0

    def __contains__(self, tip: TopicIdPartition) -> bool:
        return tip in self._damage

    def note(self, tip: TopicIdPartition, damage: Damage | None) -> None:
        """Records the result of a load; None if the partition is whole."""
        if damage is not None:
            damage.tried_s = self._now_s()
            self._damage[tip] = damage
        elif self._damage.pop(tip, None):
            self._healed_s = self._now_s()

    def recent(self, tip: TopicIdPartition, extent: SourceRange) -> Damage | None:
        """Returns a result that is too new to load the partition again."""
        damage = self._damage.get(tip)
        is_recent = damage and damage.extent == extent and self._now_s() < damage.tried_s + _RETRY_S
        return damage if is_recent else None

    def due(self, is_served: Callable[[TopicIdPartition], bool]) -> list[TopicIdPartition]:
        """Returns the damaged partitions to load again now. Call it once a second.

        It first forgets the partitions for which `is_served` is false.

        A partition is due `_RETRY_S` after its last load. Normally only the `_RETRIES_PER_S` that
        have waited longest are returned.

        Losses often have a common cause, however. So once any partition has healed, every due
        partition that has not been tried since is returned too.
        """
        self._damage = {tip: damage for tip, damage in self._damage.items() if is_served(tip)}
        retry_before_s = self._now_s() - _RETRY_S
        waiting = sorted(self._damage.items(), key=lambda item: item[1].tried_s)
        return [
            tip
            for rank, (tip, damage) in enumerate(waiting)
            if damage.tried_s <= retry_before_s
            and (rank < _RETRIES_PER_S or damage.tried_s < self._healed_s)
        ]

    def findings(self) -> Iterator[Finding]:
        """Yields a finding for each loss that needs an operator."""
        for tip, damage in self._damage.items():
            if damage.is_reported:
                yield unreadable(tip, damage.offset, damage.cause)
