"""Finds a topic of Apache Kafka by name.

A parameter `nodes` is the metadata of Aquifer's own broker nodes, which may share the services with
Apache Kafka clusters.
"""

from collections.abc import Iterable
from contextlib import suppress

from aquifer_core.errors import (
    AquiferError,
    ErrorReason,
    InvalidRequestError,
    RemoteResourceNotFoundError,
)

from aquifer_admin.apache.model import Apache, ApacheLog, ApacheTopic
from aquifer_admin.apache.reader import read_apache
from aquifer_admin.cluster.lookup import has_broker_nodes, partitions_of
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Snapshot


async def find_apache_topic(
    session: Session, nodes: Snapshot, name: str, topic_id: str | None
) -> tuple[ApacheTopic | None, Apache]:
    """Returns the Apache Kafka topic with a name, and the clusters that were read to find it.

    The topic is None if it is on broker nodes or does not exist. Among topics with the same name,
    an existing one is preferred to a deleted one, and then one of the cluster at `--bootstrap`.

    Raises:
        InvalidRequestError: several topics have the name.
        AquiferError: only the cluster at `--bootstrap` could have the topic, and that cluster
            cannot be asked or the option was not given.
    """
    id_on_nodes = next((str(topic.topic_id) for topic in nodes.topics if topic.name == name), None)
    if id_on_nodes is not None and topic_id in (None, id_on_nodes):
        return None, Apache()
    apache = await read_apache(session, nodes, name)
    candidates = [topic for topic in apache.topics if topic_id in (None, topic.topic_id)]
    existing = [topic for topic in candidates if not topic.is_gone]
    candidates = existing or candidates
    if bootstrap_cluster := apache.asked:
        at_bootstrap = [
            topic for topic in candidates if topic.cluster_id == bootstrap_cluster.cluster_id
        ]
        candidates = at_bootstrap or candidates
    if len(candidates) > 1:
        named = (
            f"{topic.topic_id} in cluster {topic.cluster_id or 'unknown'}" for topic in candidates
        )
        raise InvalidRequestError(
            f"several topics are called {name!r}: {', '.join(named)}; choose one with --topic-id or --bootstrap"
        )
    if candidates:
        return candidates[0], apache
    if has_broker_nodes(nodes):
        return None, apache
    # Without broker nodes, only Apache Kafka can have the topic. Its plugin does not report every
    # topic, so the topic may exist unless the cluster at `--bootstrap` has answered.
    if apache.problem:
        raise apache.problem
    if apache.asked is None and (apache.clusters or await _is_in_store(session, name)):
        raise RemoteResourceNotFoundError(
            f"no broker of Apache Kafka reports a topic {name!r}; add --bootstrap to find a classic one, or one whose"
            " segment metadata Kafka keeps itself",
            reason=ErrorReason.TOPIC_NOT_FOUND,
            metadata={"topic": name},
        )
    return None, apache


def unconfirmed_notices(topics: Iterable[ApacheTopic], nodes: Snapshot) -> list[str]:
    """Returns a notice if the segments that the metadata service lists for a topic may be outdated.

    When no leader reports a tiered topic, Kafka may be keeping the topic's segment metadata itself.
    The metadata service then has only an old copy.
    """
    # A topic without a cluster id is skipped if there are broker nodes: it may be a topic of the
    # broker nodes that a rebuild has restored.
    of_kafka = (topic for topic in topics if topic.cluster_id or not has_broker_nodes(nodes))
    if not (names := [topic.name for topic in of_kafka if topic.is_unconfirmed]):
        return []
    more = f" and {len(names) - 1:,} more" if len(names) > 1 else ""
    return [
        f"No leader reports topic {names[0]}{more}. If Kafka keeps the segment metadata itself, this shows an"
        " outdated copy; --bootstrap tells."
    ]


async def _is_in_store(session: Session, name: str) -> bool:
    """Whether the store has a segment of a topic with this name; False also if it cannot be asked."""
    with suppress(AquiferError):
        async with session.storage.list_stored_segments.open(prefix=f"{name}-") as listing:
            async for response in listing:
                if response.segment.metadata.segment_id.topic_id_partition.topic == name:
                    return True
    return False


def logs_of(topic: ApacheTopic, partition: int | None) -> list[ApacheLog]:
    """Returns all logs of a topic, or the one asked for.

    Raises:
        RemoteResourceNotFoundError: the topic has no such partition.
    """
    wanted = {info.partition for info in partitions_of(topic.info, partition)}
    return [log for log in topic.logs if log.where.partition in wanted]
