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
    """Makes this broker's clients move to other brokers before it closes.

    It acts only on a stateless broker, or if the cluster has coordinated topics (`has_homes`). It
    returns early if no other broker runs, or `skip_grace` is set.

    Busy clients get NOT_LEADER_OR_FOLLOWER. Quiet clients refresh their metadata when a
    connection ends, and this broker may be the only one that they know. So a stateless broker,
    whose address may never return, disconnects its clients and then answers their new connections
    for a while.
    """

    def connections() -> list[KafkaChannel]:
        return [connection for server in servers for connection in server.client_connections()]

    def has_other_brokers() -> bool:
        return bool(view.live_brokers(but=node_id))

    async def keep_serving(seconds: float) -> None:
        for _ in range(round(seconds / _STEP_S)):
            if skip_grace.is_set() or not has_other_brokers():
                return
            await asyncio.sleep(_STEP_S)

    if skip_grace.is_set() or not (is_stateless or has_homes()) or not connections():
        return
    # Once the view shows that this broker has left (`is_draining`), it refuses requests. Ending the
    # long polls makes waiting consumers send a request, and so get that refusal.
    await view.wait_until(lambda: view.is_draining or not has_other_brokers(), _REFUSING_S)
    for connection in connections():
        connection.client.end_long_polls()
    await keep_serving(_REFUSING_S)
    if is_stateless:
        # Quiet clients reconnect when their connection ends, and learn of the other brokers.
        for connection in connections():
            connection.drain()
        await keep_serving(_ANSWERING_S)
