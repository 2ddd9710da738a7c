"""The replicas that clients are shown for a coordinated partition, which any broker can serve."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from aquifer_core.cluster_metadata.topology import NO_LEADER, PartitionInfo, TopicInfo
from aquifer_core.cluster_metadata.zones import serving, zone_broker

from aquifer_broker.cluster.view import ClusterView

MIN_INSYNC_REPLICAS: Final = "min.insync.replicas"


def shown_min_insync(view: ClusterView, configs: Mapping[str, str]) -> int:
    """The topic's own setting, as far as there are brokers, or else 1.

    It has no effect. But some tools expect to read it back, and others compare it with the replicas.
    """
    text = configs.get(MIN_INSYNC_REPLICAS, "").strip()
    return max(1, min(int(text), len(_serving_ids(view)))) if text.isdecimal() else 1


class ShownReplicas:
    """For one topic and client."""

    def __init__(
        self,
        view: ClusterView,
        topic: TopicInfo,
        zones: Mapping[str, Sequence[int]],
        zone: str | None = None,
    ) -> None:
        """`zones` has the brokers that the client may be sent to, and `zone` is the one that it names."""
        self._name = topic.name
        self._zones = zones
        self._own = zones.get(zone or "")
        self._least = shown_min_insync(view, topic.configs)
        self._spare = _serving_ids(view)[: self._least]

    def of(self, info: PartitionInfo) -> PartitionInfo:
        """The partition, led by the broker of the client's zone, else by the home.

        Metadata does not carry `client.rack`, and consumers follow a preferred read replica only if
        it is listed. So a client without a zone gets every zone's broker as a replica.
        """
        if info.leader == NO_LEADER or (not self._zones and self._least == 1):
            return info
        if self._own:
            leader = zone_broker(self._name, info, self._own)
            info, listed = replace(info, leader=leader, offline_replicas=()), [leader]
        else:
            others = (zone_broker(self._name, info, brokers) for brokers in self._zones.values())
            listed = [*dict.fromkeys((info.leader, *sorted(others)))]
        replicas = (*dict.fromkeys((*listed, *self._spare)),)[: max(len(listed), self._least)]
        return replace(info, replicas=replicas, isr=replicas)


def _serving_ids(view: ClusterView) -> list[int]:
    return sorted(broker.broker_id for broker in serving(view.brokers.values(), coordinated=True))
