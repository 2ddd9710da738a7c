"""The broker's copy of the stored quotas. It stays in force while metadata is unavailable."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import Final

from aquifer_core.cluster_metadata.quotas import (
    CONSUMER_BYTE_RATE,
    PRODUCER_BYTE_RATE,
    QuotaChanges,
    QuotaKey,
    QuotaStore,
)
from aquifer_core.errors import AquiferError
from aquifer_core.ports import Clock
from aquifer_core.runtime.gathered import RequestBatcher
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.quotas.limiter import Limiter
from aquifer_broker.quotas.rate import QuotaWindows

_POLL_S: Final = 10.0
_READ_WAIT_S: Final = 2.0
_SYNCED_TOGETHER: Final = 10_000


class QuotaCache:
    """Keeps the limiters of `produce` and `fetch` current."""

    def __init__(self, store: QuotaStore, windows: QuotaWindows, clock: Clock) -> None:
        self.produce = Limiter(PRODUCER_BYTE_RATE, windows, clock)
        self.fetch = Limiter(CONSUMER_BYTE_RATE, windows, clock)
        self._store = store
        self._quotas: Mapping[QuotaKey, float] = {}
        self._version: int | None = None
        self._syncs: RequestBatcher[None, None] = RequestBatcher(
            self._sync, most_together=_SYNCED_TOGETHER
        )

    async def start(self, starting: AsyncExitStack, view: ClusterView) -> None:
        """Loads the quotas and follows them until `starting` closes.

        A broker starts even if they cannot be read yet.
        """
        await self._try_refresh()
        follow = partial(self._follow, view)
        await starting.enter_async_context(
            SupervisedLoop("client quotas", follow, interval_s=0.1, backoff_max_s=1.0)
        )

    async def latest(self) -> Mapping[QuotaKey, float]:
        """The stored quotas, or the cached ones if the metadata service does not respond promptly.

        Raises:
            AquiferError: They cannot be read, and never were.
        """
        await (self._refresh() if self._version is None else self._try_refresh())
        return self._quotas

    async def alter(self, changes: QuotaChanges) -> None:
        """Stores changes. On return they are in force on this broker, unless metadata has failed since."""
        await self._store.alter_quotas(changes)
        await self._try_refresh()

    async def _follow(self, view: ClusterView) -> None:
        version = view.version
        await self._refresh()
        await view.wait_until(lambda: view.version != version, _POLL_S)

    async def _try_refresh(self) -> None:
        with suppress(AquiferError, TimeoutError):
            async with asyncio.timeout(_READ_WAIT_S):
                await self._refresh()

    async def _refresh(self) -> None:
        """Concurrent callers share a call that starts after they have asked."""
        await self._syncs.answer(None)

    async def _sync(self, callers: Sequence[None]) -> Sequence[None]:
        if (state := await self._store.sync_quotas(self._version)) is not None:
            self._version, self._quotas = state.version, state.quotas
            self.produce.update(state.quotas)
            self.fetch.update(state.quotas)
        return callers
