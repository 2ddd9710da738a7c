"""Updates a cluster manifest from hand-overs, the records that a conversion stores in the bucket
when it seals a topic.
"""

from collections.abc import Sequence
from operator import attrgetter

from aquifer_core.cluster_metadata.hand_over import HandOver, SealedLog, latest_logs
from aquifer_core.config.conversion import conversion_of
from aquifer_core.ids import TopicIdPartition

from aquifer_metadata.adapters.postgres.cluster.rows import to_uuid
from aquifer_metadata.adapters.postgres.recovery.manifest import ClusterManifest


def apply_hand_overs(
    manifest: ClusterManifest, hand_overs: Sequence[HandOver]
) -> dict[TopicIdPartition, SealedLog]:
    """Updates the manifest's topics from newer hand-overs, so that their conversions resume.

    A topic, even one in the trash, gets the configs of any hand-over that is newer than the
    manifest.

    Returns:
        The sealed logs, by partition, whose start offsets the caller must restore because the
            manifest may lack them. They come from the hand-overs that are newer than the manifest,
            and from the hand-overs of topics that are still being converted. The result can have
            topics and partitions that are not in the manifest.
    """
    topics = {topic.topic_id: topic for topic in manifest.topics}
    trash = {trashed.topic_id: trashed for trashed in manifest.trash}
    needed = []
    for hand_over in sorted(hand_overs, key=attrgetter("version")):
        topic_id = to_uuid(hand_over.topic_id)
        topic = topics.get(topic_id) or trash.get(topic_id)
        is_newer = hand_over.version > manifest.version
        if topic is not None and is_newer:
            topic.configs = dict(hand_over.configs)
        if is_newer or (topic is not None and conversion_of(topic.configs)):
            needed.append(hand_over)
    return latest_logs(needed)
