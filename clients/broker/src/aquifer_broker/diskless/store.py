"""Connects a broker to the storage replicas that hold its WAL files."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from math import inf
from typing import Final, TypeVar

import structlog
from aquifer_client import RemoteRoleConfig
from aquifer_client.wal import GrpcWalStore
from aquifer_core.cluster_metadata.wal import WalFileId, WalSection, WalStore
from aquifer_core.errors import DeadlineExceededError, UnavailableError
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_rpc.channel import connect

logger = structlog.get_logger(__name__)

_T = TypeVar("_T")
_ZONE_TIMEOUT_S: Final = 5.0
_AVOID_S: Final = 10.0


class ZonePreferringStore:
    """Uses the replicas of this broker's zone, and any replica for a while after they fail."""

    def __init__(self, zone: WalStore, fallback: WalStore) -> None:
        self._zone = zone
        self._fallback = fallback
        self._avoid_until_s = -inf

    async def put(self, file: WalFileId, sections: Sequence[WalSection]) -> None:
        await self._call(lambda store: store.put(file, sections))

    async def read(self, file: WalFileId, position: int, size: int) -> Buffer:
        return await self._call(lambda store: store.read(file, position, size))

    async def _call(self, operation: Callable[[WalStore], Awaitable[_T]]) -> _T:
        if time.monotonic() >= self._avoid_until_s:
            try:
                async with asyncio.timeout(_ZONE_TIMEOUT_S):
                    return await operation(self._zone)
            except (UnavailableError, DeadlineExceededError, TimeoutError) as error:
                logger.warning("zone_storage_unavailable", error=str(error) or "timed out")
                self._avoid_until_s = time.monotonic() + _AVOID_S
        return await operation(self._fallback)


async def connect_store(
    running: AsyncExitStack, cluster_id: str, properties: Mapping[str, str], zone: Sequence[str]
) -> WalStore | None:
    """Connects with the gRPC storage plugin's `properties`; None if neither they nor `zone` name an endpoint."""
    stores = []
    for endpoints in filter(None, (",".join(zone), properties.get("endpoints"))):
        config = RemoteRoleConfig.parse({**properties, "endpoints": endpoints})
        channel = connect(config.endpoints, settings=config.client_settings())
        stores.append(GrpcWalStore(await running.enter_async_context(channel), cluster_id))
    return ZonePreferringStore(*stores) if len(stores) > 1 else next(iter(stores), None)
