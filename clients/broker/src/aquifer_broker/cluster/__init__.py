"""The broker's view of the cluster and its link to the metadata service."""

from aquifer_core._moved import keep_importable

keep_importable(
    __name__,
    {
        "awaited_logs": "aquifer_broker.replication.awaited_logs",
        "hosted_partitions": "aquifer_broker.replication.hosted_partitions",
        "isr_updater": "aquifer_broker.replication.isr_updater",
    },
)
