"""Value types, log formats and interfaces of tiered storage; no I/O."""

from aquifer_core._moved import keep_importable

__version__ = "0.8.0"

keep_importable(
    __name__,
    {
        "access": "aquifer_core.cluster_metadata.access",
        "backoff": "aquifer_core.runtime.backoff",
        "clock": "aquifer_core.runtime.clock",
        "cluster": "aquifer_core.cluster_metadata.topology",
        "gathered": "aquifer_core.runtime.gathered",
        "groups": "aquifer_core.cluster_metadata.groups",
        "limits": "aquifer_core.runtime.limits",
        "metadata_topic": "aquifer_core.cluster_metadata.metadata_topic",
        "partition_summary": "aquifer_core.capabilities.partition_summary",
        "recovery": "aquifer_core.cluster_metadata.recovery",
        "retention": "aquifer_core.remote_log.retention",
        "retention_values": "aquifer_core.remote_log.retention_values",
        "segment_lifecycle": "aquifer_core.remote_log.segment_lifecycle",
        "segment_listings": "aquifer_core.capabilities.segment_listings",
        "segment_run": "aquifer_core.capabilities.segment_run",
        "store_binding": "aquifer_core.cluster_metadata.store_binding",
        "task_pauses": "aquifer_core.capabilities.task_pauses",
        "transactions": "aquifer_core.cluster_metadata.transactions",
        "wal": "aquifer_core.cluster_metadata.wal",
    },
)
