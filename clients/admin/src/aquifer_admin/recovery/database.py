"""Tells the metadata service when a rebuild of segments is complete."""

from aquifer_core.cluster_metadata.store_binding import SegmentOwner
from aquifer_core.errors import ErrorReason, PreconditionError

from aquifer_admin.recovery.rebuilding import Holdings
from aquifer_admin.services.metadata import Metadata
from aquifer_admin.services.peer import if_supported


async def record_restored_topics(metadata: Metadata, holdings: Holdings, cluster_id: str) -> None:
    """Lets read replicas serve the restored topics of an Apache Kafka that shares the database of a restored cluster."""
    owner = SegmentOwner(cluster_id=cluster_id, external=True)
    if own := [each for each in holdings.restored if owner in holdings.owners[each.topic_id]]:
        await if_supported(metadata.complete_segment_rebuild(restored_topics=own))


async def complete_segment_rebuild(metadata: Metadata, holdings: Holdings) -> None:
    """Lets Apache Kafka use the database again, and its read replicas serve the restored topics.

    Raises:
        PreconditionError: The database is out of date and belongs to broker nodes.
    """
    response = await if_supported(
        metadata.complete_segment_rebuild(restored_topics=holdings.restored)
    )
    if response and response.outdated:
        raise PreconditionError(
            "the segments were added, but the topics and settings in the database are out of date too;"
            " stop all brokers and repeat without --segments-only",
            reason=ErrorReason.DATABASE_OUTDATED,
        )
