"""The settings with which a broker of Apache Kafka chooses its storage manager and its metadata manager."""

from collections.abc import Mapping
from typing import Final

ENABLE: Final = "remote.log.storage.system.enable"
STORAGE_MANAGER: Final = "remote.log.storage.manager.class.name"
OUR_STORAGE_MANAGER: Final = "io.aquifer.kafka.GrpcRemoteStorageManager"
METADATA_MANAGER: Final = "remote.log.metadata.manager.class.name"
OUR_METADATA_MANAGER: Final = "io.aquifer.kafka.GrpcRemoteLogMetadataManager"


def is_tiering_on(configs: Mapping[str, str]) -> bool:
    """Whether a broker has remote storage enabled, and so runs its RSM and RLMM."""
    return configs.get(ENABLE) == "true"


def has_other_metadata_manager(configs: Mapping[str, str]) -> bool:
    """Whether a broker tiers, and keeps segment metadata somewhere else than in the metadata service."""
    return is_tiering_on(configs) and configs.get(METADATA_MANAGER) != OUR_METADATA_MANAGER


def copies_to_aquifer(configs: Mapping[str, str]) -> bool:
    """Whether a broker's new segments go to the storage service.

    They do not if `previous.copy` sends them to the previous plugin. Kafka hides that setting's
    value, so it counts as true whenever it is set.
    """
    uses_our_plugin = is_tiering_on(configs) and configs.get(STORAGE_MANAGER) == OUR_STORAGE_MANAGER
    return uses_our_plugin and not any(key.endswith("aquifer.previous.copy") for key in configs)
