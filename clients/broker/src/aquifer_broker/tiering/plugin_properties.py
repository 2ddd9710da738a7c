"""Builds the properties passed to a plugin's `configure`."""

from collections.abc import Mapping
from typing import Final

from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.config.keys.remote_keys import (
    GRPC_METADATA_MANAGER,
    GRPC_STORAGE_MANAGER,
    METADATA_PREFIX,
    STORAGE_PREFIX,
)
from aquifer_broker.config.suite_tls import role_tls

# Keys under the prefixes that are the broker's own.
_OWN: Final = frozenset(
    {
        "enable",
        "system.enable",
        "manager.class.name",
        "manager.class.path",
        "manager.impl.prefix",
        "custom.metadata.max.bytes",
    }
)


def plugin_properties(configs: Mapping[str, str], prefix: str) -> dict[str, str]:
    """Strips the prefix, as Kafka does. Values and unprefixed keys (`broker.id`) are unchanged."""
    stripped = {key.removeprefix(prefix): value for key, value in configs.items()}
    return {key: value for key, value in stripped.items() if key not in _OWN}


def storage_properties(config: BrokerConfig, cluster_id: str) -> dict[str, str]:
    """Returns the properties of the RemoteStorageManager."""
    properties = plugin_properties(config.storage_manager_configs(cluster_id), STORAGE_PREFIX)
    is_grpc = config.storage_manager_class == GRPC_STORAGE_MANAGER
    return _with_tls(config, properties) if is_grpc else properties


def wal_store_properties(config: BrokerConfig, cluster_id: str) -> dict[str, str]:
    """Returns the properties of the WAL client, which are the storage plugin's if that calls the storage service."""
    is_grpc = config.storage_manager_class == GRPC_STORAGE_MANAGER
    return storage_properties(config, cluster_id) if is_grpc else role_tls(config.values)


def metadata_properties(
    config: BrokerConfig, cluster_id: str, *, uses_metadata_topic: bool
) -> dict[str, str]:
    """Returns the properties of the RemoteLogMetadataManager."""
    properties = plugin_properties(config.metadata_manager_configs(cluster_id), METADATA_PREFIX)
    if config.metadata_manager_class == GRPC_METADATA_MANAGER or uses_metadata_topic:
        properties.setdefault("endpoints", ",".join(config.metadata_endpoints))
        return _with_tls(config, properties)
    return properties


def shares_cluster_database(config: BrokerConfig, cluster_id: str) -> bool:
    """Whether segment metadata is in the database of the service that keeps the broker's topics."""
    if config.metadata_manager_class != GRPC_METADATA_MANAGER:
        return False
    endpoints = metadata_properties(config, cluster_id, uses_metadata_topic=False)["endpoints"]
    return set(map(str.strip, endpoints.split(","))) == set(config.metadata_endpoints)


def _with_tls(config: BrokerConfig, properties: dict[str, str]) -> dict[str, str]:
    """Apply the shared TLS settings and token, each unless the plugin has its own."""
    shared = role_tls(config.values)
    if any(key.startswith("tls.") for key in properties):
        shared = {key: value for key, value in shared.items() if not key.startswith("tls.")}
    return shared | properties
