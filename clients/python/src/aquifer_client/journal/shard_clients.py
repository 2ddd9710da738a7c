"""Clients of the owners of all shards."""

from contextlib import AbstractAsyncContextManager, AsyncExitStack
from contextvars import copy_context
from typing import Final

from aquifer_core.journal.store import JournalStore
from aquifer_rpc.channel import connect
from aquifer_rpc.settings import GrpcClientSettings

from aquifer_client.journal.coordinator import CoordinatorClient
from aquifer_client.services.health import HealthClient


class ShardClients(AbstractAsyncContextManager["ShardClients"]):
    """Makes a client for each shard that is used, so that no shard's failure affects another.

    An async context manager.
    """

    def __init__(self, store: JournalStore, settings: GrpcClientSettings) -> None:
        """Captures the current context, so that clients made later send the cluster identity of this moment."""
        self.store: Final = store
        self._settings = settings
        self._context = copy_context()
        self._clients: dict[int, CoordinatorClient] = {}
        self._open = AsyncExitStack()

    async def __aexit__(self, *_: object) -> None:
        await self._open.aclose()

    def is_troubled(self, shard: int) -> bool:
        """Whether a call to a shard's owner is overdue, or has just failed."""
        return shard in self._clients and self._clients[shard].is_troubled

    async def ping(self, address: str, deadline_s: float) -> None:
        """Raises `AquiferError` unless the coordinator at `address` answers a health check.

        It uses a new connection, because an old one may be broken although the coordinator is
        healthy.
        """
        settings = self._settings.model_copy(update={"private_connection": True})
        async with self._context.run(connect, address, settings=settings) as channel:
            await HealthClient(channel, deadline_s=deadline_s).is_serving()

    def of(self, shard: int) -> CoordinatorClient:
        """Returns the client of a shard. It connects on its first call."""
        if shard not in self._clients:
            client = self._context.run(CoordinatorClient, shard, self.store, self._settings)
            self._clients[shard] = self._open.push_async_exit(client)
        return self._clients[shard]
