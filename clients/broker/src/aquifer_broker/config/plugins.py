"""Validates the configured storage and metadata plugin classes."""

from aquifer_core.cluster_metadata.metadata_topic import TOPIC_MANAGER
from aquifer_core.plugins import load_plugin_class
from aquifer_core.ports import RemoteLogMetadataManager, RemoteStorageManager

from aquifer_broker.config.broker_config import BrokerConfig

Plugins = tuple[type[RemoteStorageManager], type[RemoteLogMetadataManager]]


def check_plugins(config: BrokerConfig) -> Plugins | None:
    """Imports and returns the plugin classes, or returns None if remote storage is disabled.

    Raises:
        InvalidConfigurationError: one is missing, cannot be imported or has another type.
    """
    if not config.remote_storage_enabled:
        return None
    storage_key = "remote.log.storage.manager.class.name"
    metadata_key = "remote.log.metadata.manager.class.name"
    storage = load_plugin_class(config.storage_manager_class, RemoteStorageManager, storage_key)
    metadata = load_plugin_class(
        config.metadata_manager_class or TOPIC_MANAGER, RemoteLogMetadataManager, metadata_key
    )
    return storage, metadata
