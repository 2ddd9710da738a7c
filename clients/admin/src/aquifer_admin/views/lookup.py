"""Reads the clusters that share the services, and chooses the view of a topic.

A *view* (`ClusterView`) is the command's way to query one cluster. `Clusters.nodes` is the view of
Aquifer's broker nodes, and `Clusters.of_kafka` has one for each Apache Kafka cluster.
"""

from aquifer_core.cluster_metadata.topology import TopicInfo

from aquifer_admin.apache.lookup import find_apache_topic, unconfirmed_notices
from aquifer_admin.apache.model import Apache
from aquifer_admin.apache.reader import read_apache
from aquifer_admin.cluster.lookup import find_topic, hidden_topic
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Snapshot
from aquifer_admin.views.apache_kafka import ApacheView
from aquifer_admin.views.cluster_view import ClusterView
from aquifer_admin.views.nodes import NodeView


class Clusters:
    """The broker nodes and all Apache Kafka clusters.

    Attributes:
        apache: what was read of Apache Kafka, for the checks that apply only to it.
        unconfirmed_notices: those of `notices` that say which segment metadata may be outdated.
        notices: what is missing from the views, and why; one sentence each.
    """

    def __init__(self, session: Session, snapshot: Snapshot, apache: Apache | None = None) -> None:
        self.apache = apache or Apache()
        self.nodes = NodeView(session, snapshot)
        self.of_kafka = [ApacheView(session, cluster) for cluster in self.apache.clusters]
        self.views: list[ClusterView] = [self.nodes, *self.of_kafka]
        self.unconfirmed_notices = unconfirmed_notices(self.apache.topics, snapshot)
        self.notices = [
            *self.apache.failure_notices,
            *self.apache.unasked_notices,
            *self.apache.unknown_notices,
            *self.unconfirmed_notices,
        ]


async def read_clusters(
    session: Session,
    topic: str | None = None,
    snapshot: Snapshot | None = None,
    *,
    logs: bool = True,
) -> Clusters:
    """Reads the broker nodes' cluster and all Apache Kafka clusters.

    Args:
        topic: limits Apache Kafka's topics to those with this name.
        snapshot: the broker nodes' metadata, if the caller has already read it.
        logs: if false, Apache Kafka's offsets and sizes come only from its brokers' reports.
    """
    snapshot = snapshot or await session.metadata.snapshot()
    return Clusters(session, snapshot, await read_apache(session, snapshot, topic, logs=logs))


async def find_view(
    session: Session, name: str, topic_id: str | None, *, or_hidden: bool = False
) -> tuple[TopicInfo, ClusterView, Clusters]:
    """Finds a topic in any cluster, and returns it with its cluster's view and the clusters that were read.

    It searches the trash first, but only with `or_hidden`, then Apache Kafka, and then the broker
    nodes.

    Raises:
        RemoteResourceNotFoundError: there is no such topic.
        InvalidRequestError: several topics have the name, and neither `topic_id` nor `--bootstrap` chooses one.
    """
    snapshot = await session.metadata.snapshot()
    if or_hidden and (hidden := hidden_topic(snapshot, name, topic_id)):
        clusters = Clusters(session, snapshot)
        return hidden, clusters.nodes, clusters
    found, apache = await find_apache_topic(session, snapshot, name, topic_id)
    clusters = Clusters(session, snapshot, apache)
    if found is None:
        topic = await find_topic(session.metadata, name, topic_id, snapshot=snapshot)
        return topic, clusters.nodes, clusters
    view = next(view for view in clusters.of_kafka if view.kafka_cluster_id == found.cluster_id)
    return found.info, view, clusters
