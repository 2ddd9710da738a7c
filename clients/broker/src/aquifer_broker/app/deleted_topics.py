"""Asks the metadata service what has become of deleted topics, and ends their metric series."""

from collections.abc import Collection
from typing import Final

from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.channel import Channel
from aquifer_rpc.telemetry.named_counters import end_topic_series

from aquifer_broker.cluster.view import ClusterChange, ClusterView
from aquifer_broker.log.trash_keeper import TopicFates

_DEADLINE_S: Final = 10.0
_IDS_PER_CALL: Final = 5_000


def end_series_of_deleted_topics(view: ClusterView, change: ClusterChange) -> None:
    """Ends the metric series of the topics that `change` deletes, or purges from the trash."""
    # A topic that has left the trash was either restored or purged.
    purged = (topic for topic in change.unhidden_topics if view.topic(topic.name) is None)
    for topic in (*change.deleted_topics, *purged):
        end_topic_series(topic.name)


async def ask_fates(channel: Channel, topic_ids: Collection[KafkaUuid]) -> TopicFates:
    """Asks the metadata service which of the topics are in the trash (`kept`) or deleted for good (`gone`).

    All others exist. This implements `AskFates`.
    """
    metadata, id_texts = MetadataServiceClient(channel), list(map(str, topic_ids))
    kept: set[KafkaUuid] = set()
    gone: set[KafkaUuid] = set()
    for start in range(0, len(id_texts), _IDS_PER_CALL):
        response = await metadata.get_topic_fates.within(_DEADLINE_S)(
            topic_ids=id_texts[start : start + _IDS_PER_CALL]
        )
        kept.update(map(KafkaUuid.parse, response.kept))
        gone.update(map(KafkaUuid.parse, response.gone))
    return TopicFates(kept=kept, gone=gone)
