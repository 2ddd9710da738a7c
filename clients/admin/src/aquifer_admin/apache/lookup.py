"""Finds a topic by name, whichever cluster has it."""

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_core.errors import ErrorReason, InvalidRequestError, RemoteResourceNotFoundError

from aquifer_admin.apache.reader import read_apache
from aquifer_admin.apache.view import Apache, ApacheLog, ApacheTopic
from aquifer_admin.cluster.lookup import has_broker_nodes, partitions_of
from aquifer_admin.services.connection import Session


async def find_apache_topic(
    session: Session, nodes: pb.ClusterSnapshot, name: str, topic_id: str | None
) -> tuple[ApacheTopic | None, Apache]:
    """The topic and the view that contains it. The topic is None if it is on broker nodes or does not exist.

    `--bootstrap` chooses among Apache Kafka clusters, and an existing topic comes before a deleted one.

    Raises:
        InvalidRequestError: several topics have the name.
        AquiferError: only the cluster at `--bootstrap` could have the topic, and it cannot be asked.
    """
    ours = next((topic.topic_id for topic in nodes.topics if topic.name == name), None)
    if ours is not None and topic_id in (None, ours):
        return None, Apache()
    view = await read_apache(session, nodes, name)
    found = [topic for topic in view.topics if topic_id in (None, topic.topic_id)]
    found = [topic for topic in found if not topic.is_gone] or found
    if asked := view.asked:
        found = [topic for topic in found if topic.cluster_id == asked.cluster_id] or found
    if found[1:]:
        named = (f"{topic.topic_id} in cluster {topic.cluster_id or 'unknown'}" for topic in found)
        raise InvalidRequestError(
            f"several topics are called {name!r}: {', '.join(named)}; choose one with --topic-id or --bootstrap"
        )
    if found or has_broker_nodes(nodes):
        return next(iter(found), None), view
    if view.problem:
        raise view.problem
    if view.asked is None and view.clusters:
        raise RemoteResourceNotFoundError(
            f"no broker of Apache Kafka tiers a topic {name!r}; add --bootstrap to find an untiered one",
            reason=ErrorReason.TOPIC_NOT_FOUND,
            metadata={"topic": name},
        )
    return None, view


def logs_of(topic: ApacheTopic, partition: int | None) -> list[ApacheLog]:
    """All logs of a topic, or the one asked for.

    Raises:
        RemoteResourceNotFoundError: the topic has no such partition.
    """
    wanted = {info.partition for info in partitions_of(topic.known, partition)}
    return [log for log in topic.logs if log.where.partition in wanted]
