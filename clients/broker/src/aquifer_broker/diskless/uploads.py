"""Uploads a WAL file, and repeats a stalled upload under the file's second name.

The storage service repeats a late PUT under the same name, but a store may make that wait for the stalled
one. docs/internals/wal.md explains why neither may drop its condition.
"""

import asyncio
from collections.abc import Callable, Sequence

import structlog
from aquifer_core.cluster_metadata.wal import WalFileId, WalSection, WalStore
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.concurrency.write_repeater import WriteRepeater
from aquifer_rpc.telemetry import semconv

from aquifer_broker.diskless import telemetry
from aquifer_broker.protocol.recent_traffic import RECENT

logger = structlog.get_logger(__name__)

Attempts = list[asyncio.Task[WalFileId | Exception]]
"""The uploads of one file. Each returns the name under which it has stored the file, or its error."""


class WalUploads:
    """The uploads of one WAL writer."""

    def __init__(
        self,
        store: WalStore,
        tasks: TaskOwner,
        on_stored: Callable[[WalFileId, Sequence[WalSection]], object],
    ) -> None:
        """`on_stored` is also called for the slower of two uploads, so that its file is deleted without a scan."""
        self._store = store
        self._repeater = WriteRepeater[WalFileId](tasks)
        self._on_stored = on_stored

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
        deadline_s = asyncio.get_running_loop().time() + timeout_s

        async def write(name: WalFileId) -> None:
            if name != file:
                logger.info("wal_put_repeated", file=str(file))
            async with asyncio.timeout_at(deadline_s):
                await self._store.put(name, sections)
            telemetry.PUTS.add(1, {semconv.OUTCOME.key: "ok"})
            RECENT.current().wal_puts += 1
            self._on_stored(name, sections)

        return await self._repeater.run(write, file, file.repeat, running)
