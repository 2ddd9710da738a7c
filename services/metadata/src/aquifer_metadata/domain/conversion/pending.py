"""Says what a conversion waits for, and whether it is stuck.

A conversion turns a topic into a coordinated one, in attempts that pass through the phases WAITING,
TIERING, DRAINING and SEALED. The parameter `now` is the conversion's present status.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from aquifer_core.cluster_metadata.topology import NO_LEADER, PartitionInfo
from aquifer_core.config.conversion import Phase, Wait
from aquifer_core.config.topic import is_converting_compacted
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_core.text.amounts import as_duration
from aquifer_core.text.escaping import shell_arguments

from aquifer_metadata.domain.conversion.admission import broker_problem
from aquifer_metadata.domain.conversion.phases import retry_delay_ms
from aquifer_metadata.domain.conversion.ports import ConversionStatus

_STUCK_MS: Final = 300_000
# By then, three attempts have failed at the longest time limit.
_STUCK_FAILURES: Final = 6

_FAILURE_CAUSES: Final = {
    Phase.TIERING: "tiering did not catch up with the producers in time",
    Phase.DRAINING: "transactions stayed open for too long",
    Phase.SEALED: "the last records were not tiered in time, or the bucket did not take the hand-over",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class PendingStep:
    """Something that a conversion waits for, in one partition or, if `partition` is None, in the whole topic.

    Attributes:
        for_ms: Time without progress.
        is_stuck: The wait is unlikely to end without an operator.
    """

    partition: int | None = None
    reason: str
    text: str
    for_ms: int
    is_stuck: bool = False


def pending(now: ConversionStatus) -> list[PendingStep]:
    """Returns what a conversion waits for: first in the whole topic, then in each partition."""
    steps = list(_pending_in_topic(now))
    if now.conversion.phase in (Phase.TIERING, Phase.SEALED):
        steps += filter(
            None, (_pending_in_partition(now, partition) for partition in now.topic.partitions)
        )
    return steps


def finding(now: ConversionStatus) -> Finding | None:
    """Returns a finding if the conversion is stuck, and None while it makes progress."""
    name = now.topic.name
    stuck = [waiting for waiting in pending(now) if waiting.is_stuck]
    if not stuck:
        return None
    where = "" if stuck[0].partition is None else f" in partition {stuck[0].partition}"
    remedy = f"see `aquifer why {shell_arguments(name)}`"
    # Cancelling deletes the remote segments of a compacted topic. That is safe only if the brokers'
    # disks have the whole log of every partition.
    is_compacted = is_converting_compacted(now.topic.configs)
    if not is_compacted or all(map(now.has_whole_log, now.topic.partitions)):
        remedy += (
            ", or cancel it with `aquifer topics alter "
            f"{shell_arguments(name, options='--unset diskless.enable --unset diskless.mode')}`"
        )
    return FindingCode.CONVERSION_STUCK.found(
        name,
        f"the conversion of {name} is stuck{where}: {stuck[0].text}",
        remedy,
        [(name, waiting.partition) for waiting in stuck if waiting.partition is not None],
    )


def _pending_in_topic(now: ConversionStatus) -> Iterator[PendingStep]:
    """Yields what the conversion waits for in the topic as a whole."""
    conversion = now.conversion
    # `since_ms` is 0 before the first attempt.
    for_ms = now.elapsed_ms if conversion.since_ms else 0
    if now.is_recovering:
        yield PendingStep(reason="recovery", text="the database is being rebuilt", for_ms=for_ms)
    if now.awaits_confirmation:
        text = (
            "its expiration is paused, as after a rebuild; it begins after "
            "`aquifer metadata confirm --apply`, and cannot be undone"
        )
        yield PendingStep(reason="confirmation", text=text, for_ms=for_ms, is_stuck=True)
    if problem := broker_problem(now.topic, now.brokers):
        yield PendingStep(reason="brokers", text=problem, for_ms=for_ms, is_stuck=True)
    if not now.has_coordinator:
        text = "no batch coordinator serves the journal; start one"
        yield PendingStep(reason="coordinator", text=text, for_ms=for_ms, is_stuck=True)
    if now.transactions:
        text = f"open transactions must end first: {now.transactions}; new ones wait"
        yield PendingStep(reason=Wait.TRANSACTIONS, text=text, for_ms=for_ms)
    if cause := _FAILURE_CAUSES.get(conversion.failed_in):
        text = f"attempt {conversion.failures} was given up, because {cause}"
        if conversion.phase is Phase.WAITING:
            text += (
                f"; the next begins in {as_duration(max(0, retry_delay_ms(conversion) - for_ms))}"
            )
        is_stuck = conversion.failures >= _STUCK_FAILURES
        yield PendingStep(reason="retry", text=text, for_ms=for_ms, is_stuck=is_stuck)


def _pending_in_partition(now: ConversionStatus, partition: PartitionInfo) -> PendingStep | None:
    """Returns what the conversion waits for in one partition; None if its leader is done."""
    if (report := now.report_of(partition)) is None:
        reason, for_ms = "leader", now.elapsed_ms
        text = f"its leader, broker {partition.leader}, has not reported yet"
        if partition.leader == NO_LEADER:
            text = "it has no leader"
    elif report.waits_for:
        # The wait counts from when the leader's tiered offset last moved.
        reason, for_ms = report.waits_for, max(0, now.now_ms - report.changed_ms)
        text = f"offsets {report.tiered_offset}-{report.target_offset - 1} are not tiered yet"
        # The first three causes extend this text, and the last three replace it.
        if report.waits_for is Wait.REPLICAS:
            text += ", and too few in-sync replicas have them"
        elif report.waits_for is Wait.TRANSACTIONS:
            text += ", and a transaction among them is open"
        elif report.waits_for is Wait.COMPACTION:
            text += (
                ", and the leader must compact them first, which min.compaction.lag.ms, paused "
                "expiration or log.cleaner.enable=false holds up"
            )
        elif report.waits_for is Wait.VERIFICATION:
            text = (
                f"offsets from {report.tiered_offset} on are being looked up in the bucket, and "
                "copied again where it lacks them"
            )
        elif report.waits_for is Wait.LOST:
            text = (
                f"neither the bucket nor the leader has offset {report.tiered_offset}; see "
                f"`aquifer scrub {shell_arguments(now.topic.name)}`"
            )
        elif report.waits_for is Wait.HAND_OVER:
            text = (
                "its leader cannot store the hand-over in the bucket; check that the storage "
                "service can write, and is of this release"
            )
    else:
        return None
    return PendingStep(
        partition=partition.partition,
        reason=reason,
        text=text,
        for_ms=for_ms,
        is_stuck=for_ms >= _STUCK_MS,
    )
