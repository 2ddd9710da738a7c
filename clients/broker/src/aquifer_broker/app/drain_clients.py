"""Sends clients to other brokers after this one has left the cluster, and before it closes."""

import asyncio
from collections.abc import Callable, Collection
from typing import Final

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.protocol.channel import KafkaChannel
from aquifer_broker.protocol.listener.server import KafkaServer

_STEP_S: Final = 0.1
_REFUSING_S: Final = 0.5
_ANSWERING_S: Final = 2.0


async def send_clients_away(
    view: ClusterView,
    servers: Collection[KafkaServer],
    skip_grace: asyncio.Event,
    *,
    node_id: int,
    is_stateless: bool,
    has_homes: Callable[[], bool],
) -> None:
    """Drains the clients of a stateless broker, or of a cluster with homes.

    It returns early if no other broker runs, or `skip_grace` is set.

    Busy clients get NOT_LEADER_OR_FOLLOWER. Quiet ones refresh their metadata when a connection
    ends, and this broker may be the only one that they know. So a broker whose address may never
    return disconnects its clients, and then goes on answering them.
    """

    def connections() -> list[KafkaChannel]:
        return [connection for server in servers for connection in server.client_connections()]

    def has_others() -> bool:
        return bool(view.live_brokers(but=node_id))

    async def stay(seconds: float) -> None:
        for _ in range(round(seconds / _STEP_S)):
            if skip_grace.is_set() or not has_others():
                return
            await asyncio.sleep(_STEP_S)

    if skip_grace.is_set() or not (is_stateless or has_homes()) or not connections():
        return
    await view.wait_until(lambda: view.is_draining or not has_others(), _REFUSING_S)
    for connection in connections():
        connection.client.end_long_polls()
    await stay(_REFUSING_S)
    if is_stateless:
        for connection in connections():
            connection.drain()
        await stay(_ANSWERING_S)
