"""Turns clients away from a broker that has lost the metadata service, once the cluster has gone on without it."""

import asyncio
import random
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Final

import structlog
from aquifer_core.errors import UnavailableError
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.peers.client import Peer
from aquifer_broker.protocol.listener.server import KafkaServer
from aquifer_broker.protocol.versions import ApiKey

logger = structlog.get_logger(__name__)

_INTERVAL_S: Final = 0.5
_ANSWER_S: Final = 2.0
_WITNESSES: Final = 3
_METADATA_VERSION: Final = 7


class Exclusion:
    """Decides when this broker refuses clients. The owner enters `loop`.

    A broker that is cut off would go on naming itself as the leader ("home") of its coordinated partitions while its WAL files get too old to commit. It
    cannot learn where clients should go, so it closes their connections. While the service is down for
    all, no lease expires, and the other brokers still list this one.

    Attributes:
        is_active: Whether requests must be refused.
    """

    def __init__(
        self,
        *,
        node_id: int,
        view: ClusterView,
        servers: Collection[KafkaServer],
        peer: Callable[[int, str], Peer],
        is_lease_overdue: Callable[[], bool],
        has_homes: Callable[[], bool],
    ) -> None:
        self.is_active = False
        self.loop = SupervisedLoop("exclusion", self._review, interval_s=_INTERVAL_S)
        self._node_id = node_id
        self._view = view
        self._servers = servers
        self._peer = peer
        self._is_lease_overdue = is_lease_overdue
        self._has_homes = has_homes

    async def _review(self) -> None:
        if not self._is_lease_overdue():
            self.is_active = False
        elif not self.is_active and self._has_homes() and await self._is_unlisted():
            self.is_active = True
            logger.error(
                "broker_excluded",
                remedy="restore this broker's path to the metadata service; it refuses clients until then",
            )
            for server in self._servers:
                for connection in server.client_connections():
                    connection.drain()

    async def _is_unlisted(self) -> bool:
        """Whether one of a few other brokers answers Metadata without this broker."""
        others = self._view.live_brokers(but=self._node_id)
        for broker in random.sample(others, min(len(others), _WITNESSES)):
            with suppress(UnavailableError, TimeoutError):
                async with asyncio.timeout(_ANSWER_S):
                    response = await self._peer(broker.broker_id, "exclusion").request(
                        ApiKey.METADATA, _METADATA_VERSION, {"topics": ()}
                    )
                listed = [broker.node_id for broker in response.brokers]
                if response.cluster_id == self._view.cluster_id and self._node_id not in listed:
                    return True
        return False
