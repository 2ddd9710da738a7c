"""Keeps a broker from starting with services of two clusters, or of a cluster and its rehearsal."""

from typing import Final

from aquifer_client import RemoteRoleConfig
from aquifer_client.services.manager import ManagerServiceClient
from aquifer_client.services.storage import StorageServiceClient
from aquifer_core.errors import AquiferError, ErrorReason, InvalidConfigurationError
from aquifer_rpc.channel import connect
from aquifer_rpc.request_context import untraced

from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.config.suite_tls import client_settings
from aquifer_broker.tiering.plugin_properties import wal_store_properties

_DEADLINE_S: Final = 2.0
_NO_TOPIC: Final = "."


async def ask_manager(config: BrokerConfig, _cluster_id: str, deadline_s: float) -> None:
    """Calls the manager once on a new channel, and raises its error."""
    async with connect(
        config.manager_endpoints, settings=client_settings(config.values)
    ) as channel:
        manager = ManagerServiceClient(channel)
        await manager.list_partitions.within(deadline_s).retrying(False)(topic=_NO_TOPIC)


async def ask_storage(config: BrokerConfig, cluster_id: str, deadline_s: float) -> None:
    """Calls the storage service once on a new channel, if the broker uses one, and raises its error."""
    if (properties := wal_store_properties(config, cluster_id)).get("endpoints"):
        role = RemoteRoleConfig.parse(properties)
        async with connect(role.endpoints, settings=role.client_settings()) as channel:
            storage = StorageServiceClient(channel)
            await storage.get_capabilities.within(deadline_s).retrying(False)()


async def require_same_cluster(config: BrokerConfig, cluster_id: str) -> None:
    """Checks that the manager and the storage service belong to the same cluster as the metadata service.

    Each is asked once. A service that is unavailable passes, and refuses the broker's later calls
    if it is another cluster's.

    Raises:
        InvalidConfigurationError: A service uses another database than the broker's metadata
            service.
    """
    for key, ask in (
        ("aquifer.manager.endpoints", ask_manager),
        ("remote.log.storage.endpoints", ask_storage),
    ):
        try:
            with untraced():
                await ask(config, cluster_id, _DEADLINE_S)
        except AquiferError as error:
            if error.reason is ErrorReason.CLUSTER_MISMATCH:
                raise InvalidConfigurationError(
                    f"{key} does not fit aquifer.metadata.endpoints: {error.message}"
                ) from error
