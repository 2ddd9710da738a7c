"""Resolves topic names across all clusters that share the services."""

from collections.abc import Sequence

from aquifer_core.errors import AquiferError, ErrorReason, RemoteResourceNotFoundError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_rpc.kafka_reports import replicas_of

from aquifer_admin.cluster.lookup import partitions_of, topic_in
from aquifer_admin.services.connection import Session

# A listing reads every manifest.
_LISTING_S = 600.0


async def locate_partitions(
    session: Session,
    name: str | None,
    partition: int | None,
    topic_id: str | None = None,
    *,
    also: Sequence[TopicIdPartition] = (),
) -> list[TopicIdPartition]:
    """Returns the partitions, in any cluster, that match a topic name, a number and a topic id.

    An argument that is None matches everything. The partitions come from the broker nodes' topics,
    from remote segment metadata and from Apache Kafka's reports. If none of these has the name, the
    store is searched.

    Args:
        also: further candidates, which the metadata service may not know.

    Raises:
        RemoteResourceNotFoundError: a topic was named, and nothing matches.
    """
    peer = session.metadata
    snapshot = await peer.snapshot()
    found = [where for topic in snapshot.topics for where in partitions_of(topic)]
    found += [*await peer.remote_partitions(name or ""), *also]
    found += [
        TopicIdPartition(KafkaUuid.parse(replica.topic.topic_id), *replica.name)
        for broker in await peer.kafka_reports()
        for replica in replicas_of(broker)
    ]
    found = [where for where in found if name in (None, where.topic)]
    if name is not None and not found:
        # If the store lacks the name too, `topic_in` raises the error for an unknown topic.
        found = await _stored_partitions(session, name) or partitions_of(topic_in(snapshot, name))
    ids = sorted({str(where.topic_id) for where in found})
    if topic_id is not None and topic_id not in ids:
        raise RemoteResourceNotFoundError(
            f"no topic {name!r} has id {topic_id}; use one of {', '.join(ids)}",
            reason=ErrorReason.TOPIC_NOT_FOUND,
        )
    # The sources overlap, so the same partition may have been found several times.
    unique = {
        (str(where.topic_id), where.partition): where
        for where in found
        if topic_id in (None, str(where.topic_id))
    }
    ordered = [unique[key] for key in sorted(unique)]
    matching = [where for where in ordered if partition in (None, where.partition)]
    if name is not None and not matching:
        highest = max(where.partition for where in ordered)
        raise RemoteResourceNotFoundError(
            f"topic {name!r} has no partition {partition}; the highest is {highest}",
            reason=ErrorReason.PARTITION_NOT_FOUND,
            metadata={"topic": name},
        )
    return matching


async def stored_segments_of(session: Session, name: str) -> list[RemoteLogSegmentMetadata]:
    """Returns the segments that the store has of every topic called `name`, from their manifests.

    They are sorted by topic id, partition and offset.
    """
    stored = [segment async for segment in session.storage.stored_segments(f"{name}-", _LISTING_S)]
    found = [entry.metadata for entry in stored if entry.metadata.topic_id_partition.topic == name]

    def position(segment: RemoteLogSegmentMetadata) -> tuple[str, int, int]:
        where = segment.topic_id_partition
        return str(where.topic_id), where.partition, segment.start_offset

    return sorted(found, key=position)


async def _stored_partitions(session: Session, name: str) -> list[TopicIdPartition]:
    """Returns the partition of each stored segment of a topic that the metadata does not know."""
    try:
        stored = await stored_segments_of(session, name)
    except AquiferError as error:
        text = (
            f"there is no topic {name!r} in metadata, and searching the store for an Apache Kafka "
            f"topic failed: {error.message}"
        )
        raise type(error)(text, reason=error.reason, metadata=error.metadata) from error
    return [segment.topic_id_partition for segment in stored]
