"""gRPC interface of the metadata service."""

from aquifer_core._moved import keep_importable

keep_importable(
    __name__,
    {
        "cluster_change_parts": "aquifer_metadata.servicer.cluster.cluster_change_parts",
        "cluster_metadata_servicer": "aquifer_metadata.servicer.cluster.cluster_metadata_servicer",
        "cluster_requests": "aquifer_metadata.servicer.cluster.cluster_requests",
        "cluster_responses": "aquifer_metadata.servicer.cluster.cluster_responses",
        "cluster_watch_messages": "aquifer_metadata.servicer.cluster.cluster_watch_messages",
    },
)
