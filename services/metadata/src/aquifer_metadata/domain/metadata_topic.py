"""Rules that protect the metadata topic, and the port behind MetadataTopicService.

The metadata topic is a Kafka topic that holds the metadata of remote segments in place of
PostgreSQL. Its config `STATE_CONFIG` holds its state, and it is *in use* until that state is
RETIRED.
"""

from collections.abc import Mapping, Sequence
from typing import Final, Protocol

from aquifer_core.cluster_metadata.metadata_topic import STATE_CONFIG, PartitionSnapshot, TopicState
from aquifer_core.cluster_metadata.topology import BrokerInfo, NewTopic, TopicInfo
from aquifer_core.config.topic import DISKLESS_ENABLE, REMOTE_STORAGE_ENABLE, UNCLEAN_ELECTION
from aquifer_core.errors import ErrorReason, InvalidConfigurationError, InvalidRequestError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.state import RemotePartitionDeleteState

_FIXED: Final = {"cleanup.policy": "delete", "retention.ms": "-1", "retention.bytes": "-1"}
_PROTECTED: Final = (*_FIXED, REMOTE_STORAGE_ENABLE, DISKLESS_ENABLE, UNCLEAN_ELECTION)
_NEXT: Final = {
    TopicState.NEW: TopicState.ACTIVE,
    TopicState.EXPORTING: TopicState.ACTIVE,
    TopicState.ACTIVE: TopicState.IMPORTING,
}


def initial_configs(state: TopicState, replication_factor: int) -> dict[str, str]:
    """Returns the configs of a new metadata topic.

    Every record is flushed, because brokers delete a local segment once a record in this topic says
    that the segment is tiered.
    """
    return _FIXED | {
        STATE_CONFIG: state.value,
        "flush.messages": "1",
        "max.message.bytes": str(8 << 20),
        "min.insync.replicas": "2" if replication_factor > 2 else "1",
    }


def check_transition(source: TopicState, target: TopicState) -> None:
    """Raises `InvalidRequestError` for a state change outside the life cycle."""
    if target not in (_NEXT.get(source), TopicState.RETIRED):
        raise InvalidRequestError(f"the metadata topic cannot move from {source} to {target}")


def check_protected_configs(before: Mapping[str, str], after: Mapping[str, str]) -> None:
    """Raises `InvalidConfigurationError` for a change that could lose segment metadata."""
    keys = (STATE_CONFIG, *_PROTECTED) if _is_in_use(before) else (STATE_CONFIG,)
    for key in keys:
        if before.get(key) != after.get(key):
            raise InvalidConfigurationError(
                f"{key} is managed by the cluster to protect segment metadata; leave it unchanged",
                metadata={"key": key},
            )


def in_use_error(name: str, configs: Mapping[str, str]) -> InvalidRequestError | None:
    """Returns the error for deleting or extending a topic that holds segment metadata; else None."""
    if not _is_in_use(configs):
        return None
    return InvalidRequestError(
        f"topic {name!r} holds the metadata of all remote segments and cannot be deleted or"
        " repartitioned; move the metadata with `aquifer metadata import --bootstrap-server HOST:PORT` first",
        reason=ErrorReason.INVALID_TOPIC,
        metadata={"topic": name},
    )


def _is_in_use(configs: Mapping[str, str]) -> bool:
    return configs.get(STATE_CONFIG, TopicState.RETIRED) != TopicState.RETIRED


class SegmentOwnership(Protocol):
    """Keeps PostgreSQL from answering for segments whose metadata is in the topic."""

    async def check(self, partitions: Sequence[TopicIdPartition], *, write: bool) -> None:
        """Raises `PreconditionError` if the topic owns one of the partitions."""


class MetadataTopicStore(Protocol):
    """The operations of MetadataTopicService, whose contract documents them."""

    async def describe(self) -> tuple[TopicInfo | None, list[BrokerInfo]]:
        """The topic and the live brokers."""

    async def create(self, new: NewTopic, *, validate_only: bool) -> None:
        """Creates the topic for a cluster without segments."""

    async def begin_export(self, new: NewTopic) -> None:
        """Creates the topic as the target of an export."""

    async def set_state(
        self, topic_id: KafkaUuid, source: TopicState, target: TopicState, checksum: int | None
    ) -> None:
        """Moves the topic from the state `source` to `target`; fails if it is in neither."""

    async def deletion(
        self, tip: TopicIdPartition
    ) -> tuple[RemotePartitionDeleteState | None, int]:
        """Returns a remote partition's deletion state and its version."""

    async def partitions(self) -> list[tuple[TopicIdPartition, int, int]]:
        """The cluster's remote partitions with their versions and leader epochs."""

    async def replace(
        self, topic_id: KafkaUuid, state: TopicState, page: PartitionSnapshot
    ) -> None:
        """Stores a page of a partition's metadata."""
