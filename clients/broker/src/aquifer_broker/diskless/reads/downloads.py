"""Downloads ranges of WAL files into the cache, with one request for the nearby batches of all partitions."""

import asyncio
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from aquifer_core.cluster_metadata.wal import WalFileId, WalStore
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import AquiferError, CorruptDataError, CorruptRecordError
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.formats.batches.record_batch import LOG_OVERHEAD_BYTES, check_crc, iter_headers
from aquifer_core.journal.placeholder import Coordinates
from aquifer_core.runtime.limits import WeightedSemaphore

from aquifer_broker.diskless import telemetry
from aquifer_broker.diskless.reads.cache import WalCache
from aquifer_broker.diskless.telemetry import ReadCause
from aquifer_broker.log.diskless.batches import LENGTH_AND_CRC

RETRY_S: Final = 1.0
_TIMEOUT_S: Final = 10.0
_QUEUED_S: Final = 30.0
_MAX_READS: Final = 32
_MEMORY_BYTES: Final = 32 << 20
# Reading this many bytes of other partitions costs less than another request.
_MAX_GAP_BYTES: Final = 32 << 10
_MAX_SPARSENESS: Final = 4
# Lets the file's producers and consumers be served first. Neither waits for this delay.
_AHEAD_DELAY_S: Final = 0.1
_MAX_FILES_AHEAD: Final = 512
"""The most files that are prefetched at once. Further files are downloaded on demand, so that
fetches do not queue behind prefetches.
"""

Failure = AquiferError | TimeoutError


@dataclass(slots=True, eq=False)
class Download:
    """The batches of one file that were requested before its task began.

    A result is None until then, and if it was cancelled.
    """

    cause: ReadCause | None
    results: dict[Coordinates, Buffer | Failure | None] = field(default_factory=dict)
    has_begun: bool = False
    task: asyncio.Task[None] = field(init=False)


@dataclass(slots=True)
class _Range:
    """Whole batches of a file. `wanted_bytes` of them are needed."""

    start: int
    end: int
    wanted_bytes: int


class WalDownloads:
    """Downloads from one store.

    The downloads of one file take turns, and each serves all requests that have arrived.
    """

    def __init__(self, store: WalStore, cache: WalCache, tasks: TaskOwner) -> None:
        self._store = store
        self._cache = cache
        self._tasks = tasks
        self._latest: dict[WalFileId, Download] = {}
        self._failures: dict[Coordinates, Failure] = {}
        self._expected: dict[WalFileId, _Range] = {}
        self._due: dict[WalFileId, None] = {}
        self._slots = asyncio.Semaphore(_MAX_READS)
        self._memory = WeightedSemaphore(_MEMORY_BYTES)

    def expect(self, file: WalFileId, position: int, size_bytes: int) -> None:
        """Notes a batch that this broker will tier. The first download from its file takes all of those."""
        if (expected := self._expected.get(file)) is None:
            self._expected[file] = _Range(position, position + size_bytes, size_bytes)
            return
        expected.wanted_bytes += size_bytes
        if position < expected.start:
            expected.start = position
        elif position >= expected.end:
            expected.end = position + size_bytes

    def expect_soon(self, file: WalFileId, position: int, size_bytes: int) -> None:
        """As `expect`, for a new commit. It is downloaded while the zone's storage service has the file in memory."""
        self.expect(file, position, size_bytes)
        if not self._due:
            asyncio.get_running_loop().call_later(_AHEAD_DELAY_S, self._download_due)
        self._due[file] = None

    def retain(self, oldest_epoch: int) -> None:
        """Stops expecting the files of earlier epochs."""
        for file in [file for file in self._expected if file.epoch < oldest_epoch]:
            del self._expected[file]

    def failure_of(self, stored: Coordinates) -> Failure | None:
        """Why a batch could not be downloaded within the last `RETRY_S`."""
        return self._failures.get(stored)

    def pending(self, stored: Coordinates) -> Download | None:
        """The download that will bring a batch, if it is the file's latest."""
        latest = self._latest.get(stored.file)
        return latest if latest is not None and stored in latest.results else None

    def request(self, stored: Coordinates, cause: ReadCause) -> Download:
        """Starts or joins the download of a batch. Requests in the same step of the event loop are merged."""
        if (download := self.pending(stored)) is None:
            download = self._next_download(stored.file, cause)
            download.results[stored] = None
        return download

    def _download_due(self) -> None:
        due, self._due = self._due, {}
        for file in due:
            if (expected := self._expected.get(file)) is None:
                continue
            if self._cache.has(file, expected.start, expected.end - expected.start):
                del self._expected[file]
            elif self._cache.has_room and len(self._latest) < _MAX_FILES_AHEAD:
                self._next_download(file, None)

    def _next_download(self, file: WalFileId, cause: ReadCause | None) -> Download:
        previous = self._latest.get(file)
        if previous is not None and not previous.has_begun:
            return previous
        download = self._latest[file] = Download(cause)
        before = None if previous is None else previous.task
        download.task = self._tasks.start(self._serve(file, download, before))
        return download

    async def _serve(
        self, file: WalFileId, download: Download, previous: asyncio.Task[None] | None
    ) -> None:
        try:
            if previous is not None:
                await asyncio.wait([previous])
            download.has_begun, results = True, download.results
            for stored in results:
                results[stored] = await self._cache.load(stored) if previous else None
            wanted = sorted(
                stored for stored, data in results.items() if not _is_batch(data, stored)
            )
            get = partial(self._get, file, download)
            await asyncio.gather(*(get(*group) for group in self._grouped(file, wanted)))
        finally:
            if self._latest.get(file) is download:
                del self._latest[file]

    def _grouped(
        self, file: WalFileId, wanted: Sequence[Coordinates]
    ) -> list[tuple[range, list[Coordinates]]]:
        """Ranges to read, each with the batches that wait for it."""
        parts = [
            (stored.position, stored.position + stored.size_bytes, [stored]) for stored in wanted
        ]
        if (expected := self._expected.pop(file, None)) is not None:
            size_bytes = expected.end - expected.start
            is_dense = size_bytes <= _MAX_SPARSENESS * (expected.wanted_bytes + _MAX_GAP_BYTES)
            if is_dense and not self._cache.has(file, expected.start, size_bytes):
                parts.append((expected.start, expected.end, []))
                parts.sort()
        groups: list[tuple[range, list[Coordinates]]] = []
        for start, end, batches in parts:
            if groups and start <= groups[-1][0].stop + _MAX_GAP_BYTES:
                before, others = groups[-1]
                others += batches
                groups[-1] = range(before.start, max(before.stop, end)), others
            else:
                groups.append((range(start, end), batches))
        return groups

    async def _get(
        self, file: WalFileId, download: Download, where: range, wanted: Sequence[Coordinates]
    ) -> None:
        try:
            data = await self._read(file, where, download.cause)
            found = [
                data[stored.position - where.start :][: stored.size_bytes] for stored in wanted
            ]
            _verify(file, where, data, zip(found, wanted, strict=True))
        except (AquiferError, TimeoutError) as error:
            if isinstance(error, CorruptDataError) and wanted and wanted[0].size_bytes < len(where):
                # Damage to one partition's range must not fail its neighbours.
                alone = [(range(e.position, e.position + e.size_bytes), [e]) for e in wanted]
                await asyncio.gather(*(self._get(file, download, *group) for group in alone))
            else:
                self._fail(download, wanted, error)
            return
        self._cache.put(file, where.start, data)
        # A view of a few bytes would keep the rest in memory after the cache has let go of it.
        is_sparse = len(where) > 2 * sum(map(len, found))
        download.results.update(zip(wanted, map(bytes, found) if is_sparse else found, strict=True))

    async def _read(self, file: WalFileId, where: range, cause: ReadCause | None) -> memoryview:
        async with asyncio.timeout(_QUEUED_S), self._memory.hold(len(where)), self._slots:
            with telemetry.read_span(file, len(where), cause):
                async with asyncio.timeout(_TIMEOUT_S):
                    return memoryview(await self._store.read(file, where.start, len(where)))

    def _fail(self, download: Download, wanted: Sequence[Coordinates], error: Failure) -> None:
        """Records a failure for the readers of the batches, which report it."""
        failed = dict.fromkeys(wanted, error)
        download.results.update(failed)
        self._failures.update(failed)
        asyncio.get_running_loop().call_later(RETRY_S, self._forget_failures, wanted)

    def _forget_failures(self, wanted: Sequence[Coordinates]) -> None:
        for stored in wanted:
            self._failures.pop(stored, None)


def _is_batch(data: Buffer | Failure | None, stored: Coordinates) -> bool:
    """Whether verified bytes are the batch that was committed."""
    expected = stored.size_bytes - LOG_OVERHEAD_BYTES, stored.crc
    return isinstance(data, Buffer) and LENGTH_AND_CRC.unpack_from(data) == expected


def _verify(
    file: WalFileId,
    where: range,
    data: memoryview,
    wanted: Iterable[tuple[memoryview, Coordinates]],
) -> None:
    """Checks every batch as it enters the process, so that no later read has to."""
    end = 0
    for header, start, end in iter_headers(data):
        check_crc(data[start:end], header)
    if end != len(where) or not all(_is_batch(*pair) for pair in wanted):
        raise CorruptRecordError(f"WAL file {file} has a different batch at position {where.start}")
