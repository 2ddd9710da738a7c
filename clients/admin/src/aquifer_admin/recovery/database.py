"""Gives the metadata service what a rebuild needs besides segments and the cluster manifest."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import batched

from aquifer.metadata.v1.cluster_recovery_service_pb2 import TrashedEnd
from aquifer.storage.v1.segment_trash_service_pb2 import TrashedSegments
from aquifer_core.cluster_metadata.store_binding import SegmentOwner
from aquifer_core.errors import ErrorReason, PreconditionError

from aquifer_admin.recovery.clients import Clients
from aquifer_admin.recovery.rebuilding import Holdings
from aquifer_admin.services.metadata import Metadata

_LISTING_S = 24 * 3600.0
_AT_A_CALL = 1000


async def record_trashed_ends(clients: Clients) -> set[str]:
    """Records where each partition's segments in the trash end, and returns the ids of their topics."""
    totals = defaultdict(list)
    for page in await clients.storage.list_trash.within(_LISTING_S)():
        for entry in page.entries:
            totals[entry.partition.topic_id, entry.partition.partition].append(entry)
    for some in batched(map(_trashed_end, totals.values()), _AT_A_CALL, strict=False):
        await clients.metadata.record_trashed_ends(ends=some)
    return {topic_id for topic_id, _ in totals}


def _trashed_end(totals: Sequence[TrashedSegments]) -> TrashedEnd:
    """Returns where a partition's segments in the trash end, and how long they are kept.

    `totals` has one summary of the partition's segments for each reason of deletion.
    """
    deleted_ms = max(each.last_deleted_ms for each in totals)
    # `kept_until_ms` is the deadline of the first deleted segment, so the grace period is
    # `kept_until_ms - first_deleted_ms`. Adding it to the last deletion gives the last deadline.
    until_ms = max(
        each.last_deleted_ms + each.kept_until_ms - each.first_deleted_ms for each in totals
    )
    return TrashedEnd(
        partition=totals[0].partition,
        end_offset=max(each.end_offset for each in totals) + 1,
        deleted_ms=deleted_ms,
        keep_ms=until_ms - deleted_ms,
    )


async def restore_kept_starts(
    clients: Clients, cluster_id: str, trashed_ids: Iterable[str]
) -> None:
    """Restores the kept starts of all partitions from the bucket's copies of them.

    A kept start is the offset below which deleted records are erased. `trashed_ids` names topics to
    include even if the database does not know them, because the trash has some of their data.
    """
    trashed = sorted(trashed_ids)
    async with clients.storage.get_kept_start_copies.within(_LISTING_S).open() as copies:
        async for copy in copies:
            # `or 1` sends each copy at least once, even without trashed topics.
            for first in range(0, len(trashed) or 1, _AT_A_CALL):
                await clients.metadata.restore_kept_starts(
                    page=copy.page,
                    is_own=copy.cluster_id == cluster_id,
                    trashed_topic_ids=trashed[first : first + _AT_A_CALL],
                )


async def record_restored_topics(metadata: Metadata, holdings: Holdings, cluster_id: str) -> None:
    """Records the Apache Kafka topics that were restored from the trash, for its read replicas.

    An Apache Kafka cluster can share the database of the rebuilt cluster, whose id is `cluster_id`.
    Only topics whose segments Apache Kafka (`external`) wrote under that id are recorded.
    """
    owner = SegmentOwner(cluster_id=cluster_id, external=True)
    if kafka_topics := [
        topic for topic in holdings.restored if owner in holdings.owners[topic.topic_id]
    ]:
        await metadata.complete_segment_rebuild(restored_topics=kafka_topics)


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
