"""Ends the registration that a killed stateless broker has left at this broker's address."""

import asyncio
from contextlib import suppress
from typing import Final

import structlog
from aquifer_core.cluster_metadata.topology import BrokerInfo, Endpoint
from aquifer_core.errors import AquiferError

from aquifer_broker.cluster.ports import ClusterMetadata
from aquifer_broker.cluster.view import ClusterView

logger = structlog.get_logger(__name__)

_CONNECT_S: Final = 1.0


async def end_predecessors(
    own: BrokerInfo, view: ClusterView, metadata: ClusterMetadata, *, peer_listener: str
) -> None:
    """Unregisters the stateless brokers that are still registered at this broker's client addresses.

    Call it before registering, so that clients never see two brokers at one address. A broker is
    left alone if it has another inter-broker address (`peer_listener`) that still accepts
    connections.

    If unregistering fails, the other broker's lease expires. If that broker is running after all,
    it registers again.
    """
    for other in view.live_brokers():
        its_peer_endpoint = other.endpoint(peer_listener)
        its_client_endpoints = set(other.endpoints) - {its_peer_endpoint}
        if not (other.is_stateless and its_client_endpoints.issubset(own.endpoints)):
            continue
        # A broker that still answers at an inter-broker address of its own is running.
        if (
            its_peer_endpoint is not None
            and its_peer_endpoint not in own.endpoints
            and await _is_open(its_peer_endpoint)
        ):
            logger.warning(
                "address_shared",
                broker_id=other.broker_id,
                remedy="give each broker its own advertised.listeners",
            )
            continue
        logger.info("predecessor_replaced", broker_id=other.broker_id)
        with suppress(AquiferError):
            await metadata.unregister_broker(other.broker_id, other.broker_epoch)


async def _is_open(endpoint: Endpoint) -> bool:
    try:
        async with asyncio.timeout(_CONNECT_S):
            _, writer = await asyncio.open_connection(endpoint.host, endpoint.port)
    except OSError, UnicodeError:  # The second is raised for a malformed host name.
        return False
    writer.close()
    return True
