"""Ordering invariants of a tiered partition's offsets (KIP-405)."""

from dataclasses import asdict, dataclass, replace
from typing import Self

import structlog
from aquifer_core.errors import ErrorReason, PreconditionError
from aquifer_core.remote_log.local_log import LogDescription

from aquifer_manager.domain.partitions.state import PartitionWork

logger = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class TierOffsets:
    """The offsets of a tiered partition, with their KIP-405 abbreviations.

    Attributes:
        log_start: Rx, first offset of the partition, remote included.
        local_log_start: Lx, first local offset.
        highest_remote: Ry, last offset in remote storage; -1 for none.
        last_stable: Ly.
        log_end: Lz, next offset to be written.
    """

    log_start: int
    local_log_start: int
    highest_remote: int
    last_stable: int
    log_end: int

    @classmethod
    def of(cls, log: LogDescription, highest_remote: int) -> Self:
        """The offsets of a log as described, with the highest remote offset that the manager knows."""
        return cls(
            log_start=log.log_start_offset,
            local_log_start=log.local_log_start_offset,
            highest_remote=highest_remote,
            last_stable=log.last_stable_offset,
            log_end=log.log_end_offset,
        )

    def copied_up_to(self, offset: int) -> Self:
        """The offsets after a copy that ends at `offset`."""
        return replace(self, highest_remote=max(self.highest_remote, offset))

    def starting_at(self, offset: int) -> Self:
        """The offsets after the log start was raised to `offset`; local segments below it are deleted too."""
        log_start = max(self.log_start, offset)
        return replace(
            self, log_start=log_start, local_log_start=max(self.local_log_start, log_start)
        )

    def violations(self) -> list[str]:
        """Returns the descriptions of the constraints that do not hold."""
        has_remote_only_offsets = self.local_log_start > self.log_start
        has_nothing_remote = self.highest_remote == -1
        rules = {
            "log_start <= local_log_start": self.log_start <= self.local_log_start,
            "local_log_start <= last_stable": self.local_log_start <= self.last_stable,
            "last_stable <= log_end": self.last_stable <= self.log_end,
            "highest_remote < last_stable": (
                has_nothing_remote or self.highest_remote < self.last_stable
            ),
        }
        # These two rules are conditional, because DeleteRecords may raise the log start above all
        # remote data.
        if has_remote_only_offsets:
            rules["log_start <= highest_remote"] = self.log_start <= self.highest_remote
            rules["no gap between remote and local"] = (
                self.local_log_start <= self.highest_remote + 1
            )
        return [rule for rule, holds in rules.items() if not holds]


def check_offsets(offsets: TierOffsets, work: PartitionWork, moment: str) -> None:
    """Refuses an operation whose offsets break a constraint, and counts and logs that.

    `moment` names the step for the log.

    Raises:
        PreconditionError: a constraint does not hold (OFFSET_CONSTRAINT); try again later.
    """
    broken = offsets.violations()
    if not broken:
        return
    work.constraint_violations += 1
    values = asdict(offsets)
    logger.warning(
        "offset_constraint_violated",
        topic=work.topic_id_partition.topic,
        partition=work.topic_id_partition.partition,
        moment=moment,
        broken=broken,
        **values,
    )
    raise PreconditionError(
        f"{moment} of {work.topic_id_partition}: {'; '.join(broken)} does not hold for {values}",
        reason=ErrorReason.OFFSET_CONSTRAINT,
        metadata={key: str(value) for key, value in values.items()},
    )
