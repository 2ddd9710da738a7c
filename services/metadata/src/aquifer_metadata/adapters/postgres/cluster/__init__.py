"""Brokers, topics, partitions, groups and producer ids."""

from aquifer_core._moved import keep_importable

keep_importable(
    __name__,
    {
        "group_lag": "aquifer_metadata.adapters.postgres.coordination.group_lag",
        "group_rewind": "aquifer_metadata.adapters.postgres.coordination.group_rewind",
        "group_states": "aquifer_metadata.adapters.postgres.coordination.group_states",
        "groups": "aquifer_metadata.adapters.postgres.coordination.groups",
        "offset_expiry": "aquifer_metadata.adapters.postgres.coordination.offset_expiry",
        "transaction_log": "aquifer_metadata.adapters.postgres.coordination.transaction_log",
        "transactions": "aquifer_metadata.adapters.postgres.coordination.transactions",
    },
)
