"""Finds the brokers that this one cannot reach.

A broker *misses* another if its attempts to connect get no answer at all. It announces the brokers
that it misses in its registration. If two brokers keep their leases and miss each other, one of
them *withdraws*, so that others take over its work.
"""

import asyncio
import time
from collections.abc import Collection, Iterable
from itertools import compress
from typing import Final

import structlog
from aquifer_core.cluster_metadata.topology import MISSED_BROKER, BrokerInfo
from aquifer_rpc.client.peers import Peers
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.metadata_link import BrokerLease
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.peers.client import PeerClient
from aquifer_broker.peers.silence import leads_nowhere

logger = structlog.get_logger(__name__)

_INTERVAL_S: Final = 0.5
_OVERDUE_S: Final = 1.0
_ANSWER_S: Final = 2.0
_HOLD_S: Final = 10.0


def must_yield(own: BrokerInfo, others: Collection[BrokerInfo]) -> bool:
    """Whether the broker `own` must withdraw.

    Of two brokers that miss each other, the one that misses more brokers withdraws. In a tie, the
    one with the higher id does. A broker never yields to one that has withdrawn already.
    """

    def rank(broker: BrokerInfo) -> tuple[int, int]:
        return len(broker.feature_values(MISSED_BROKER)), broker.broker_id

    rivals = (other for other in others if _misses(own, other) and _misses(other, own))
    return any(rank(rival) < rank(own) for rival in rivals if not rival.is_withdrawn)


def _misses(one: BrokerInfo, other: BrokerInfo) -> bool:
    return f"{MISSED_BROKER}{other.broker_id}" in one.features


def watch_brokers(
    node_id: int, view: ClusterView, client: PeerClient, lease: BrokerLease, peers: Peers
) -> SupervisedLoop:
    """Returns a loop that finds and announces the brokers that this one misses.

    A *probe* is an attempt to connect. The loop probes all other brokers, but only when there is a
    sign of trouble. On every change of the view, this broker also withdraws or returns, as
    `must_yield` decides.
    """
    # Broker id -> until when it counts as missed, which is `_HOLD_S` after its last failed probe.
    missed_until_s: dict[int, float] = {}

    async def silent(brokers: Iterable[BrokerInfo], wait_s: float) -> list[BrokerInfo]:
        """Tries to connect to the brokers, and returns those that give no answer in `wait_s`."""
        with_endpoints = [
            (broker, endpoint) for broker in brokers if (endpoint := client.endpoint_of(broker))
        ]
        is_silent = await asyncio.gather(
            *(leads_nowhere(endpoint.host, endpoint.port, wait_s) for _, endpoint in with_endpoints)
        )
        return [broker for broker, _ in compress(with_endpoints, is_silent)]

    async def review() -> None:
        """Probes the other brokers if there is a sign of trouble, and announces those it misses."""
        own, others = view.brokers.get(node_id), view.live_brokers(but=node_id)
        # `asked_s` says since when each broker has owed a response. Overdue entries are removed.
        now_s, asked_s = time.monotonic(), client.asked_s
        client.asked_s = {key: at_s for key, at_s in asked_s.items() if now_s - at_s < _OVERDUE_S}
        overdue = map(view.brokers.get, asked_s.keys() - client.asked_s.keys())
        is_missed = own is not None and any(_misses(other, own) for other in others)
        # There are three signs of trouble: this broker misses another, another misses this one, or
        # a broker with an overdue response does not answer a quick attempt to connect.
        if missed_until_s or is_missed or await silent(filter(None, overdue), _INTERVAL_S):
            for broker in await silent(others, _ANSWER_S):
                if broker.broker_id not in missed_until_s:
                    logger.warning("broker_unreachable", broker_id=broker.broker_id)
                missed_until_s[broker.broker_id] = now_s + _HOLD_S
                peers.lost(broker.broker_id, "broker", broker.address, "no answer")
            for broker_id in [key for key, end_s in missed_until_s.items() if end_s < now_s]:
                del missed_until_s[broker_id]
                peers.forget(broker_id)
            lease.announce(MISSED_BROKER, map(str, missed_until_s))

    def decide(_: object) -> None:
        if (own := view.brokers.get(node_id)) is not None:
            lease.set_withdrawn(must_yield(own, view.live_brokers()), cause="brokers")

    view.on_change(decide)
    return SupervisedLoop("broker reachability", review, interval_s=_INTERVAL_S)
