"""The WAL catalog as the metadata service offers it."""

from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from aquifer_core.cluster_metadata.wal import PinReason, WalCatalog, WalFileId
from aquifer_core.ids import KafkaUuid, TopicIdPartition


class ManagedWalCatalog(WalCatalog, Protocol):
    """A `WalCatalog` with the operation that only operators use."""

    async def release_topic(self, topic_id: KafkaUuid) -> int:
        """Releases an unknown topic's pins and coordinated logs, and returns their number.

        Raises:
            InvalidRequestError: The topic exists, or a recovery or an undo may restore it.
        """


@dataclass(frozen=True, slots=True, kw_only=True)
class EpochPins:
    """The WAL epochs that one coordinated partition keeps from being deleted.

    Attributes:
        topic_id_partition: The name is empty if the topic is unknown.
        oldest_age_ms: Since the start of the oldest epoch.
        epochs: Inclusive ranges, which may overlap.
    """

    topic_id_partition: TopicIdPartition
    leader: int
    oldest_age_ms: int
    reason: PinReason
    epochs: Sequence[tuple[int, int]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Coordinators:
    """The running coordinators, and a few of the coordinated topics that lack a partition's log."""

    cluster_id: str
    addresses: Sequence[str]
    topics_without_log: Sequence[str]
    impediments: Mapping[str, str]


class JournalInspection(Protocol):
    """What operators see of the journal, checkpointed or not."""

    async def coordinators(self) -> Coordinators:
        """Describes the running coordinators, both owners and standbys."""

    async def pins(self, topic_id: KafkaUuid | None) -> list[EpochPins]:
        """The partitions that keep epochs, of one topic or of all."""

    def files(self, topic_id: KafkaUuid) -> AsyncIterator[tuple[int, Collection[WalFileId]]]:
        """Yields partition numbers with the files of their untiered, undeleted batches. Both can repeat."""

    async def newest_files(self) -> list[WalFileId]:
        """A few files that the journal keeps from being deleted, newest first."""
