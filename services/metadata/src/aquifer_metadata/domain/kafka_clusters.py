"""The port behind KafkaClusterService, whose contract documents each method."""

from collections.abc import AsyncIterator, Mapping, Sequence
from typing import NamedTuple, Protocol

from aquifer_core.ids import KafkaUuid


class StoredReport(NamedTuple):
    """A broker's encoded report, with the fields of `ListKafkaBrokersResponse`."""

    report: bytes
    age_ms: int
    other_owners: Mapping[str, str]


class KafkaTopic(NamedTuple):
    """The fields of the message `KafkaTopic`."""

    topic_id: str
    name: str
    cluster_id: str
    segments: int = 0
    other_plugin_segments: int = 0
    unchecked_segments: int = 0
    is_restored: bool = False


class LedPartition(NamedTuple):
    """What read replicas need of a `ReportedLog`; `latest_epochs` has pairs of epoch and start offset."""

    topic_id: KafkaUuid
    partition: int
    topic: str
    leader_epoch: int
    log_start_offset: int
    latest_epochs: Sequence[tuple[int, int]]


class KafkaClusters(Protocol):
    """What is known of Apache Kafka clusters."""

    async def report(
        self,
        cluster_id: str,
        broker_id: int,
        topic_ids: Sequence[KafkaUuid],
        report: bytes,
        led: Sequence[LedPartition] = (),
    ) -> None:
        """Replaces a broker's report, and keeps `led` unless another cluster or a later leader has the partition."""

    async def claim(self, cluster_id: str, topic_ids: Sequence[KafkaUuid]) -> dict[str, str]:
        """Claims the topics without an owner, and returns the other clusters that own the rest."""

    def reports(self) -> AsyncIterator[StoredReport]:
        """By cluster id and broker id."""

    def topics(self, name: str, *, with_counts: bool) -> AsyncIterator[list[KafkaTopic]]:
        """Pages of the topics with segments; an empty name selects all."""

    async def forget(self, cluster_id: str, broker_id: int | None) -> tuple[list[int], int]:
        """Returns the brokers that had a report, and the number of released topics."""
