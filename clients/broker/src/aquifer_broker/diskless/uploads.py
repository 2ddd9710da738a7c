"""Uploads a WAL file, and repeats a stalled upload under the file's second name.

The storage service repeats a late PUT under the same name, but a store may make that wait for the stalled
one. docs/internals/wal.md explains why neither may drop its condition.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from statistics import median
from typing import Final

import structlog
from aquifer_core._concurrency.task_owner import TaskOwner
from aquifer_core.cluster_metadata.wal import WalFileId, WalSection, WalStore
from aquifer_core.errors import AquiferError
from aquifer_rpc.telemetry import semconv

from aquifer_broker.diskless import telemetry

logger = structlog.get_logger(__name__)

# The storage service's own repeat, which leaves no second file, has normally ended by then.
_MIN_DELAY_S: Final = 1.0
_DELAY_MEDIANS: Final = 4
_SAMPLES: Final = 16
_MAX_TOKENS: Final = 5.0
_TOKENS_PER_FILE: Final = 0.04

Attempts = list[asyncio.Task[WalFileId | Exception]]
"""The uploads of one file. Each returns the name under which it has stored the file, or its error."""


class WalUploads:
    """The uploads of one WAL writer.

    Each file earns a share of a token and a repeat costs one, so a store that is slow as a whole gets little extra load.
    """

    def __init__(
        self,
        store: WalStore,
        tasks: TaskOwner,
        on_stored: Callable[[WalFileId, Sequence[WalSection]], object],
    ) -> None:
        """`on_stored` is also called for the slower of two uploads, so that its file is deleted without a scan."""
        self._store = store
        self._tasks = tasks
        self._on_stored = on_stored
        self._now_s = asyncio.get_running_loop().time
        self._durations_s: deque[float] = deque(maxlen=_SAMPLES)
        self._tokens = _MAX_TOKENS

    async def put(
        self, file: WalFileId, sections: Sequence[WalSection], timeout_s: float, running: Attempts
    ) -> WalFileId:
        """Stores a file, and returns the name that was stored first. Only that name may be committed.

        Args:
            file: The file's first name.
            sections: Its batches.
            timeout_s: The time for all attempts together.
            running: Is left with the slower attempt, which keeps `sections` in memory until it ends.

        Raises:
            AquiferError: The last attempt failed. Both names may or may not exist.
            TimeoutError: The last attempt timed out, with the same consequence.
        """
        deadline_s = self._now_s() + timeout_s
        self._tokens = min(self._tokens + _TOKENS_PER_FILE, _MAX_TOKENS)
        delay_s = max(_MIN_DELAY_S, _DELAY_MEDIANS * median(self._durations_s or [0]))
        running.append(self._tasks.start(self._attempt(file, sections, deadline_s)))
        ended, _ = await asyncio.wait(running, timeout=delay_s)
        if not ended and self._tokens >= 1:
            self._tokens -= 1
            logger.info("wal_put_repeated", file=str(file), after_ms=round(1000 * delay_s))
            running.append(self._tasks.start(self._attempt(file.repeat, sections, deadline_s)))
        while True:
            if not ended:
                await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
            first = next(attempt for attempt in running if attempt.done())
            running.remove(first)
            if isinstance(result := first.result(), WalFileId):
                return result
            if not running:
                raise result

    async def _attempt(
        self, file: WalFileId, sections: Sequence[WalSection], deadline_s: float
    ) -> WalFileId | Exception:
        started_s = self._now_s()
        try:
            async with asyncio.timeout_at(deadline_s):
                await self._store.put(file, sections)
        except (AquiferError, TimeoutError) as error:
            return error
        self._durations_s.append(self._now_s() - started_s)
        telemetry.PUTS.add(1, {semconv.OUTCOME.key: "ok"})
        self._on_stored(file, sections)
        return file
