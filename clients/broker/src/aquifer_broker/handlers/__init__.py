"""Request handlers, one module per API family."""

from aquifer_core._moved import keep_importable

keep_importable(
    __name__,
    {
        "acls": "aquifer_broker.handlers.admin.acls",
        "config_alteration": "aquifer_broker.handlers.admin.config_alteration",
        "config_entries": "aquifer_broker.handlers.admin.config_entries",
        "config_resources": "aquifer_broker.handlers.admin.config_resources",
        "configs": "aquifer_broker.handlers.admin.configs",
        "error_codes": "aquifer_broker.protocol.error_codes",
        "fetch_backoff": "aquifer_broker.handlers.fetch.backoff",
        "fetch_read": "aquifer_broker.handlers.fetch.read",
        "fetch_remote": "aquifer_broker.handlers.fetch.remote",
        "forwarding": "aquifer_broker.handlers.fetch.forwarding",
        "group_admin": "aquifer_broker.handlers.groups.admin",
        "group_heartbeats": "aquifer_broker.handlers.groups.heartbeats",
        "leadership": "aquifer_broker.handlers.admin.leadership",
        "list_offsets": "aquifer_broker.handlers.fetch.list_offsets",
        "log_dirs": "aquifer_broker.handlers.admin.log_dirs",
        "offsets": "aquifer_broker.handlers.groups.offsets",
        "produce_diskless": "aquifer_broker.handlers.produce.diskless",
        "produce_gaps": "aquifer_broker.handlers.produce.gaps",
        "producers": "aquifer_broker.handlers.transactions.producers",
        "records": "aquifer_broker.handlers.admin.records",
        "scram_credentials": "aquifer_broker.handlers.admin.scram_credentials",
        "share_fetch": "aquifer_broker.handlers.share.fetch",
        "share_offsets": "aquifer_broker.handlers.share.offsets",
        "share_read": "aquifer_broker.handlers.share.read",
        "topic_creation": "aquifer_broker.handlers.admin.topic_creation",
        "topics": "aquifer_broker.handlers.admin.topics",
        "transaction_admin": "aquifer_broker.handlers.transactions.admin",
    },
)
