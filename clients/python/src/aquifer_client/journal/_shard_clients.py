"""Clients of the owners of all shards."""

from contextlib import AsyncExitStack
from contextvars import copy_context
from typing import Final, Self

from aquifer_core.journal.store import JournalStore
from aquifer_rpc.settings import GrpcClientSettings

from aquifer_client.journal.coordinator import CoordinatorClient


class ShardClients:
    """Makes a client for each shard that is used, so that no shard's failure affects another. An async context manager."""

    def __init__(self, store: JournalStore, settings: GrpcClientSettings) -> None:
        """The clients send the cluster identity that is current now."""
        self.store: Final = store
        self._settings = settings
        self._context = copy_context()
        self._clients: dict[int, CoordinatorClient] = {}
        self._open = AsyncExitStack()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._open.aclose()

    def of(self, shard: int) -> CoordinatorClient:
        """Returns the client of a shard. It connects on its first call."""
        if shard not in self._clients:
            client = self._context.run(CoordinatorClient, shard, self.store, self._settings)
            self._clients[shard] = self._open.push_async_exit(client)
        return self._clients[shard]
