"""Measures the lag of groups in the partitions that this broker leads.

The leader knows the high watermark and the metadata service knows every group's position, so the
result depends neither on where a group is coordinated nor on whether it has members.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from aquifer_core.bounds.text import LAG_SERIES
from aquifer_core.cluster_metadata.lag import LagKind
from aquifer_core.ids import KafkaUuid

from aquifer_broker.cluster.ports import ClusterMetadata
from aquifer_broker.lag.series import OTHER, Series, lags_by_series
from aquifer_broker.replication.hosted_partitions import HostedPartitions
from aquifer_broker.replication.partition import Partition


@dataclass(frozen=True, slots=True, kw_only=True)
class _Measurement:
    partitions: Sequence[Partition] = ()
    lags: Mapping[Series, int] = field(default_factory=dict)


class LagMonitor:
    """Holds the latest measurement of one kind of groups."""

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
        self._partitions = partitions
        self._metadata = metadata
        self._latest = _Measurement()

    async def measure(self) -> None:
        """Replaces the measurement. After a failure there is none.

        Raises:
            AquiferError: the metadata service does not respond.
        """
        measurement = _Measurement()
        try:
            if led := [
                partition for partition in self._partitions.hosted() if _knows_end(partition)
            ]:
                measurement = _Measurement(partitions=led, lags=await self._lags_in(led))
        finally:
            self._latest = measurement

    def lags(self) -> dict[Series, int]:
        """The measured lags, without sums that include a partition no longer led here. Any thread may call it."""
        latest = self._latest
        moved = {
            partition.topic_id_partition.topic
            for partition in latest.partitions
            if not partition.is_leader
        }
        if moved:
            moved.add(OTHER.topic)
        return {series: lag for series, lag in latest.lags.items() if series.topic not in moved}

    async def _lags_in(self, led: Sequence[Partition]) -> dict[Series, int]:
        ends: dict[KafkaUuid, dict[int, int]] = {}
        names: dict[KafkaUuid, str] = {}
        for partition in led:
            identity = partition.topic_id_partition
            ends.setdefault(identity.topic_id, {})[identity.partition] = (
                partition.log.high_watermark
            )
            names[identity.topic_id] = identity.topic
        summary = await self._metadata.summarize_lag(
            self.kind, self._node_id, ends, LAG_SERIES.most
        )
        return lags_by_series(summary, names)


def _knows_end(hosted: Partition) -> bool:
    """Whether this broker leads with a current high watermark. A new leader's may trail its predecessor's, and ListOffsets withholds it too (KIP-207)."""
    return hosted.is_leader and hosted.log.high_watermark >= hosted.epoch_start_offset
