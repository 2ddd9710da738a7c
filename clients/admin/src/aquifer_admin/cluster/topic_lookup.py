"""Resolves topic names across all clusters that share the services."""

from aquifer.common.v1 import partition_pb2, segment_pb2
from aquifer_core.errors import AquiferError, ErrorReason, RemoteResourceNotFoundError
from aquifer_rpc.kafka_reports import replicas_of

from aquifer_admin.cluster.lookup import partitions_of, read_remote_partitions, topic_in
from aquifer_admin.cluster.reports import read_reports
from aquifer_admin.services.connection import Session

# A listing reads every manifest.
_LISTING_S = 600.0


async def locate_partitions(
    session: Session, name: str | None, partition: int | None, topic_id: str | None = None
) -> list[partition_pb2.TopicIdPartition]:
    """The matching partitions of every topic with a name; None matches everything.

    Raises:
        RemoteResourceNotFoundError: a topic was named, and nothing matches.
    """
    peer = session.metadata
    snapshot = await peer.snapshot()
    found = [where for topic in snapshot.topics for where in partitions_of(topic)]
    found += [row.partition for row in await read_remote_partitions(peer, name or "")]
    found += [
        partition_pb2.TopicIdPartition(
            topic_id=replica.topic.topic_id,
            topic=replica.topic.name,
            partition=replica.state.partition,
        )
        for broker in await read_reports(peer)
        for replica in replicas_of(broker)
    ]
    found = [where for where in found if name in (None, where.topic)]
    if name is not None and not found:
        found = await _stored_partitions(session, name) or partitions_of(topic_in(snapshot, name))
    ids = sorted({where.topic_id for where in found})
    if topic_id is not None and topic_id not in ids:
        raise RemoteResourceNotFoundError(
            f"no topic {name!r} has id {topic_id}; use one of {', '.join(ids)}",
            reason=ErrorReason.TOPIC_NOT_FOUND,
        )
    unique = {
        (where.topic_id, where.partition): where
        for where in found
        if topic_id in (None, where.topic_id)
    }
    matching = [unique[key] for key in sorted(unique) if partition in (None, key[1])]
    if name is not None and not matching:
        raise RemoteResourceNotFoundError(
            f"topic {name!r} has no partition {partition}; the highest is {max(key[1] for key in unique)}",
            reason=ErrorReason.PARTITION_NOT_FOUND,
            metadata={"topic": name},
        )
    return matching


async def stored_segments(
    session: Session, prefix: str, timeout_s: float = _LISTING_S
) -> list[segment_pb2.StoredSegment]:
    """The segments in the store whose keys start with a prefix."""
    listing = await session.storage.list_stored_segments.within(timeout_s)(prefix=prefix)
    return [response.segment for response in listing]


async def _stored_partitions(session: Session, name: str) -> list[partition_pb2.TopicIdPartition]:
    try:
        stored = await stored_segments(session, f"{name}-")
    except AquiferError as error:
        text = f"there is no topic {name!r} in metadata, and searching the store for an Apache Kafka topic failed: {error.message}"
        raise type(error)(text, reason=error.reason, metadata=error.metadata) from error
    found = (segment.metadata.segment_id.topic_id_partition for segment in stored)
    return [where for where in found if where.topic == name]
