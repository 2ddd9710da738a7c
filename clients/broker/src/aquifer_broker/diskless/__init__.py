"""Diskless topics: WAL uploads, commits, reads and the release of WAL files."""

from aquifer_core._moved import keep_importable

keep_importable(
    __name__,
    {
        "leader": "aquifer_broker.diskless.leader_based.leader",
        "messages": "aquifer_broker.diskless.leader_based.messages",
        "outbox": "aquifer_broker.diskless.leader_based.outbox",
        "zones": "aquifer_broker.cluster.zones",
    },
)
