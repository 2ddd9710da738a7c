"""The ports behind ReplicaSourceService and ReadReplicaService, whose contracts document each method."""

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from aquifer_core.cluster_metadata.read_replica import (
    EpochFloor,
    SourceRange,
    SourceTopic,
    SourceTopics,
)
from aquifer_core.ids import KafkaUuid


class ReadReplicaState(NamedTuple):
    """The fields of `DescribeReadReplicaResponse`, with the report encoded."""

    source_cluster_id: str = ""
    report: bytes = b""
    age_ms: int = 0


class ReadReplicaSource(Protocol):
    """The database of a source."""

    async def topics(self, cluster_id: str) -> SourceTopics:
        """See `ListSourceTopics`."""

    async def ranges(self, partitions: Sequence[tuple[KafkaUuid, int]]) -> list[SourceRange]:
        """See `DescribeSourceRanges`."""


class ReadReplicaStore(Protocol):
    """The database of a replica."""

    async def bind(self, source_cluster_id: str) -> None:
        """See `BindReadReplica`."""

    async def alter(
        self,
        broker_epoch: int,
        removed: Sequence[KafkaUuid],
        topics: Sequence[SourceTopic],
        floors: Sequence[EpochFloor],
    ) -> int:
        """See `AlterReplicaTopics`; returns the cluster version."""

    async def report(self, report: bytes) -> None:
        """Replaces the report."""

    async def state(self) -> ReadReplicaState:
        """Empty if the cluster is no read replica."""
