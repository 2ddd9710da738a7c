"""The topic that holds a cluster's segment metadata instead of PostgreSQL.

The metadata service marks it with the config `STATE_CONFIG`, which is the one record of which back end a cluster uses.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.errors import ErrorReason, PreconditionError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.segment import RemoteLogSegmentMetadata

DEFAULT_NAME: Final = "__remote_log_metadata"
DEFAULT_PARTITIONS: Final = 50
DEFAULT_REPLICATION_FACTOR: Final = 3
STATE_CONFIG: Final = "aquifer.metadata.topic.state"
METADATA_TOPIC_FEATURE: Final = "metadata-topic"
"""Registered by brokers that are configured for the topic."""
STATE_CACHE_S: Final = 3.0
"""How long a replica of the metadata service may take to notice that PostgreSQL no longer owns the segments."""

TOPIC_MANAGER: Final = "aquifer_client.TopicBasedRemoteLogMetadataManager"
USE_TOPIC: Final = (
    "remove remote.log.metadata.manager.class.name from the brokers and set"
    f" AQUIFER_MANAGER_METADATA__CLASS_NAME={TOPIC_MANAGER}"
)
USE_POSTGRESQL: Final = (
    "set remote.log.metadata.manager.class.name=aquifer_client.GrpcRemoteLogMetadataManager"
    " on the brokers and leave AQUIFER_MANAGER_METADATA__CLASS_NAME unset"
)


class TopicState(StrEnum):
    """Life cycle of the metadata topic, which decides where segment metadata is kept.

    ::

        NEW or EXPORTING -> ACTIVE -> IMPORTING -> RETIRED

    A broker creates the topic as NEW in a cluster without segments, and the topic becomes ACTIVE
    once its partitions are initialized. `aquifer metadata export` creates it as EXPORTING, in which
    PostgreSQL still answers reads, and makes it ACTIVE if PostgreSQL's metadata has not changed
    meanwhile. `aquifer metadata import` moves it to IMPORTING, seals it against writes, copies its
    contents to PostgreSQL, and makes it RETIRED. Any state can also move directly to RETIRED, which
    cancels an export or lets a rebuild replace the topic. PostgreSQL takes the cluster's segment
    writes only while the topic is absent or RETIRED.

    The back end that is not in use refuses requests, because an empty or stale answer could make a
    manager delete live objects. The cost is that no copy or deletion can be recorded during a move.
    """

    NEW = "new"
    EXPORTING = "exporting"
    ACTIVE = "active"
    IMPORTING = "importing"
    RETIRED = "retired"


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionSnapshot:
    """A partition's offsets and a page of its segments, on their way to the other back end."""

    topic_id_partition: TopicIdPartition
    segments: Sequence[RemoteLogSegmentMetadata] = ()
    earliest_log_offset: int | None = None
    highest_offsets: Mapping[int, int] = field(default_factory=dict)


def find_metadata_topic(topics: Iterable[TopicInfo]) -> TopicInfo | None:
    """The cluster's metadata topic, in any state."""
    return next((topic for topic in topics if STATE_CONFIG in topic.configs), None)


def state_of(topic: TopicInfo | None) -> TopicState:
    """A topic's state; no topic and an ordinary one count as retired."""
    return TopicState((topic.configs if topic else {}).get(STATE_CONFIG, TopicState.RETIRED))


def wrong_backend(message: str) -> PreconditionError:
    """The error for a caller that uses another back end than the cluster."""
    return PreconditionError(message, reason=ErrorReason.INVALID_CONFIGURATION)


def check_same_backend(*, broker_uses_topic: bool, manager_uses_topic: bool) -> None:
    """Raise `PreconditionError` if a broker and its manager keep segment metadata in different places."""
    if broker_uses_topic != manager_uses_topic:
        one, other = ("broker", "manager") if broker_uses_topic else ("manager", "broker")
        raise wrong_backend(
            f"the {one} keeps segment metadata in the metadata topic and the {other} does not;"
            f" either {USE_TOPIC}, or {USE_POSTGRESQL}"
        )
