"""A new broker's first request arrives before the news of its registration."""

import asyncio
from types import SimpleNamespace

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.peers.identity import PeerIdentity
from aquifer_core.cluster_metadata.topology import BrokerInfo, ClusterUpdate
from fixtures.virtual_loop import run_virtually


def test_it_waits_for_the_view_but_an_unknown_id_is_refused():
    async def senders():
        view, client = ClusterView(), SimpleNamespace(listener="INTERNAL")
        identity = PeerIdentity(
            view,
            node_id=1,
            incarnation="own",
            listeners=frozenset({"INTERNAL"}),
            is_authorized=lambda _: True,
        )
        news = ClusterUpdate(version=1, brokers=(BrokerInfo(broker_id=2, incarnation="new"),))
        asyncio.get_running_loop().call_later(0.5, view.apply, news)
        ids = ("broker-2-new", "broker-2-guessed")
        return await asyncio.gather(*(identity.awaited_sender(client, each) for each in ids))

    assert run_virtually(senders()) == [2, None]
