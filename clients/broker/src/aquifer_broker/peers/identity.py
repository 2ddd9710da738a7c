"""How brokers recognise each other.

A broker's client id contains its incarnation, a random id that it registers with the metadata
service and that no Kafka API reveals. So neither a Kafka client nor a replaced process can pass for
it. With an authorizer, its principal also needs ClusterAction.
"""

import hmac
from collections.abc import Callable
from typing import Final

from aquifer_core.cluster_metadata.topology import BrokerInfo

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.protocol.client import Client

_REGISTRATION_WAIT_S: Final = 2.0


class PeerIdentity:
    """This broker's credential, and the check of others' against the cluster view."""

    def __init__(
        self,
        view: ClusterView,
        *,
        node_id: int,
        incarnation: str,
        listeners: frozenset[str],
        is_authorized: Callable[[Client], bool],
    ) -> None:
        """Other brokers are recognised only on `listeners`."""
        self.client_id = _client_id(BrokerInfo(broker_id=node_id, incarnation=incarnation))
        self._view = view
        self._is_authorized = is_authorized
        self._listeners = listeners

    def sender(self, client: Client, client_id: str | None) -> int | None:
        """The id of the broker that sent a request; None if no registered broker did."""
        broker_id = self._registered(client_id) if self._may_be_broker(client, client_id) else None
        return broker_id if broker_id is not None and self._is_authorized(client) else None

    async def awaited_sender(self, client: Client, client_id: str) -> int | None:
        """Returns the id of the registered broker that sent a request, or None.

        A new broker's first request can arrive before the cluster view has its registration. If the
        sender may be such a broker, this waits briefly for the view.
        """
        if (sender := self.sender(client, client_id)) is not None:
            return sender
        if self._may_be_broker(client, client_id) and self._is_authorized(client):
            await self._view.wait_until(
                lambda: self._registered(client_id) is not None, _REGISTRATION_WAIT_S
            )
        return self.sender(client, client_id)

    def _may_be_broker(self, client: Client, client_id: str | None) -> bool:
        return client.listener in self._listeners and (client_id or "").startswith("broker-")

    def _registered(self, client_id: str | None) -> int | None:
        """Returns the id of the registered broker that has this client id, or None."""
        given = (client_id or "").encode()
        for broker in self._view.brokers.values():
            if broker.incarnation and hmac.compare_digest(given, _client_id(broker).encode()):
                return broker.broker_id
        return None


def _client_id(broker: BrokerInfo) -> str:
    return f"broker-{broker.broker_id}-{broker.incarnation}"
