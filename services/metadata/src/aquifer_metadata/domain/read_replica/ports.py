"""The ports behind ReplicaSourceService and ReadReplicaService, whose contracts document each method."""

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from aquifer_core.cluster_metadata.read_replica import (
    EpochFloor,
    SourceChanges,
    SourceRange,
    SourceTopic,
    SourceTopics,
)
from aquifer_core.ids import KafkaUuid


class ReadReplicaState(NamedTuple):
    """A read replica's source, and its last encoded report with that report's age."""

    source_cluster_id: str = ""
    report: bytes = b""
    age_ms: int = 0


class RecentReport(NamedTuple):
    """The encoded report of a broker of Apache Kafka.

    Attributes:
        age_ms: The most time that can have passed since the report was measured. It also covers the
            reports of the other running brokers that have the topics in `topic_ids`.
        topic_ids: The requested topics that belong to the broker's cluster.
    """

    report: bytes
    age_ms: int
    topic_ids: Sequence[KafkaUuid]


class ReadReplicaSource(Protocol):
    """The database of the cluster that a read replica follows."""

    async def topics(self, cluster_id: str) -> SourceTopics:
        """Returns the tiered topics of a cluster; an empty id selects the only one."""

    async def ranges(self, partitions: Sequence[tuple[KafkaUuid, int]]) -> list[SourceRange]:
        """Returns the offsets of each partition that a read replica may serve."""

    async def changes(self, cursor: int) -> SourceChanges:
        """Returns the partitions whose range may have changed. See `ListSourceChanges`."""

    async def recent_reports(
        self, topic_ids: Sequence[KafkaUuid], within_ms: int
    ) -> list[RecentReport]:
        """Returns the reports of the Apache Kafka brokers that have one of the topics.

        Only reports that arrived in the last `within_ms` count.
        """


class ReadReplicaStore(Protocol):
    """The read replica's own database."""

    async def bind(self, source_cluster_id: str) -> None:
        """Makes an unused database that of a read replica of this source."""

    async def alter(
        self,
        broker_epoch: int,
        removed: Sequence[KafkaUuid],
        topics: Sequence[SourceTopic],
        floors: Sequence[EpochFloor],
    ) -> int:
        """Changes the read replica's topics, and returns the cluster version.

        It removes the topics in `removed`, adds or extends those in `topics`, and raises leader
        epochs to the minimums in `floors`. See `AlterReplicaTopics`.
        """

    async def report(self, report: bytes) -> None:
        """Replaces the brokers' report on the source."""

    async def state(self) -> ReadReplicaState:
        """Returns the source and the last report; both are empty if the cluster is not a read replica."""
