"""Requests between transaction coordinators and partition leaders."""

import asyncio
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from typing import Any, Final
from weakref import WeakValueDictionary

from aquifer_core.ids import TopicIdPartition

from aquifer_broker.peers.client import Peer, PeerClient
from aquifer_broker.peers.messages import RequestKind
from aquifer_broker.protocol.versions import ApiKey

_MAX_CONNECTIONS: Final = 32


class PeerPool:
    """Sends requests to other brokers, on one connection per request in flight.

    A stalled partition therefore does not delay other transactions. A *lane* is the name under
    which `PeerClient` keeps one connection to a broker.
    """

    def __init__(self, peers: PeerClient, name: str) -> None:
        self._peers = peers
        self._name = name
        # A broker's lanes exist only while a request holds them.
        self._idle_lanes: WeakValueDictionary[int, asyncio.LifoQueue[str]] = WeakValueDictionary()

    async def request(
        self, broker_id: int, api_key: ApiKey, version: int, values: Mapping[str, Any]
    ) -> Any:
        async with self._peer(broker_id) as peer:
            return await peer.request(api_key, version, values)

    async def call(self, broker_id: int, kind: RequestKind, payload: bytes) -> memoryview:
        async with self._peer(broker_id) as peer:
            return await peer.call(kind, payload)

    @asynccontextmanager
    async def _peer(self, broker_id: int) -> AsyncIterator[Peer]:
        """Yields a connection to the broker that no other request uses, waiting if all lanes are busy."""
        idle_lanes = self._idle_lanes.get(broker_id)
        if idle_lanes is None:
            idle_lanes = self._idle_lanes[broker_id] = asyncio.LifoQueue()
            for number in range(_MAX_CONNECTIONS):
                idle_lanes.put_nowait(f"{self._name} {number}")
        lane = await idle_lanes.get()
        try:
            yield self._peers.peer(broker_id, lane)
        finally:
            idle_lanes.put_nowait(lane)


def by_topic(partitions: Iterable[TopicIdPartition]) -> list[tuple[str, list[int]]]:
    """Partition numbers by topic name, sorted."""
    topics: dict[str, list[int]] = {}
    for topic, index in sorted({(tip.topic, tip.partition) for tip in partitions}):
        topics.setdefault(topic, []).append(index)
    return list(topics.items())
