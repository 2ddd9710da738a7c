"""Offline and under-replicated partitions, with the brokers each one is missing."""

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb

from aquifer_admin.documents import Document


def is_under_replicated(partition: pb.Partition) -> bool:
    """Replicas that a reassignment is still adding do not count, as in Kafka."""
    return len(partition.isr) < len(partition.original_replicas or partition.replicas)


def unhealthy_partitions(snapshot: pb.ClusterSnapshot) -> list[Document]:
    """One row per partition, offline ones first."""
    rows: list[Document] = [
        {
            "topic": topic.name,
            "partition": each.partition,
            "state": "offline" if each.leader < 0 else "under-replicated",
            "replicas": list(each.replicas),
            "isr": list(each.isr),
            "waiting_for": _waiting_for(each),
            "failed_disks": list(each.offline_replicas),
        }
        for topic in snapshot.topics
        for each in topic.partitions
        if each.leader < 0 or is_under_replicated(each)
    ]
    return sorted(rows, key=lambda row: row["state"] != "offline")


def _waiting_for(partition: pb.Partition) -> list[int]:
    if partition.leader >= 0:
        return [each for each in partition.replicas if each not in partition.isr]
    unreported = [each for each in partition.replicas if each not in partition.log_ends]
    possibly_complete = [each for each in unreported if each in partition.last_known_isr]
    return list(partition.isr) or possibly_complete or unreported
