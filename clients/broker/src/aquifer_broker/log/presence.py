"""What it means to a broker that a topic is in the trash.

Other modules do not test for that, and use a `Presence` instead.
"""

from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.ids import KafkaUuid

type Slot = str | KafkaUuid


class Presence(NamedTuple):
    """Whether a topic is `LIVE`, or `DELETED` and hidden in the trash.

    Topics of both presences are replicated, elect leaders, move and are tiered.

    Attributes:
        owns_name: Requests, directories and checkpoint files find the topic by its name. Otherwise
            another topic may have that name.
        has_clients: The topic's logs count in lag and usage. Otherwise they open after other logs,
            and keep no file open between two uses.
        expires: Retention and compaction apply.
        is_audited: The manager's audit records where the topic's logs end, and what cannot be read.
            Otherwise the partitions' leaders report that.
    """

    owns_name: bool
    has_clients: bool
    expires: bool
    is_audited: bool

    def slot(self, topic_id: KafkaUuid, name: str) -> Slot:
        """Returns what a topic is hosted under: its name, or else its id, where no client finds it."""
        return name if self.owns_name else topic_id


LIVE: Final = Presence(owns_name=True, has_clients=True, expires=True, is_audited=True)
DELETED: Final = Presence(owns_name=False, has_clients=False, expires=False, is_audited=False)


def presence_of(topic: TopicInfo) -> Presence:
    """Returns a topic's presence. A log has it in its config."""
    return DELETED if topic.is_hidden else LIVE
