"""Changes of the cluster as messages of bounded size."""

from collections.abc import Iterator, Mapping, MutableSequence
from typing import Final

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_core.cluster_metadata.topology import ClusterUpdate, TopicInfo
from aquifer_rpc.cluster_convert import broker_to_pb, topic_to_pb

PART_BYTES: Final = 1024 * 1024
"""A message ends with the topic that reaches this size; gRPC's default limit is 4 MiB."""
_PIECE_PARTITIONS: Final = 10_000


def change_to_pb(value: ClusterUpdate) -> pb.WatchClusterMetadataResponse:
    """A change as one message, whatever its size, for callers that do not accept parts."""
    whole = _without_topics(value)
    if value.topics:
        _topics_of(whole).extend(topic_to_pb(topic) for topic in value.topics)
    return whole


def change_parts(
    value: ClusterUpdate,
    part_bytes: int = PART_BYTES,
    piece_partitions: int = _PIECE_PARTITIONS,
) -> Iterator[pb.WatchClusterMetadataResponse]:
    """Splits a change into parts. A part exceeds the limit by at most one topic, or a piece of one."""
    part = _without_topics(value)
    size = 0
    for topic in value.topics:
        for piece in _pieces(topic, piece_partitions):
            if size >= part_bytes:
                part.continues = True
                yield part
                part, size = _next_part(part), 0
            _add(part, piece)
            size += piece.ByteSize()
    yield part


def _pieces(topic: TopicInfo, most: int) -> Iterator[pb.Topic]:
    """Splits a topic with too many partitions into pieces with the same id."""
    whole = topic_to_pb(topic)
    yield whole if len(topic.partitions) <= most else _piece(whole, 0, most)
    for first in range(most, len(topic.partitions), most):
        yield _piece(whole, first, most)


def _piece(whole: pb.Topic, first: int, most: int) -> pb.Topic:
    return pb.Topic(
        topic_id=whole.topic_id,
        name=whole.name,
        partitions=whole.partitions[first : first + most],
        configs=whole.configs,
    )


def _add(part: pb.WatchClusterMetadataResponse, piece: pb.Topic) -> None:
    topics = _topics_of(part)
    if topics and topics[-1].topic_id == piece.topic_id:
        topics[-1].partitions.extend(piece.partitions)
    else:
        topics.append(piece)


def _without_topics(value: ClusterUpdate) -> pb.WatchClusterMetadataResponse:
    response = pb.WatchClusterMetadataResponse(version=value.version, wal_epoch=value.wal_epoch)
    if value.wal_floor >= 0:
        response.wal_floor = value.wal_floor
    if value.is_snapshot:
        response.snapshot.CopyFrom(
            pb.ClusterSnapshot(
                cluster_id=value.cluster_id or "",
                brokers=map(broker_to_pb, value.brokers),
                broker_configs=_configs_to_pb(value.broker_configs),
            )
        )
    elif value != ClusterUpdate(version=value.version):
        response.delta.CopyFrom(
            pb.ClusterDelta(
                brokers=map(broker_to_pb, value.brokers),
                deleted_topic_ids=map(str, value.deleted_topic_ids),
                broker_configs=_configs_to_pb(value.broker_configs),
            )
        )
    return response


def _next_part(part: pb.WatchClusterMetadataResponse) -> pb.WatchClusterMetadataResponse:
    """An empty part of the same change."""
    following = pb.WatchClusterMetadataResponse(version=part.version)
    if part.HasField("snapshot"):
        following.snapshot.SetInParent()
    else:
        following.delta.SetInParent()
    return following


def _topics_of(
    part: pb.WatchClusterMetadataResponse,
) -> MutableSequence[pb.Topic]:
    return part.snapshot.topics if part.HasField("snapshot") else part.delta.topics


def _configs_to_pb(configs: Mapping[str, Mapping[str, str]]) -> dict[str, pb.BrokerConfigs]:
    return {name: pb.BrokerConfigs(configs=values) for name, values in configs.items()}
