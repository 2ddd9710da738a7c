"""Lists the segments in the store, and compares them with the database for a rebuild.

The lists are spooled: they are kept in a temporary file. A partition's key is its topic, topic id
and number. A segment's owner is the cluster that wrote it.
"""

import time
from collections import defaultdict
from collections.abc import Container, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from dataclasses import dataclass, field

from aquifer.common.v1 import segment_pb2
from aquifer.metadata.v1.database_service_pb2 import RestoredKafkaTopic
from aquifer_client.rebuild.plan import PlannedSegment, plan_partition
from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.cluster_metadata.store_binding import SegmentOwner
from aquifer_core.errors import (
    CorruptDataError,
    ErrorReason,
    InvalidRequestError,
    PreconditionError,
)
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_rpc.convert import tip_to_pb

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.output.progress import Progress, unobserved
from aquifer_admin.recovery.rebuild_plan import (
    PartitionKey,
    StoredSegments,
    spooled_plans,
    spooled_stored,
    stored_key,
)
from aquifer_admin.recovery.replica_logs import ReadLineages
from aquifer_admin.recovery.spooled_lists import SpooledLists
from aquifer_admin.services.metadata import Metadata
from aquifer_admin.services.peer import Storage

_SEGMENTS_PER_PAGE = 5000
_PARTITIONS_PER_PAGE = 1000
_LISTING_S = 24 * 3600.0

RecordedGaps = Mapping[tuple[str, int], Sequence[Gap]]
"""The known losses, by topic id and partition."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Holdings:
    """Stored segments and unreadable manifests.

    Attributes:
        owners: By topic id, the owners that its segments name.
        restored: The topics that only read replicas of Apache Kafka serve.
    """

    segments: StoredSegments
    damage: str | None
    owners: Mapping[str, AbstractSet[SegmentOwner]] = field(default_factory=dict)
    restored: Sequence[RestoredKafkaTopic] = ()


async def read_holdings(storage: Storage, topic: str | None, progress: Progress) -> Holdings:
    """Lists every segment in the store, or those of one topic name, with their owners.

    Corrupt manifests are reported in the result's `damage`, and do not hide the other segments.
    """
    advance = progress("reading manifests", None)
    # Segments collect in `unspooled`, and are moved to the temporary file a page at a time.
    segments, unspooled = spooled_stored(), list[segment_pb2.StoredSegment]()
    owners: defaultdict[str, set[SegmentOwner]] = defaultdict(set)
    restored: dict[str, RestoredKafkaTopic] = {}
    damage = None
    listing = storage.list_stored_segments.within(_LISTING_S)
    try:
        async with listing.open(prefix=f"{topic}-" if topic else "", in_bulk=True) as listed:
            async for message in listed:
                # A message holds a batch of answers, or is a single answer itself.
                for answer in message.batch or [message]:
                    where = answer.segment.metadata.segment_id.topic_id_partition
                    # The prefix also matches other topics, such as `orders-eu` for `orders`.
                    if topic in (None, where.topic):
                        unspooled.append(answer.segment)
                        if answer.cluster_id:
                            owners[where.topic_id].add(
                                SegmentOwner(cluster_id=answer.cluster_id, external=answer.external)
                            )
                        # The segment was restored for the read replicas of this Kafka cluster.
                        if answer.restored_for:
                            restored[where.topic_id] = RestoredKafkaTopic(
                                topic_id=where.topic_id,
                                name=where.topic,
                                cluster_id=answer.restored_for,
                                source_topic_id=answer.restored_from,
                            )
                advance(len(message.batch) or 1)
                if len(unspooled) >= _SEGMENTS_PER_PAGE:
                    segments.distribute(unspooled, stored_key)
                    unspooled.clear()
    except CorruptDataError as error:
        damage = error.message
    segments.distribute(unspooled, stored_key)
    return Holdings(
        segments=segments, damage=damage, owners=dict(owners), restored=list(restored.values())
    )


async def plan_segments(
    peer: Metadata,
    segments: StoredSegments,
    *,
    offline: bool = False,
    replaces_topic: bool = False,
    gaps: RecordedGaps | None = None,
    lineages: ReadLineages | None = None,
    progress: Progress = unobserved,
) -> SpooledLists[PartitionKey, PlannedSegment]:
    """Plans an action for each stored segment by comparing it with the database, by partition.

    Args:
        offline: No broker node is running on the database.
        replaces_topic: Partitions whose metadata is still in the metadata topic count as empty.
        gaps: The known losses.
        lineages: Reads the leaders' epochs, which are needed to recognise a late segment. A segment
            is late if it arrived after a rebuild had given its offsets to other records.
    """

    async def read_known(key: PartitionKey) -> list[segment_pb2.RemoteLogSegmentMetadata]:
        try:
            where = tip_to_pb(_partition(key))
            pages = await peer.list_remote_log_segments(topic_id_partition=where)
        except PreconditionError as error:
            # This reason means that the segments' metadata is in the metadata topic.
            if replaces_topic and error.reason is ErrorReason.INVALID_CONFIGURATION:
                return []
            raise
        return [segment for page in pages for segment in page.segments]

    async def plan_page(keys: Sequence[PartitionKey]) -> None:
        """Plans the segments of some partitions, and adds the plans to `planned`."""
        # Only the partitions that may have segments in the database are listed there.
        recorded = await _recorded(peer, keys)
        keys_to_list = [key for key in keys if key in recorded]
        in_database = dict(
            zip(keys_to_list, await in_parallel(map(read_known, keys_to_list)), strict=True)
        )
        stored = {key: segments[key] for key in keys}
        leader_epochs = None
        if lineages is not None:
            # The leaders are asked only if brokers run, and only about partitions with a stored
            # segment that the database lacks.
            with_new_segments = [
                _partition(key)
                for key in keys
                if not offline
                and {segment.metadata.segment_id.id for segment in stored[key]}
                - {row.segment_id.id for row in in_database.get(key, ())}
            ]
            leader_epochs = await lineages(with_new_segments) if with_new_segments else {}
        now_ms = time.time_ns() // 1_000_000
        for key in keys:
            known_gaps = (gaps or {}).get(key[1:], ())  # `key[1:]` is the topic id and partition.
            plans = plan_partition(
                stored[key],
                in_database.get(key, ()),
                now_ms,
                offline=offline,
                accepted=[gap.offsets for gap in known_gaps if gap.accepted],
                unaccepted=[gap.offsets for gap in known_gaps if not gap.accepted],
                lineage=None if leader_epochs is None else leader_epochs.get(key[1:], ()),
            )
            planned.extend(key, plans)
            advance(len(plans))

    planned, advance = spooled_plans(), progress("comparing segments", segments.total)
    for page in _pages(segments):
        await plan_page(page)
    return planned


async def _recorded(peer: Metadata, keys: Sequence[PartitionKey]) -> Container[PartitionKey]:
    """Returns the partitions that may have segments in the database; all of them if the service cannot tell."""
    partitions = [tip_to_pb(_partition(key)) for key in keys]
    with suppress(PreconditionError, InvalidRequestError):
        response = await peer.find_recorded_partitions(partitions=partitions)
        return {keys[index] for index in response.indexes}
    return set(keys)


def _pages(segments: StoredSegments) -> Iterator[list[PartitionKey]]:
    """Splits the partitions, in order, into groups whose segments are few enough to hold together."""
    page, count = list[PartitionKey](), 0
    for key in sorted(segments):
        page.append(key)
        count += segments.size_of(key)
        if count >= _SEGMENTS_PER_PAGE or len(page) == _PARTITIONS_PER_PAGE:
            yield page
            page, count = [], 0
    if page:
        yield page


def _partition(key: PartitionKey) -> TopicIdPartition:
    topic, topic_id, number = key
    return TopicIdPartition(KafkaUuid.parse(topic_id), topic, number)
