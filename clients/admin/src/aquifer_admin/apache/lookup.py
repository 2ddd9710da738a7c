"""Finds a topic of Apache Kafka by name."""

from aquifer_core.errors import ErrorReason, InvalidRequestError, RemoteResourceNotFoundError

from aquifer_admin.apache.model import Apache, ApacheLog, ApacheTopic
from aquifer_admin.apache.reader import read_apache
from aquifer_admin.cluster.lookup import has_broker_nodes, partitions_of
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Snapshot


async def find_apache_topic(
    session: Session, nodes: Snapshot, name: str, topic_id: str | None
) -> tuple[ApacheTopic | None, Apache]:
    """Returns a topic of Apache Kafka with the clusters that were read. The topic is None if it is on broker nodes or does not exist.

    `--bootstrap` chooses among Apache Kafka clusters, and an existing topic comes before a deleted one.

    Raises:
        InvalidRequestError: several topics have the name.
        AquiferError: only the cluster at `--bootstrap` could have the topic, and it cannot be asked.
    """
    ours = next((str(topic.topic_id) for topic in nodes.topics if topic.name == name), None)
    if ours is not None and topic_id in (None, ours):
        return None, Apache()
    apache = await read_apache(session, nodes, name)
    found = [topic for topic in apache.topics if topic_id in (None, topic.topic_id)]
    found = [topic for topic in found if not topic.is_gone] or found
    if asked := apache.asked:
        found = [topic for topic in found if topic.cluster_id == asked.cluster_id] or found
    if found[1:]:
        named = (f"{topic.topic_id} in cluster {topic.cluster_id or 'unknown'}" for topic in found)
        raise InvalidRequestError(
            f"several topics are called {name!r}: {', '.join(named)}; choose one with --topic-id or --bootstrap"
        )
    if found or has_broker_nodes(nodes):
        return next(iter(found), None), apache
    if apache.problem:
        raise apache.problem
    if apache.asked is None and apache.clusters:
        raise RemoteResourceNotFoundError(
            f"no broker of Apache Kafka tiers a topic {name!r}; add --bootstrap to find an untiered one",
            reason=ErrorReason.TOPIC_NOT_FOUND,
            metadata={"topic": name},
        )
    return None, apache


def logs_of(topic: ApacheTopic, partition: int | None) -> list[ApacheLog]:
    """Returns all logs of a topic, or the one asked for.

    Raises:
        RemoteResourceNotFoundError: the topic has no such partition.
    """
    wanted = {info.partition for info in partitions_of(topic.info, partition)}
    return [log for log in topic.logs if log.where.partition in wanted]
