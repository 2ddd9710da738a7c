"""Reads how far the conversions of topics to coordinated ones have got."""

from collections.abc import Sequence
from dataclasses import dataclass

from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.config.conversion import conversion_of
from aquifer_core.health.findings import Finding
from aquifer_rpc.convert.health import finding_from_pb

from aquifer_admin.services.metadata import Metadata, Snapshot


@dataclass(frozen=True, slots=True, kw_only=True)
class PendingStep:
    """Something that a conversion waits for, in one partition or (None) in all.

    `for_ms` is the time without progress.
    """

    partition: int | None
    reason: str
    text: str
    for_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ConversionState:
    """A conversion that is not complete."""

    phase: str
    attempt: int
    pending: Sequence[PendingStep]


async def read_conversion(metadata: Metadata, topic: TopicInfo) -> ConversionState | None:
    """Describes a topic's conversion; None unless it is being converted."""
    if not conversion_of(topic.configs):
        return None
    for conversion in await metadata.list_conversions(topic_id=str(topic.topic_id)):
        pending = [
            PendingStep(
                partition=step.partition if step.HasField("partition") else None,
                reason=step.reason,
                text=step.text,
                for_ms=step.for_ms,
            )
            for step in conversion.pending
        ]
        return ConversionState(phase=conversion.phase, attempt=conversion.attempt, pending=pending)
    return None


async def read_stuck_conversions(metadata: Metadata, snapshot: Snapshot) -> list[Finding]:
    """Returns a finding for each conversion that makes no progress."""
    if not any(conversion_of(topic.configs) for topic in snapshot.topics):
        return []
    conversions = await metadata.list_conversions()
    return [finding_from_pb(row.finding) for row in conversions if row.HasField("finding")]
