"""Reads batches from WAL files, or from this broker's recent uploads."""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final

from aquifer_core.cluster_metadata.wal import WalFileId, WalStore
from aquifer_core.errors import CorruptDataError, UnavailableError
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.journal.placeholder import Coordinates
from cachetools import FIFOCache

from aquifer_broker.diskless.tasks import BackgroundTasks

_TIMEOUT_S: Final = 10.0
_MAX_READS: Final = 32
_OBJECT_OVERHEAD_BYTES: Final = 512
# Reading this many bytes of other partitions costs less than another request.
_MAX_GAP_BYTES: Final = 32 << 10

_Read = tuple[Coordinates, asyncio.Future[Buffer]]


class WalReader:
    """Merges concurrent reads of nearby batches, of any partitions, into one request."""

    def __init__(self, store: WalStore, tasks: BackgroundTasks, recent_bytes: int) -> None:
        self._store = store
        self._tasks = tasks
        self._recent: FIFOCache[WalFileId, Mapping[int, Buffer]] = FIFOCache(recent_bytes, _weight)
        self._queued: list[_Read] = []
        self._slots = asyncio.Semaphore(_MAX_READS)

    def remember(self, file: WalFileId, batches: Mapping[int, Buffer]) -> None:
        """Keeps the batches of an upload, by position, until newer ones displace them."""
        if _weight(batches) <= self._recent.maxsize:
            self._recent[file] = batches

    def remembered(self, file: WalFileId) -> Mapping[int, Buffer] | None:
        """The batches of a recent upload, by position."""
        return self._recent.get(file)

    def read(self, stored: Coordinates) -> asyncio.Future[Buffer]:
        """The bytes of one batch. Fails as `WalStore.read` does, or with `TimeoutError`."""
        loop = asyncio.get_running_loop()
        result: asyncio.Future[Buffer] = loop.create_future()
        if (batches := self.remembered(stored.file)) is not None:
            result.set_result(batches[stored.position])
            return result
        if not self._queued:
            loop.call_soon(self._dispatch)
        self._queued.append((stored, result))
        return result

    def _dispatch(self) -> None:
        queued, self._queued = self._queued, []
        groups: list[list[_Read]] = []
        file, end = None, 0
        for stored, result in sorted(queued, key=lambda read: read[0]):
            if stored.file != file or not 0 <= stored.position - end <= _MAX_GAP_BYTES:
                groups.append([])
            groups[-1].append((stored, result))
            file, end = stored.file, stored.position + stored.size_bytes
        for group in groups:
            self._start(group)

    def _start(self, reads: Sequence[_Read]) -> None:
        def fail_if_cancelled(task: asyncio.Task[None]) -> None:
            for _, result in reads if task.cancelled() else ():
                if not result.done():
                    result.set_exception(UnavailableError("the broker is stopping"))

        self._tasks.start(self._download(reads)).add_done_callback(fail_if_cancelled)

    async def _download(self, reads: Sequence[_Read]) -> None:
        first, last = reads[0][0], reads[-1][0]
        size = last.position + last.size_bytes - first.position
        try:
            async with asyncio.timeout(_TIMEOUT_S), self._slots:
                data = memoryview(await self._store.read(first.file, first.position, size))
        except Exception as error:
            for stored, result in reads:
                if isinstance(error, CorruptDataError) and len(reads) > 1:
                    # Damage to one partition's range must not fail its neighbours.
                    self._start([(stored, result)])
                elif not result.done():
                    result.set_exception(error)
            return
        has_gaps = size > sum(stored.size_bytes for stored, _ in reads)
        for stored, result in reads:
            if not result.done():
                batch = data[stored.position - first.position :][: stored.size_bytes]
                # Only the batches count towards the memory of downloads, so the gaps must go.
                result.set_result(bytes(batch) if has_gaps else batch)


def _weight(batches: Mapping[int, Buffer]) -> int:
    return sum(map(len, batches.values())) + _OBJECT_OVERHEAD_BYTES * len(batches)
