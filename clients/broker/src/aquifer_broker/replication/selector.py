"""Chooses the replica that a consumer should read from (KIP-392, Kafka's RackAwareReplicaSelector)."""

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.replication.replica import Replica


def follower_in_rack(partition: Replica, view: ClusterView, rack: str, offset: int) -> int | None:
    """The most caught-up in-sync follower in a rack that has an offset; None if the leader should serve it."""

    def is_in_rack(broker_id: int) -> bool:
        broker = view.brokers.get(broker_id)
        return (
            broker is not None and broker.alive and broker.rack == rack and not broker.is_withdrawn
        )

    if is_in_rack(partition.info.leader):
        return None
    candidates = [
        (follower.log_end_offset, broker_id)
        for broker_id, follower in partition.followers.items()
        if broker_id in partition.info.isr
        and follower.log_start_offset <= offset <= follower.log_end_offset
        and is_in_rack(broker_id)
    ]
    return max(candidates)[1] if candidates else None
