"""Measures the lag of groups in the partitions that this broker leads.

The leader knows the high watermark and the metadata service knows every group's position, so the
result depends neither on where a group is coordinated nor on whether it has members.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from aquifer_core.bounds.text import LAG_SERIES
from aquifer_core.cluster_metadata.lag import LagKind
from aquifer_core.ids import KafkaUuid

from aquifer_broker.cluster.ports import ClusterMetadata
from aquifer_broker.hosting.hosted_partitions import HostedPartitions
from aquifer_broker.hosting.partition import Partition
from aquifer_broker.lag.series import OTHER, Series, lags_by_series


@dataclass(frozen=True, slots=True, kw_only=True)
class _Measurement:
    partitions: Sequence[Partition] = ()
    lags: Mapping[Series, int] = field(default_factory=dict)


class _Ends(Mapping[KafkaUuid, Mapping[int, int]]):
    """The high watermarks of the partitions that this broker leads, by topic id and partition.

    A topic's high watermarks are read only when the topic is looked up.

    Attributes:
        measured: The partitions whose high watermark a lookup has returned.
    """

    def __init__(self, led: Mapping[KafkaUuid, Mapping[int, Partition]]) -> None:
        self.measured: list[Partition] = []
        self._led = dict(led)

    def __iter__(self) -> Iterator[KafkaUuid]:
        return iter(self._led)

    def __len__(self) -> int:
        return len(self._led)

    def __getitem__(self, topic_id: KafkaUuid) -> Mapping[int, int]:
        known = list(filter(_knows_end, self._led[topic_id].values()))
        self.measured += known
        return {hosted.info.partition: hosted.log.high_watermark for hosted in known}


class LagMonitor:
    """Holds the latest measurement of the lag of either consumer groups or share groups."""

    def __init__(
        self,
        kind: LagKind,
        *,
        node_id: int,
        partitions: HostedPartitions,
        metadata: ClusterMetadata,
    ) -> None:
        self.kind = kind
        self._node_id = node_id
        self._metadata = metadata
        self._latest = _Measurement()
        # Topic id -> partition number -> a partition that this broker leads.
        self._led: dict[KafkaUuid, dict[int, Partition]] = {}
        partitions.on_role_changed(self._note_role)
        for hosted in partitions.hosted():
            self._note_role(hosted)

    async def measure(self) -> None:
        """Measures the lags again. A failure leaves the measurement empty.

        Raises:
            AquiferError: The metadata service does not respond.
        """
        measurement = _Measurement()
        try:
            if self._led:
                measurement = await self._measure(_Ends(self._led))
        finally:
            self._latest = measurement

    def lags(self) -> dict[Series, int]:
        """Returns the measured lag of each group and topic. Any thread may call it.

        A lag is a sum over the partitions that this broker led at the last measurement. If it has
        stopped leading one of them, the topic's sums are out of date and are left out. So is the
        series `OTHER`, which sums the lags of several topics.
        """
        latest = self._latest
        outdated_topics = {
            partition.topic_id_partition.topic
            for partition in latest.partitions
            if not partition.is_leader
        }
        if outdated_topics:
            outdated_topics.add(OTHER.topic)
        return {
            series: lag
            for series, lag in latest.lags.items()
            if series.topic not in outdated_topics
        }

    async def _measure(self, ends: _Ends) -> _Measurement:
        summary = await self._metadata.summarize_lag(
            self.kind, self._node_id, ends, LAG_SERIES.most
        )
        identities = (hosted.topic_id_partition for hosted in ends.measured)
        names = {identity.topic_id: identity.topic for identity in identities}
        return _Measurement(partitions=ends.measured, lags=lags_by_series(summary, names))

    def _note_role(self, hosted: Partition) -> None:
        """Keeps `_led` equal to the partitions that this broker leads, hidden topics excepted."""
        identity = hosted.topic_id_partition
        led_in_topic = self._led.setdefault(identity.topic_id, {})
        if hosted.is_leader and hosted.log.config.presence.has_clients:
            led_in_topic[identity.partition] = hosted
        elif led_in_topic.get(identity.partition) is hosted:
            del led_in_topic[identity.partition]
        if not led_in_topic:
            del self._led[identity.topic_id]


def _knows_end(hosted: Partition) -> bool:
    """Whether this broker leads a partition and its high watermark is current.

    A new leader's high watermark may trail its predecessor's. ListOffsets withholds it too
    (KIP-207).
    """
    return hosted.is_leader and hosted.log.high_watermark >= hosted.epoch_start_offset
