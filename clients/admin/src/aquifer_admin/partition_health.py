"""Offline and under-replicated partitions, with the brokers each one is missing."""

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_core.cluster_metadata.topology import LEADER_RECOVERY_FEATURE

from aquifer_admin.documents import Document


def is_under_replicated(partition: pb.Partition) -> bool:
    """Replicas that a reassignment is still adding do not count, as in Kafka."""
    return len(partition.isr) < len(partition.original_replicas or partition.replicas)


def unhealthy_partitions(snapshot: pb.ClusterSnapshot) -> list[Document]:
    """One row per partition, those that serve nothing first."""
    able = _able_to_recover(snapshot)
    rows: list[Document] = [
        {
            "topic": topic.name,
            "partition": each.partition,
            "state": _state(each, able),
            "replicas": list(each.replicas),
            "isr": list(each.isr),
            "waiting_for": [each.leader] if _is_recovering(each, able) else _waiting_for(each),
            "failed_disks": list(each.offline_replicas),
        }
        for topic in snapshot.topics
        for each in topic.partitions
        if each.leader < 0 or _is_recovering(each, able) or is_under_replicated(each)
    ]
    return sorted(rows, key=lambda row: row["state"] == "under-replicated")


def count_leaderless(snapshot: pb.ClusterSnapshot) -> int:
    """Partitions without a leader, or whose leader serves nothing because it is recovering."""
    able = _able_to_recover(snapshot)
    partitions = (each for topic in snapshot.topics for each in topic.partitions)
    return sum(each.leader < 0 or _is_recovering(each, able) for each in partitions)


def _able_to_recover(snapshot: pb.ClusterSnapshot) -> set[int]:
    """Brokers of older releases lead without a recovery."""
    return {each.broker_id for each in snapshot.brokers if LEADER_RECOVERY_FEATURE in each.features}


def _is_recovering(partition: pb.Partition, able: set[int]) -> bool:
    return partition.leader_recovering and partition.leader in able


def _state(partition: pb.Partition, able: set[int]) -> str:
    if partition.leader < 0:
        return "offline"
    return "recovering" if _is_recovering(partition, able) else "under-replicated"


def _waiting_for(partition: pb.Partition) -> list[int]:
    if partition.leader >= 0:
        return [each for each in partition.replicas if each not in partition.isr]
    unreported = [each for each in partition.replicas if each not in partition.log_ends]
    possibly_complete = [each for each in unreported if each in partition.last_known_isr]
    return list(partition.isr) or possibly_complete or unreported
