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
    """A topic of Apache Kafka that has remote segments; see the message `KafkaTopic`."""

    topic_id: str
    name: str
    cluster_id: str
    segments: int = 0
    other_plugin_segments: int = 0
    unchecked_segments: int = 0
    is_restored: bool = False


class RestoredTopic(NamedTuple):
    """A topic that only read replicas serve; see the message `RestoredKafkaTopic`."""

    topic_id: KafkaUuid
    name: str
    cluster_id: str
    source_topic_id: KafkaUuid


class LedPartition(NamedTuple):
    """A leader's reported log, as far as read replicas need it. `latest_epochs` has pairs of epoch and start offset."""

    topic_id: KafkaUuid
    partition: int
    topic: str
    leader_epoch: int
    log_start_offset: int
    latest_epochs: Sequence[tuple[int, int]]


class FinalLogStart(NamedTuple):
    """The log start of a former leader; see the message `FinalLogStart`."""

    topic_id: KafkaUuid
    partition: int
    leader_epoch: int
    log_start_offset: int


class KafkaClusters(Protocol):
    """What is known of Apache Kafka clusters."""

    async def report(
        self,
        cluster_id: str,
        broker_id: int,
        topic_ids: Sequence[KafkaUuid],
        report: bytes,
        led: Sequence[LedPartition] = (),
        *,
        final_starts: Sequence[FinalLogStart] = (),
        rested_ms: int = 0,
        previous_revision: int = 0,
        has_authorizer: bool | None = None,
    ) -> int:
        """Replaces a broker's report, and returns the new report's revision.

        If `previous_revision` is given and is not the stored revision, it changes nothing and
        returns 0.

        It also stores the logs that the broker leads (`led`) and the log starts of those that it
        has ceased to lead (`final_starts`), unless another cluster or a later leader has the
        partition. `rested_ms` dates the report: it is the time from the response to the broker's
        previous report until the broker began to measure this one.
        """

    async def report_unchanged(
        self, cluster_id: str, broker_id: int, revision: int, *, rested_ms: int
    ) -> bool:
        """Renews the time of a broker's stored report; returns False if its revision is not `revision`."""

    async def revisions(self, within_ms: int) -> object:
        """Returns a value with which a caller can detect changes without reading the reports.

        The value stays equal until a report changes, comes or goes, or its age passes `within_ms`.
        """

    async def claim(self, cluster_id: str, topic_ids: Sequence[KafkaUuid]) -> dict[str, str]:
        """Claims the topics without an owner, and returns the other clusters that own the rest."""

    async def record_empty_indexes(self, cluster_id: str, segment_ids: Sequence[KafkaUuid]) -> None:
        """Notes that finished segments of a cluster's topics have no transaction index."""

    def reports(self) -> AsyncIterator[StoredReport]:
        """Yields every broker's last report, sorted by cluster id and broker id."""

    def topics(self, name: str, *, with_counts: bool) -> AsyncIterator[list[KafkaTopic]]:
        """Pages of the topics with segments; an empty name selects all."""

    async def forget(self, cluster_id: str, broker_id: int | None) -> tuple[list[int], int]:
        """Removes the report of a broker, or all reports and claims of a cluster.

        Returns the brokers whose reports were removed, and the number of released topics.
        """
