"""Counts the segments of Apache Kafka's topics by the storage plugin that wrote them."""

from collections.abc import Sequence
from dataclasses import dataclass

from aquifer_admin.cluster.topic_lookup import stored_segments_of
from aquifer_admin.services.connection import Session
from aquifer_admin.views.lookup import read_clusters


@dataclass(frozen=True, slots=True, kw_only=True)
class PluginCounts:
    """A topic's finished segments. `other_plugin_segments` is None if Kafka keeps the segment metadata itself."""

    topic: str
    topic_id: str
    cluster_id: str | None
    aquifer_segments: int
    other_plugin_segments: int | None
    unchecked_segments: int = 0


async def count_by_plugin(
    session: Session, name: str | None
) -> tuple[list[PluginCounts], Sequence[str]]:
    """Counts the segments of all Apache Kafka topics, or of those called `name`.

    The counts come from the metadata service. If Kafka keeps a topic's segment metadata itself,
    only Aquifer's segments are counted, by listing the store.

    Returns:
        The counts in order of topic name, and sentences that tell the user what they may lack.
    """
    counts = {
        row.topic_id: PluginCounts(
            topic=row.name,
            topic_id=row.topic_id,
            cluster_id=row.cluster_id or None,
            aquifer_segments=row.segments - row.other_plugin_segments - row.unchecked_segments,
            other_plugin_segments=row.other_plugin_segments,
            unchecked_segments=row.unchecked_segments,
        )
        for row in await session.metadata.kafka_topics(name or "", counts=True)
    }
    clusters = await read_clusters(session, name, logs=False)
    notices = [*clusters.apache.failure_notices, *clusters.unconfirmed_notices]
    topics_without_metadata = [
        topic for topic in clusters.apache.topics if topic.why_segments_unknown
    ]
    for topic in topics_without_metadata:
        in_store = await stored_segments_of(session, topic.name)
        counts[topic.topic_id] = PluginCounts(
            topic=topic.name,
            topic_id=topic.topic_id,
            cluster_id=topic.cluster_id,
            aquifer_segments=sum(
                segment.topic_id_partition.topic_id == topic.info.topic_id for segment in in_store
            ),
            other_plugin_segments=None,
        )
    if topics_without_metadata:
        notices.append(
            "The segments of other plugins are unknown, because "
            f"{topics_without_metadata[0].why_segments_unknown}. Aquifer's are counted in its store."
        )
    elif not clusters.apache.clusters:
        notices.append(
            "No broker of Apache Kafka reports here. The segments of a cluster with Kafka's own "
            "metadata manager are unknown without --bootstrap."
        )
    return sorted(counts.values(), key=lambda row: row.topic), notices
