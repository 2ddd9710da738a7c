"""Connects a broker to the replicas of the storage service that write and read its WAL files."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from math import inf
from typing import Final

import structlog
from aquifer_client import RemoteRoleConfig
from aquifer_client.wal import GrpcWalStore
from aquifer_core.cluster_metadata.wal import WalFileId, WalSection, WalStore
from aquifer_core.concurrency.transfers import Transfers
from aquifer_core.errors import (
    AquiferError,
    CorruptDataError,
    DeadlineExceededError,
    RemoteResourceNotFoundError,
    UnavailableError,
)
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_rpc.channel import connect

logger = structlog.get_logger(__name__)

_ZONE_TIMEOUT_S: Final = 5.0
_AVOID_S: Final = 10.0
# Also covers the time in which a broker that is cut off withdraws.
_PATIENCE_S: Final = 5.0
_RETRY_S: Final = 0.25
_SLOW_S: Final = 2.0


class ZonePreferringStore:
    """Uses the storage replicas in this broker's zone, and `fallback` for a while after they fail.

    A slow call does not count as a failure while the zone's replicas keep finishing other calls.
    """

    def __init__(self, zone: WalStore, fallback: WalStore) -> None:
        self._zone = zone
        self._fallback = fallback
        self._avoid_until_s = -inf
        self._uploads, self._downloads = Transfers(), Transfers()

    async def put(self, file: WalFileId, sections: Sequence[WalSection]) -> None:
        size_bytes = sum(sum(map(len, section.batches)) for section in sections)
        await self._call(lambda store: store.put(file, sections), self._uploads, size_bytes)

    async def read(self, file: WalFileId, position: int, size: int) -> Buffer:
        return await self._call(
            lambda store: store.read(file, position, size), self._downloads, size
        )

    async def _call[T](
        self, operation: Callable[[WalStore], Awaitable[T]], transfers: Transfers, size_bytes: int
    ) -> T:
        """Runs `operation` in the zone, or on the fallback if the zone fails or failed recently."""
        if time.monotonic() >= self._avoid_until_s:
            try:
                async with transfers.run(size_bytes, _ZONE_TIMEOUT_S):
                    return await operation(self._zone)
            except (UnavailableError, DeadlineExceededError, TimeoutError) as error:
                logger.warning("zone_storage_unavailable", error=str(error) or "timed out")
                self._avoid_until_s = time.monotonic() + _AVOID_S
        return await operation(self._fallback)


class PatientStore:
    """Retries through a short outage, such as a restart of the storage service, and tracks failed and slow calls.

    Attributes:
        direct: The store without retries or tracking.
    """

    def __init__(self, store: WalStore) -> None:
        self.direct = store
        self._failing_since_s = inf
        self._started_s: dict[object, float] = {}
        self._next_upload: asyncio.Future[None] | None = None

    @property
    def is_troubled(self) -> bool:
        """Whether the last call has failed, or one is slow."""
        oldest_s = next(iter(self._started_s.values()), inf)
        return self._failing_since_s < inf or time.monotonic() - oldest_s > _SLOW_S

    def note_success(self) -> None:
        """Ends the record of a failure, as after a call of `direct` that has worked."""
        self._failing_since_s = inf

    def next_upload(self) -> asyncio.Future[None]:
        """A future that is done when `put` next succeeds. It must not be cancelled."""
        if self._next_upload is None:
            self._next_upload = asyncio.get_running_loop().create_future()
        return self._next_upload

    async def put(self, file: WalFileId, sections: Sequence[WalSection]) -> None:
        await self._call(lambda: self.direct.put(file, sections))
        if self._next_upload is not None:
            self._next_upload.set_result(None)
            self._next_upload = None

    async def read(self, file: WalFileId, position: int, size: int) -> Buffer:
        return await self._call(lambda: self.direct.read(file, position, size))

    async def _call[T](self, operation: Callable[[], Awaitable[T]]) -> T:
        """Runs `operation`, and retries it for up to `_PATIENCE_S` while the store is unavailable.

        That time counts from the call's start or from the outage's, whichever is earlier, so calls
        fail at once during a long outage. A missing or corrupt file is not counted as a failure of
        the store.
        """
        started_s = self._started_s[operation] = time.monotonic()
        try:
            while True:
                try:
                    result = await operation()
                except RemoteResourceNotFoundError, CorruptDataError:
                    raise
                except AquiferError as error:
                    self._failing_since_s = min(self._failing_since_s, time.monotonic())
                    waited_s = time.monotonic() - min(started_s, self._failing_since_s)
                    if waited_s >= _PATIENCE_S or not isinstance(error, UnavailableError):
                        raise
                    await asyncio.sleep(_RETRY_S)
                else:
                    self.note_success()
                    return result
        finally:
            del self._started_s[operation]


async def connect_store(
    running: AsyncExitStack, cluster_id: str, properties: Mapping[str, str], zone: Sequence[str]
) -> WalStore | None:
    """Connects to the storage service, and returns None if no endpoint is configured.

    `properties` are those of the gRPC storage plugin. `zone` lists the endpoints in this broker's
    zone, which are preferred to the endpoints in `properties`. `running` closes the channels.
    """
    stores = []
    for endpoints in filter(None, (",".join(zone), properties.get("endpoints"))):
        config = RemoteRoleConfig.parse({**properties, "endpoints": endpoints})
        channel = connect(config.endpoints, settings=config.client_settings())
        stores.append(GrpcWalStore(await running.enter_async_context(channel), cluster_id))
    return ZonePreferringStore(*stores) if len(stores) > 1 else next(iter(stores), None)
