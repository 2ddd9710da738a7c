"""Diskless topics whose batches the batch coordinator orders. Brokers only follow its journal."""

from aquifer_core._moved import keep_importable

keep_importable(
    __name__,
    {
        "copies": "aquifer_broker.diskless.coordinated.followed_logs",
        "copy": "aquifer_broker.diskless.coordinated.followed_log",
        "replicas": "aquifer_broker.cluster.topic_kind",
    },
)
