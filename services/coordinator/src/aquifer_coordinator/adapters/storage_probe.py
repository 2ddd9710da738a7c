"""Finds out, before a takeover, whether this process could write the journal's mirror."""

import asyncio
from contextlib import suppress
from typing import Final

from aquifer_client.services.health import HealthClient
from aquifer_client.services.storage import StorageServiceClient
from aquifer_core.errors import AquiferError
from aquifer_rpc.channel import Channel
from aquifer_rpc.dependency_health import OBJECT_STORE
from aquifer_rpc.process.supervised import SupervisedLoop
from aquifer_rpc.request_context import untraced

_INTERVAL_S: Final = 2.0
_START_S: Final = 4.0
_START_INTERVAL_S: Final = 0.2


class StorageProbe:
    """Keeps `problem` current while the caller runs `loop`. The checks cause no request to the bucket.

    `problem` says why this process cannot write through the storage service, or is empty.
    """

    def __init__(self, storage: Channel) -> None:
        self.problem = ""
        self.loop = SupervisedLoop("coordinator storage probe", self._check, interval_s=_INTERVAL_S)
        self._storage = StorageServiceClient(storage, deadline_s=_INTERVAL_S)
        self._health = HealthClient(storage, deadline_s=_INTERVAL_S)

    async def await_start(self) -> None:
        """Waits a few seconds at most for a storage service that is starting too."""
        with suppress(TimeoutError):
            async with asyncio.timeout(_START_S):
                await self._check()
                while self.problem:
                    await asyncio.sleep(_START_INTERVAL_S)
                    await self._check()

    async def _check(self) -> None:
        try:
            with untraced():
                cause = await self._cause()
        except AquiferError as error:
            cause = error.message
        self.problem = cause and f"it cannot use the storage service: {cause}"

    async def _cause(self) -> str:
        """Returns why the storage service cannot store objects, or an empty string if it can."""
        if not await self._health.is_serving(retry=True):
            with suppress(AquiferError):  # This call only adds the reason.
                if trouble := await self._health.dependency_trouble(OBJECT_STORE):
                    return f"the object store {trouble}"
            return "it is not serving"
        capabilities = await self._storage.get_capabilities()
        return "it is read-only" if capabilities.read_only else capabilities.store_mismatch
