"""Names of topics and partitions, looked up in the cluster metadata."""

import asyncio
from collections.abc import Coroutine, Iterable, Sequence
from contextlib import suppress
from typing import Any, TypeVar

from aquifer.common.v1 import partition_pb2, segment_pb2
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as cluster_pb2
from aquifer.metadata.v1 import remote_store_service_pb2 as store_pb2
from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from aquifer_core.errors import (
    AquiferError,
    ErrorReason,
    InvalidRequestError,
    PreconditionError,
    RemoteResourceNotFoundError,
)

from aquifer_admin.cluster.reports import read_reports
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Metadata
from aquifer_admin.services.peer import is_unsupported

T = TypeVar("T")

_MAX_CONCURRENT_CALLS = 16


def has_broker_nodes(snapshot: cluster_pb2.ClusterSnapshot) -> bool:
    """Whether one has ever registered. The list of brokers does not say: a stateless one leaves it when it stops."""
    return bool(snapshot.brokers or snapshot.topics or snapshot.removed_broker_epoch)


def is_expiration_paused(topic: cluster_pb2.Topic) -> bool:
    """Whether the topic's expiration awaits confirmation after a recovery."""
    return topic.configs.get(EXPIRATION_PAUSED, "").strip().lower() == "true"


async def find_topic(
    peer: Metadata,
    name: str,
    topic_id: str | None = None,
    *,
    snapshot: cluster_pb2.ClusterSnapshot | None = None,
) -> cluster_pb2.Topic:
    """A topic of the broker nodes' cluster.

    Raises:
        RemoteResourceNotFoundError: there is no such topic.
        InvalidRequestError: only Apache Kafka has the name; or `topic_id` is not its id, or is missing although another cluster uses the name too.
    """
    snapshot = snapshot or await peer.snapshot()
    if all(topic.name != name for topic in snapshot.topics) and await _reported_ids(peer, name):
        raise InvalidRequestError(
            f"topic {name!r} is Apache Kafka's, and this command applies only to broker nodes; use Kafka's own tools"
        )
    topic = topic_in(snapshot, name)
    if topic_id is None:
        remote = await read_remote_partitions(peer, name)
        others = {row.partition.topic_id for row in remote if row.has_segments}
        if others := (others | await _reported_ids(peer, name)) - {topic.topic_id}:
            raise InvalidRequestError(
                f"several topics are called {name!r}: {topic.topic_id} on the broker nodes, and {', '.join(sorted(others))}"
                f" elsewhere; for the first, add --topic-id={topic.topic_id}"
            )
    elif topic_id != topic.topic_id:
        raise InvalidRequestError(
            f"topic {name!r} on the broker nodes has id {topic.topic_id}, not {topic_id};"
            " manage topics of Apache Kafka with Kafka's tools"
        )
    return topic


async def _reported_ids(peer: Metadata, name: str) -> set[str]:
    topics = (topic for broker in await read_reports(peer) for topic in broker.report.topics)
    return {topic.topic_id for topic in topics if topic.name == name}


async def serves_only_apache_kafka(peer: Metadata) -> bool:
    """Whether brokers of Apache Kafka have reported, and no broker node has ever registered."""
    return bool(await read_reports(peer)) and not has_broker_nodes(await peer.snapshot())


async def require_unambiguous(peer: Metadata, name: str, topic_id: str | None) -> None:
    """Check a name like `find_topic`, but leave a missing topic for the service to report."""
    with suppress(RemoteResourceNotFoundError):
        await find_topic(peer, name, topic_id)


async def read_remote_partitions(
    peer: Metadata, name: str
) -> list[store_pb2.ListRemotePartitionsResponse]:
    """Tiered partitions of all topics with a name (empty: any), in any cluster. An older service lists none."""
    try:
        return await peer.list_remote_partitions(topic=name)
    except AquiferError as error:
        if is_unsupported(error):
            return []
        raise


def topic_in(snapshot: cluster_pb2.ClusterSnapshot, name: str) -> cluster_pb2.Topic:
    """A topic of a snapshot.

    Raises:
        RemoteResourceNotFoundError: there is no such topic.
    """
    for topic in snapshot.topics:
        if topic.name == name:
            return topic
    raise RemoteResourceNotFoundError(
        f"topic {name!r} does not exist; see `aquifer topics list`",
        reason=ErrorReason.TOPIC_NOT_FOUND,
        metadata={"topic": name},
    )


def partitions_of(
    topic: cluster_pb2.Topic, partition: int | None = None
) -> list[partition_pb2.TopicIdPartition]:
    """All partitions of a topic, or the one asked for.

    Raises:
        RemoteResourceNotFoundError: the topic has no such partition.
    """
    numbers = sorted(partition.partition for partition in topic.partitions)
    if partition is not None and partition not in numbers:
        raise RemoteResourceNotFoundError(
            f"topic {topic.name!r} has no partition {partition}; it has {len(numbers)}, numbered from 0",
            reason=ErrorReason.PARTITION_NOT_FOUND,
            metadata={"topic": topic.name},
        )
    return [
        partition_pb2.TopicIdPartition(topic_id=topic.topic_id, topic=topic.name, partition=number)
        for number in numbers
        if partition in (None, number)
    ]


async def find_partition(
    session: Session, topic: str, partition: int, topic_id: str | None = None
) -> partition_pb2.TopicIdPartition:
    """A partition by the name of its topic.

    Raises:
        RemoteResourceNotFoundError: there is no such topic or partition.
    """
    found = await find_topic(session.metadata, topic, topic_id)
    return partitions_of(found, partition)[0]


async def read_segments(
    peer: Metadata, partition: partition_pb2.TopicIdPartition
) -> list[segment_pb2.RemoteLogSegmentMetadata]:
    """Every segment of a partition that metadata knows, by start offset."""
    pages = await peer.list_remote_log_segments(topic_id_partition=partition)
    return [segment for page in pages for segment in page.segments]


def needs_postgresql(error: AquiferError) -> bool:
    """Whether a request for segments was rejected because their metadata is in the metadata topic."""
    return (
        isinstance(error, PreconditionError) and error.reason is ErrorReason.INVALID_CONFIGURATION
    )


async def read_segments_at(
    peer: Metadata, partition: partition_pb2.TopicIdPartition, at_ms: int
) -> list[segment_pb2.RemoteLogSegmentMetadata]:
    """A partition's segments as they were at a past time.

    Raises:
        OffsetOutOfRangeError: the history does not reach back that far.
    """
    pages = await peer.list_remote_log_segments_at(topic_id_partition=partition, timestamp_ms=at_ms)
    return [segment for page in pages for segment in page.segments]


async def read_segments_of_all(
    peer: Metadata,
    partitions: Sequence[partition_pb2.TopicIdPartition],
    at_ms: int | None = None,
) -> list[list[segment_pb2.RemoteLogSegmentMetadata]]:
    """Current or past segments of many partitions, in order, with bounded concurrency."""
    return await in_parallel(
        read_segments(peer, partition)
        if at_ms is None
        else read_segments_at(peer, partition, at_ms)
        for partition in partitions
    )


async def in_parallel(calls: Iterable[Coroutine[Any, Any, T]]) -> list[T]:
    """Returns results in call order. The first failure cancels the rest and is raised unwrapped."""
    slots = asyncio.Semaphore(_MAX_CONCURRENT_CALLS)
    coroutines = list(calls)

    async def in_slot(call: Coroutine[Any, Any, T]) -> T:
        async with slots:
            return await call

    try:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(in_slot(call)) for call in coroutines]
    except ExceptionGroup as failures:
        raise failures.exceptions[0] from None
    finally:
        # Close the coroutines that never started, to avoid "never awaited" warnings.
        for call in coroutines:
            call.close()
    return [task.result() for task in tasks]
