"""How brokers recognise each other.

A broker's client id contains its incarnation, a random id that it registers with the metadata service and that no Kafka API reveals.
So neither a Kafka client nor a replaced process can pass for it. With an authorizer, its principal also needs ClusterAction.
"""

import hmac
from collections.abc import Callable
from typing import Final

from aquifer_core.cluster_metadata.topology import BrokerInfo

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.protocol.client import Client

INTER_BROKER_ENDPOINT: Final = "AQUIFER_INTER_BROKER"
"""The name under which every broker registers its inter-broker listener."""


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
        if client.listener not in self._listeners or not client_id or client_id[:7] != "broker-":
            return None
        given = client_id.encode()
        for broker in self._view.brokers.values():
            if broker.incarnation and hmac.compare_digest(given, _client_id(broker).encode()):
                return broker.broker_id if self._is_authorized(client) else None
        return None


def _client_id(broker: BrokerInfo) -> str:
    return f"broker-{broker.broker_id}-{broker.incarnation}"
