"""Converts a change of the cluster, a snapshot or a delta, to watch messages of bounded size.

A change is sent as *parts*, and each part but the last has `continues` set. A part holds whole
*items*: a broker, one broker's configs, a batch of deleted topic ids, or a *piece* of a topic with
some of its partitions. An item that is too large for a part can be sent as *fragments*: slices of
its encoding, which the caller joins. A *partial* topic has only the partitions that have changed.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import asdict
from itertools import starmap
from typing import Any, Final

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_core.cluster_metadata.topology import ClusterUpdate, PartitionInfo
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.convert.cluster import broker_to_pb, partition_to_pb, topic_to_pb

PART_BYTES: Final = 1024 * 1024
"""The size of a part, unless one item alone is larger; gRPC's default limit is 4 MiB."""
_PIECE_PARTITIONS: Final = 10_000
_PIECE_IDS: Final = 10_000

_Content = pb.ClusterSnapshot | pb.ClusterDelta


def partial_topic_to_pb(topic_id: KafkaUuid, changed: Iterable[PartitionInfo]) -> pb.Topic:
    """A topic of which only these partitions have changed."""
    return pb.Topic(
        topic_id=str(topic_id), partitions=map(partition_to_pb, changed), is_partial=True
    )


def change_to_pb(
    value: ClusterUpdate, topics: Iterable[pb.Topic] | None = None
) -> pb.WatchClusterMetadataResponse:
    """Returns a change as one message, whatever its size, for callers that do not accept parts.

    `topics` are the change's whole and partial topics, if they are converted already.
    """
    whole = _first_part(value)
    if whole.WhichOneof("change"):  # A heartbeat has neither a snapshot nor a delta.
        content = _content_of(whole)
        content.brokers.extend(map(broker_to_pb, value.brokers))
        content.topics.extend(_topics(value) if topics is None else topics)
        for name, configs in value.broker_configs.items():
            content.broker_configs[name].CopyFrom(pb.BrokerConfigs(configs=configs))
        if not value.is_snapshot:
            whole.delta.deleted_topic_ids.extend(map(str, value.deleted_topic_ids))
    return whole


def change_parts(
    value: ClusterUpdate,
    part_bytes: int = PART_BYTES,
    piece_partitions: int = _PIECE_PARTITIONS,
    *,
    fragments: bool = False,
    topics: Iterable[pb.Topic] | None = None,
) -> Iterator[pb.WatchClusterMetadataResponse]:
    """Yields a change as parts of about `part_bytes` each.

    The configs of one resource are never spread over parts, because callers do not merge them.

    Args:
        value: The change.
        part_bytes: The size of a part, unless one item alone is larger.
        piece_partitions: The most partitions in one piece of a topic.
        fragments: Whether an item that is larger than a part is sent as fragments.
        topics: The change's whole and partial topics, if they are converted already.
    """
    part = _first_part(value)
    content_type = pb.ClusterSnapshot if value.is_snapshot else pb.ClusterDelta
    size_bytes = 0  # The size of the items in `part`.
    topics = _topics(value) if topics is None else topics
    for fields in _items(value, topics, part_bytes, piece_partitions):
        item = content_type(**fields)
        item_bytes = item.ByteSize()
        # A broker is never fragmented, because the authorizer must read it to redact it.
        needs_fragments = fragments and item_bytes > part_bytes and not item.brokers
        is_part_full = size_bytes > 0 and size_bytes + item_bytes > part_bytes
        if needs_fragments or is_part_full:
            part.continues = True
            yield part
            part, size_bytes = _next_part(value), 0
        if needs_fragments:
            yield from _fragments(value, item, part_bytes)
        else:
            _add(part, item)
            size_bytes += item_bytes
    yield part


def _topics(value: ClusterUpdate) -> Iterator[pb.Topic]:
    yield from map(topic_to_pb, value.topics)
    yield from starmap(partial_topic_to_pb, value.changed_partitions.items())


def _items(
    value: ClusterUpdate, topics: Iterable[pb.Topic], part_bytes: int, piece_partitions: int
) -> Iterator[Mapping[str, Any]]:
    """Yields the items that cannot be split across parts, as fields of a snapshot or delta."""
    for broker in value.brokers:
        yield {"brokers": [broker_to_pb(broker)]}
    for name, configs in value.broker_configs.items():
        yield {"broker_configs": {name: pb.BrokerConfigs(configs=configs)}}
    deleted = () if value.is_snapshot else value.deleted_topic_ids
    for first in range(0, len(deleted), _PIECE_IDS):
        yield {"deleted_topic_ids": map(str, deleted[first : first + _PIECE_IDS])}
    for topic in topics:
        for piece in _pieces(topic, part_bytes, piece_partitions):
            yield {"topics": [piece]}


def _pieces(whole: pb.Topic, part_bytes: int, max_partitions: int) -> Iterator[pb.Topic]:
    """Yields a topic whole, or in pieces with the same id if it is large.

    The first piece then has every field but the partitions, such as the configs and gaps. The later
    pieces have the partitions.
    """
    if len(whole.partitions) <= max_partitions and whole.ByteSize() <= part_bytes:
        yield whole
        return
    yield pb.Topic(
        **{key.name: value for key, value in whole.ListFields() if key.name != "partitions"}
    )
    largest_bytes = max((partition.ByteSize() for partition in whole.partitions), default=0)
    # A piece must fit a part even if each of its partitions is as large as the largest.
    max_partitions = max(1, min(max_partitions, part_bytes // (largest_bytes + 1)))
    for first in range(0, len(whole.partitions), max_partitions):
        partitions = whole.partitions[first : first + max_partitions]
        yield pb.Topic(topic_id=whole.topic_id, name=whole.name, partitions=partitions)


def _fragments(
    value: ClusterUpdate, item: _Content, part_bytes: int
) -> Iterator[pb.WatchClusterMetadataResponse]:
    """Encodes a part with only this item, and yields the encoding in slices of `part_bytes`."""
    part = _next_part(value)
    _add(part, item)
    encoded = part.SerializeToString()
    for first in range(0, len(encoded), part_bytes):
        yield pb.WatchClusterMetadataResponse(
            version=value.version, continues=True, fragment=encoded[first : first + part_bytes]
        )


def _add(part: pb.WatchClusterMetadataResponse, item: _Content) -> None:
    """Adds an item to a part. A further piece of the part's last topic extends that topic."""
    content: Any = _content_of(part)
    if item.topics and content.topics and content.topics[-1].topic_id == item.topics[0].topic_id:
        content.topics[-1].partitions.extend(item.topics[0].partitions)
    else:
        content.MergeFrom(item)


def _first_part(value: ClusterUpdate) -> pb.WatchClusterMetadataResponse:
    """Returns a change's first part, with the fields that are sent only once, and no items yet.

    A change that has nothing but a version is a heartbeat, and gets neither a snapshot nor a delta.
    """
    if value == ClusterUpdate(version=value.version):
        return pb.WatchClusterMetadataResponse(version=value.version)
    part = _next_part(value)
    part.wal_epoch = value.wal_epoch
    _content_of(part).defaults.extend(
        pb.ClusterDefault(**asdict(default)) for default in value.defaults
    )
    if value.wal_floor >= 0:  # The field stays unset if the change has no floor.
        part.wal_floor = value.wal_floor
    if value.is_snapshot:
        part.snapshot.cluster_id = value.cluster_id or ""
        part.snapshot.removed_broker_epoch = value.removed_broker_epoch
    else:
        part.delta.removed_broker_ids.extend(value.removed_broker_ids)
        part.delta.removed_broker_epoch = value.removed_broker_epoch
    return part


def _next_part(value: ClusterUpdate) -> pb.WatchClusterMetadataResponse:
    """An empty part of a change."""
    part = pb.WatchClusterMetadataResponse(version=value.version)
    (part.snapshot if value.is_snapshot else part.delta).SetInParent()
    return part


def _content_of(part: pb.WatchClusterMetadataResponse) -> _Content:
    return part.snapshot if part.HasField("snapshot") else part.delta
