"""Broker configuration (`server.properties`), using Kafka's key names where they exist."""

from aquifer_core._moved import keep_importable

keep_importable(
    __name__,
    {
        "broker_keys": "aquifer_broker.config.keys.broker_keys",
        "connection_keys": "aquifer_broker.config.keys.connection_keys",
        "diskless_keys": "aquifer_broker.config.keys.diskless_keys",
        "group_keys": "aquifer_broker.config.keys.group_keys",
        "log_keys": "aquifer_broker.config.keys.log_keys",
        "oauth_keys": "aquifer_broker.config.keys.oauth_keys",
        "quota_keys": "aquifer_broker.config.keys.quota_keys",
        "remote_keys": "aquifer_broker.config.keys.remote_keys",
        "replication_keys": "aquifer_broker.config.keys.replication_keys",
        "security_keys": "aquifer_broker.config.keys.security_keys",
        "suite_keys": "aquifer_broker.config.keys.suite_keys",
        "transaction_keys": "aquifer_broker.config.keys.transaction_keys",
    },
)
