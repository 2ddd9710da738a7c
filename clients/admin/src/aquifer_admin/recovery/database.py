"""Gives the metadata service what a rebuild needs besides segments and the cluster manifest."""

from collections.abc import Iterable

from aquifer_core.cluster_metadata.store_binding import SegmentOwner
from aquifer_core.errors import ErrorReason, PreconditionError

from aquifer_admin.recovery.clients import Clients
from aquifer_admin.recovery.rebuilding import Holdings
from aquifer_admin.services.metadata import Metadata

_LISTING_S = 24 * 3600.0
_TOPICS_A_CALL = 1000


async def restore_kept_starts(
    clients: Clients, cluster_id: str, deleted_ids: Iterable[str]
) -> None:
    """Restores the fates of deleted records, also for topics of which only the trash has something."""
    listed = await clients.storage.list_trash.within(_LISTING_S)()
    stored_ids = (entry.partition.topic_id for page in listed for entry in page.entries)
    trashed = sorted({*deleted_ids, *stored_ids})
    async with clients.storage.get_kept_start_copies.within(_LISTING_S).open() as copies:
        async for copy in copies:
            for first in range(0, len(trashed) or 1, _TOPICS_A_CALL):
                await clients.metadata.restore_kept_starts(
                    page=copy.page,
                    is_own=copy.cluster_id == cluster_id,
                    trashed_topic_ids=trashed[first : first + _TOPICS_A_CALL],
                )


async def record_restored_topics(metadata: Metadata, holdings: Holdings, cluster_id: str) -> None:
    """Lets read replicas serve the restored topics of an Apache Kafka that shares the database of a restored cluster."""
    owner = SegmentOwner(cluster_id=cluster_id, external=True)
    if own := [each for each in holdings.restored if owner in holdings.owners[each.topic_id]]:
        await metadata.complete_segment_rebuild(restored_topics=own)


async def complete_segment_rebuild(metadata: Metadata, holdings: Holdings) -> None:
    """Lets Apache Kafka use the database again, and its read replicas serve the restored topics.

    Raises:
        PreconditionError: The database is out of date and belongs to broker nodes.
    """
    response = await metadata.complete_segment_rebuild(restored_topics=holdings.restored)
    if response.outdated:
        raise PreconditionError(
            "the segments were added, but the topics and settings in the database are out of date too;"
            " stop all brokers and repeat without --segments-only",
            reason=ErrorReason.DATABASE_OUTDATED,
        )
