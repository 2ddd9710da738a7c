"""Automatic leader rebalancing (`auto.leader.rebalance.enable`)."""

from typing import Final

from aquifer_broker.cluster.ports import ClusterMetadata
from aquifer_broker.cluster.view import ClusterView

_BATCH_SIZE: Final = 1_000


async def reclaim_leadership(node_id: int, view: ClusterView, metadata: ClusterMetadata) -> None:
    """Requests elections wherever this broker is the preferred replica, in sync, and not the leader."""
    if view.is_draining:  # This broker has withdrawn or is leaving, and must not take on work.
        return
    partitions = [
        (topic.name, info.partition)
        for topic, info in view.partitions()
        if node_id in info.isr and info.replicas[0] == node_id and info.leader != node_id
    ]
    for start in range(0, len(partitions), _BATCH_SIZE):
        await metadata.elect_leaders(partitions[start : start + _BATCH_SIZE], unclean=False)
