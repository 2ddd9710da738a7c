"""Looks up the broker nodes' topics and partitions by name.

Apache Kafka clusters may share the metadata service with the broker nodes, and may have topics with
the same names. A parameter `peer` is the client of that service.
"""

import asyncio
from collections.abc import Coroutine, Iterable
from contextlib import suppress
from typing import Any

from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.config.topic import is_true
from aquifer_core.errors import ErrorReason, InvalidRequestError, RemoteResourceNotFoundError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.text.escaping import shell_arguments, shortened

from aquifer_admin.services.metadata import IN_TRASH, Metadata, Snapshot

_MAX_CONCURRENT_CALLS = 16


def has_broker_nodes(snapshot: Snapshot) -> bool:
    """Whether a broker node has ever registered.

    The list of brokers is not enough, because a stateless broker is removed from the list when it
    stops. A topic, or the epoch of a removed broker, also proves that there was a broker node.
    """
    return bool(snapshot.brokers or snapshot.topics or snapshot.removed_broker_epoch)


def no_such_broker(broker_id: int, registered: Iterable[int]) -> RemoteResourceNotFoundError:
    """Returns the error for an id that no registered broker has."""
    known = sorted(registered)
    hint = f"the brokers are {shortened(str(known))}" if known else "none is, so start the brokers"
    return RemoteResourceNotFoundError(
        f"broker {broker_id} is not registered; {hint}",
        reason=ErrorReason.BROKER_NOT_FOUND,
        metadata={"brokerId": str(broker_id)},
    )


def is_expiration_paused(topic: TopicInfo) -> bool:
    """Whether the topic's expiration awaits confirmation after a recovery."""
    return is_true(topic.configs, EXPIRATION_PAUSED)


async def find_topic(
    peer: Metadata, name: str, topic_id: str | None = None, *, snapshot: Snapshot | None = None
) -> TopicInfo:
    """Returns the broker nodes' topic with a name. `topic_id` is needed if the name is ambiguous.

    Raises:
        RemoteResourceNotFoundError: there is no such topic.
        InvalidRequestError: only Apache Kafka has a topic with the name; or `topic_id` is not the
            topic's id; or `topic_id` is None although another cluster uses the name too.
    """
    snapshot = snapshot or await peer.snapshot()
    is_on_broker_nodes = any(topic.name == name for topic in snapshot.topics)
    if not is_on_broker_nodes and await _reported_ids(peer, name):  # Apache Kafka reports the name.
        raise InvalidRequestError(
            f"topic {name!r} is Apache Kafka's, and this command applies only to broker nodes; use Kafka's own tools"
        )
    topic = topic_in(snapshot, name)
    if topic_id is None:
        if others := await _other_ids(peer, topic):
            raise InvalidRequestError(
                f"several topics are called {name!r}: {topic.topic_id} on the broker nodes, and "
                f"{', '.join(sorted(others))} elsewhere; for the first, add "
                f"--topic-id={topic.topic_id}"
            )
    elif topic_id != str(topic.topic_id):
        raise InvalidRequestError(
            f"topic {name!r} on the broker nodes has id {topic.topic_id}, not {topic_id};"
            " manage topics of Apache Kafka with Kafka's tools"
        )
    return topic


def hidden_topic(snapshot: Snapshot, name: str, topic_id: str | None) -> TopicInfo | None:
    """Returns the topic in the trash that has both this name and this id, if there is one.

    Commands need the id of such a topic, because another topic may have taken its name.
    """
    named = (topic for topic in snapshot.hidden_topics if topic.name == name)
    return next((topic for topic in named if str(topic.topic_id) == topic_id), None)


def reached_by_id(snapshot: Snapshot) -> set[str]:
    """Returns the ids of the topics for which a command needs `--topic-id`."""
    return {str(topic.topic_id) for topic in snapshot.hidden_topics}


async def _other_ids(peer: Metadata, topic: TopicInfo) -> set[str]:
    """Returns the ids of other clusters' topics that have the same name as `topic`.

    Such a topic is known from its remote segments, or from a report of Apache Kafka.
    """
    remote = await peer.remote_partitions(topic.name)
    others = {str(where.topic_id) for where, has_segments in remote.items() if has_segments}
    others.discard(str(topic.topic_id))
    if others:
        # After a rebuild, the partitions of this cluster's deleted topics are listed too.
        pages = await peer.list_trashed_topics(topic=topic.name)
        others -= {deleted.topic_id for page in pages for deleted in page.topics}
    return others | (await _reported_ids(peer, topic.name) - {str(topic.topic_id)})


async def _reported_ids(peer: Metadata, name: str) -> set[str]:
    """Returns the ids of the topics called `name` that brokers of Apache Kafka report."""
    topics = (topic for broker in await peer.kafka_reports() for topic in broker.report.topics)
    return {topic.topic_id for topic in topics if topic.name == name}


async def serves_only_apache_kafka(peer: Metadata) -> bool:
    """Whether brokers of Apache Kafka have reported, and no broker node has ever registered."""
    return bool(await peer.kafka_reports()) and not has_broker_nodes(await peer.snapshot())


async def require_unambiguous(peer: Metadata, name: str, topic_id: str | None) -> None:
    """Raises the `InvalidRequestError` of `find_topic` if a name is ambiguous or Apache Kafka's.

    A missing topic is no error here; the service that gets the request reports that.
    """
    with suppress(RemoteResourceNotFoundError):
        await find_topic(peer, name, topic_id)


def topic_in(snapshot: Snapshot, name: str) -> TopicInfo:
    """Finds a topic in a snapshot.

    Raises:
        RemoteResourceNotFoundError: there is no such topic.
    """
    for topic in snapshot.topics:
        if topic.name == name:
            return topic
    remedy = "does not exist; see `aquifer topics list`"
    if any(topic.name == name for topic in snapshot.hidden_topics):
        remedy = f"is in the trash; `aquifer trash restore {shell_arguments(name)}` brings it back"
    raise RemoteResourceNotFoundError(
        f"topic {name!r} {remedy}", reason=ErrorReason.TOPIC_NOT_FOUND, metadata={"topic": name}
    )


def hosted_topics(snapshot: Snapshot) -> dict[str, TopicInfo]:
    """Returns the live and the hidden topics by name. A hidden topic's key is `NAME@trash:ID`."""
    hidden = {f"{topic.name}{IN_TRASH}{topic.topic_id}": topic for topic in snapshot.hidden_topics}
    return {topic.name: topic for topic in snapshot.topics} | hidden


def partitions_of(topic: TopicInfo, partition: int | None = None) -> list[TopicIdPartition]:
    """Returns all partitions of a topic, or the one asked for.

    Raises:
        RemoteResourceNotFoundError: the topic has no such partition.
    """
    numbers = [info.partition for info in topic.partitions]
    if partition is not None and partition not in numbers:
        raise RemoteResourceNotFoundError(
            f"topic {topic.name!r} has no partition {partition}; it has {len(numbers)}, numbered from 0",
            reason=ErrorReason.PARTITION_NOT_FOUND,
            metadata={"topic": topic.name},
        )
    return [topic.id_of(number) for number in numbers if partition in (None, number)]


async def in_parallel[T](calls: Iterable[Coroutine[Any, Any, T]]) -> list[T]:
    """Runs calls with bounded concurrency, and returns the results in order.

    The first failure cancels the rest and is raised unwrapped.
    """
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
