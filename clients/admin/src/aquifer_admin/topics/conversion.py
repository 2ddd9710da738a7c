"""Reads how far the conversions of topics to coordinated ones have got."""

from collections.abc import Sequence
from dataclasses import dataclass

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as cluster_pb2
from aquifer_core.config.conversion import conversion_of
from aquifer_core.health.findings import Finding
from aquifer_rpc.convert.health import finding_from_pb

from aquifer_admin.services.metadata import Metadata


@dataclass(frozen=True, slots=True, kw_only=True)
class PendingStep:
    """Something that a conversion waits for, in one partition or (None) in all. `for_ms` is the time without progress."""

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


async def read_conversion(metadata: Metadata, topic: cluster_pb2.Topic) -> ConversionState | None:
    """None unless the topic is being converted."""
    if not conversion_of(topic.configs):
        return None
    for found in await metadata.list_conversions(topic_id=topic.topic_id):
        pending = [
            PendingStep(
                partition=pending.partition if pending.HasField("partition") else None,
                reason=pending.reason,
                text=pending.text,
                for_ms=pending.for_ms,
            )
            for pending in found.pending
        ]
        return ConversionState(phase=found.phase, attempt=found.attempt, pending=pending)
    return None


async def read_stuck_conversions(
    metadata: Metadata, snapshot: cluster_pb2.ClusterSnapshot
) -> list[Finding]:
    """One finding for each."""
    if not any(conversion_of(topic.configs) for topic in snapshot.topics):
        return []
    listed = await metadata.list_conversions()
    return [
        finding_from_pb(conversion.finding)
        for conversion in listed
        if conversion.HasField("finding")
    ]
