"""Turns clients away from a broker that has lost the metadata service, if the cluster can go on without it."""

import asyncio
from collections.abc import Callable, Collection
from math import inf
from typing import Final

import structlog
from aquifer_core.cluster_metadata.ring import rack_alternated
from aquifer_core.cluster_metadata.topology import BrokerInfo
from aquifer_core.errors import UnavailableError
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.topic_kind import kind_of
from aquifer_broker.cluster.view import ClusterChange, ClusterView
from aquifer_broker.peers.client import Peer
from aquifer_broker.peers.silence import is_silence
from aquifer_broker.protocol.listener.server import KafkaServer
from aquifer_broker.protocol.versions import ApiKey

logger = structlog.get_logger(__name__)

_INTERVAL_S: Final = 0.5
_ANSWER_S: Final = 2.0
_WITNESSES: Final = 6
_SILENT_ROUNDS: Final = 2
_DISMISSAL_S: Final = 15.0
_METADATA_VERSION: Final = 7
_HALF_OF_LEASE: Final = 0.5
_WHOLE_LEASE: Final = 1.0


class Exclusion:
    """Decides when this broker refuses clients. The owner enters `loop`.

    A broker that is cut off from the metadata service would go on naming itself as the leader
    ("home") of its coordinated partitions while its WAL files get too old to commit. It cannot
    learn where clients should go, so it closes their connections.

    To tell that from an outage of the service, it asks other brokers, the *witnesses*. While the
    service is down for all, no lease expires, and the witnesses still list this broker. If a
    witness does not, this broker is *unlisted*, and so cut off.

    If the witnesses are *silent* (nothing comes back, not even a refused connection), this broker
    is probably cut off with its zone, but it may be the last one left. So if it can still serve a
    partition, it refuses clients only for long enough that those with another broker have gone. The
    same holds if the other brokers had lost their leases before, since they may be back without
    this broker's knowledge.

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
        is_lease_overdue: Callable[[float], bool],
        has_homes: Callable[[], bool],
    ) -> None:
        self._node_id = node_id
        self._view = view
        self._servers = servers
        self._peer = peer
        self._is_lease_overdue = is_lease_overdue
        self._has_homes = has_homes
        self.is_active = False
        self.loop = SupervisedLoop("exclusion", self._review, interval_s=_INTERVAL_S)
        self._is_unlisted = False
        # A round is one questioning of the witnesses. These are the witnesses that were silent in
        # the last round, and the number of silent rounds in a row.
        self._silent_brokers: set[int] = set()
        self._silent_rounds = 0
        # The loop time at which a refusal ends that rests only on the witnesses' silence.
        self._refuses_until_s = inf
        # One broker of each rack, remembered even after the whole rack has left the view.
        self._last_broker_by_rack = {
            broker.rack: broker for broker in view.live_brokers(but=node_id)
        }
        view.on_change(self._remember_racks)

    def _remember_racks(self, change: ClusterChange) -> None:
        if change.brokers_changed:
            others = self._view.live_brokers(but=self._node_id)
            self._last_broker_by_rack |= {broker.rack: broker for broker in others}

    async def _review(self) -> None:
        """Starts or ends the refusal of clients.

        The witnesses are asked once half of the lease has passed without a renewal. Clients are
        refused once all of it has passed and the witnesses show that this broker is cut off. A
        refusal that rests only on their silence ends at `_refuses_until_s`.
        """
        if not self._is_lease_overdue(_HALF_OF_LEASE):
            self._is_unlisted, self._silent_rounds = False, 0
        elif not self._is_unlisted:
            await self._ask_witnesses()
        now_s = asyncio.get_running_loop().time()
        is_cut_off = self._is_unlisted or self._silent_rounds >= _SILENT_ROUNDS
        if not (is_cut_off and self._is_lease_overdue(_WHOLE_LEASE)):
            self.is_active, self._refuses_until_s = False, inf
        elif not self._is_unlisted and now_s >= self._refuses_until_s:
            self.is_active = False  # The clients that have another broker have had time to go.
        elif not self.is_active:
            self._exclude(now_s)

    def _exclude(self, now_s: float) -> None:
        """Starts to refuse clients, and closes their connections.

        It does nothing if no other broker could serve any of this broker's partitions. The refusal
        gets a time limit if this broker leads a partition with no silent broker in its ISR, since
        it can still serve that partition.
        """
        led_isrs = {
            info.isr
            for topic in self._view.topics.values()
            if kind_of(topic.configs).is_replicated
            for info in topic.partitions
            if info.leader == self._node_id
        }
        # This broker is alone in the ISR of every partition that it leads, and the cluster has no
        # coordinated topics, which any broker could serve.
        is_irreplaceable = led_isrs == {(self._node_id,)} and not self._has_homes()
        if is_irreplaceable:
            return
        self.is_active = True
        can_still_serve = any(self._silent_brokers.isdisjoint(isr) for isr in led_isrs)
        if can_still_serve:
            self._refuses_until_s = now_s + _DISMISSAL_S
        logger.error(
            "broker_excluded",
            silent_brokers=sorted(self._silent_brokers),
            remedy="restore this broker's path to the metadata service",
        )
        for server in self._servers:
            for connection in server.client_connections():
                connection.abort()  # Its requests may be waiting for what is cut off.

    async def _ask_witnesses(self) -> None:
        """Asks a few other brokers, and counts the consecutive rounds in which they are silent."""
        witnesses = rack_alternated(self._view.live_brokers(but=self._node_id))[:_WITNESSES]
        self._silent_brokers = set()
        await asyncio.gather(*(self._ask(broker.broker_id) for broker in witnesses))
        this_broker = self._view.brokers.get(self._node_id)
        in_other_racks = {
            broker.broker_id
            for broker in witnesses
            if this_broker and broker.rack != this_broker.rack
        }
        if in_other_racks:
            # A whole rack may be cut off, so only the witnesses outside this broker's rack count.
            is_silent = in_other_racks <= self._silent_brokers
        elif 2 * len(self._silent_brokers) > len(witnesses):
            is_silent = True  # Most witnesses are silent.
        else:
            # The other racks' brokers have lost their leases, but may be back without this broker's
            # knowledge. The round counts as silent unless each of those racks is evidently down.
            witness_racks = {broker.rack for broker in witnesses}
            of_lost_racks = (
                broker
                for rack, broker in self._last_broker_by_rack.items()
                if rack not in witness_racks
            )
            is_silent = any(await asyncio.gather(*map(_may_be_running, of_lost_racks)))
        self._silent_rounds = self._silent_rounds + 1 if is_silent else 0

    async def _ask(self, broker_id: int) -> None:
        """Sends a Metadata request to a witness, and records if it is silent or does not list this broker."""
        try:
            async with asyncio.timeout(_ANSWER_S):
                response = await self._peer(broker_id, "exclusion").request(
                    ApiKey.METADATA, _METADATA_VERSION, {"topics": ()}
                )
        except (UnavailableError, TimeoutError) as error:
            if is_silence(error):
                self._silent_brokers.add(broker_id)
            return
        listed = [broker.node_id for broker in response.brokers]
        if response.cluster_id == self._view.cluster_id and self._node_id not in listed:
            self._is_unlisted = True


async def _may_be_running(broker: BrokerInfo) -> bool:
    """Whether a broker's last address accepts a connection or is silent, instead of refusing it."""
    try:
        async with asyncio.timeout(_ANSWER_S):
            endpoint = broker.endpoints[-1]
            _, writer = await asyncio.open_connection(endpoint.host, endpoint.port)
    except (OSError, UnicodeError) as error:
        return is_silence(error)
    writer.close()
    return True
