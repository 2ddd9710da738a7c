"""Downloads ranges of WAL files into the cache.

One request to the store covers nearby batches, whatever their partitions. A batch is identified by
its *coordinates*: its file, position, size and CRC. A batch is *expected* if nobody has asked for
it yet, but this broker will need it for tiering.
"""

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
    """One download from a WAL file, for the batches that were requested before it began.

    Attributes:
        cause: The records for which it was first requested; None for a prefetch.
        results: Each batch's bytes or failure. A result is None until the download has it, and
            stays None if the download is cancelled.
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
    """Downloads batches from one store.

    The downloads of one file run one after another, and each serves all requests that have arrived
    before it begins.
    """

    def __init__(self, store: WalStore, cache: WalCache, tasks: TaskOwner) -> None:
        self._store = store
        self._cache = cache
        self._tasks = tasks
        self._latest: dict[WalFileId, Download] = {}  # Each file's newest unfinished download.
        self._failures: dict[Coordinates, Failure] = {}  # Each is kept for `RETRY_S`.
        # For each file, the byte range that spans its expected batches.
        self._expected: dict[WalFileId, _Range] = {}
        self._to_prefetch: dict[WalFileId, None] = {}
        self._slots = asyncio.Semaphore(_MAX_READS)
        self._memory = WeightedSemaphore(_MEMORY_BYTES)

    def expect(self, file: WalFileId, position: int, size_bytes: int) -> None:
        """Notes a batch that this broker will tier, by widening the file's expected range.

        The next download from the file also reads that range, unless it is cached or too sparse.
        """
        if (expected := self._expected.get(file)) is None:
            self._expected[file] = _Range(position, position + size_bytes, size_bytes)
            return
        expected.wanted_bytes += size_bytes
        if position < expected.start:
            expected.start = position
        elif position >= expected.end:
            expected.end = position + size_bytes

    def expect_soon(self, file: WalFileId, position: int, size_bytes: int) -> None:
        """Notes a newly committed batch that this broker will tier, and schedules its prefetch.

        The prefetch comes soon, while the zone's storage service still has the file in memory.
        """
        self.expect(file, position, size_bytes)
        if not self._to_prefetch:
            asyncio.get_running_loop().call_later(_AHEAD_DELAY_S, self._prefetch)
        self._to_prefetch[file] = None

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

    def _prefetch(self) -> None:
        """Starts to download the expected ranges of newly committed files that are not cached."""
        files, self._to_prefetch = self._to_prefetch, {}
        for file in files:
            if (expected := self._expected.get(file)) is None:
                continue
            if self._cache.has(file, expected.start, expected.end - expected.start):
                del self._expected[file]
            elif self._cache.has_room and len(self._latest) < _MAX_FILES_AHEAD:
                self._next_download(file, None)

    def _next_download(self, file: WalFileId, cause: ReadCause | None) -> Download:
        """Returns the file's download that has not begun yet, queueing a new one if there is none."""
        previous = self._latest.get(file)
        if previous is not None and not previous.has_begun:
            return previous
        download = self._latest[file] = Download(cause)
        previous_task = None if previous is None else previous.task
        download.task = self._tasks.start(self._serve(file, download, previous_task))
        return download

    async def _serve(
        self, file: WalFileId, download: Download, previous: asyncio.Task[None] | None
    ) -> None:
        """Waits for the file's `previous` download, then fills in the results of `download`.

        Batches that the previous download has brought into the cache are not read again.
        """
        try:
            if previous is not None:
                await asyncio.wait([previous])
            download.has_begun = True
            results = download.results
            for coordinates in results:
                results[coordinates] = await self._cache.load(coordinates) if previous else None
            missing = sorted(
                coordinates
                for coordinates, data in results.items()
                if not _is_batch(data, coordinates)
            )
            download_range = partial(self._download_range, file, download)
            reads = self._plan_reads(file, missing)
            await asyncio.gather(
                *(download_range(byte_range, batches) for byte_range, batches in reads)
            )
        finally:
            if self._latest.get(file) is download:
                del self._latest[file]

    def _plan_reads(
        self, file: WalFileId, wanted: Sequence[Coordinates]
    ) -> list[tuple[range, list[Coordinates]]]:
        """Returns the byte ranges to read from a file, each with the `wanted` batches inside it.

        `wanted` must be sorted by position. The file's expected range is added unless it is cached
        or mostly holds unneeded bytes. Ranges within `_MAX_GAP_BYTES` of each other are merged.
        """
        # Each part is a start position, an end position, and the wanted batches between them.
        parts = [(batch.position, batch.position + batch.size_bytes, [batch]) for batch in wanted]
        if (expected := self._expected.pop(file, None)) is not None:
            size_bytes = expected.end - expected.start
            is_dense = size_bytes <= _MAX_SPARSENESS * (expected.wanted_bytes + _MAX_GAP_BYTES)
            if is_dense and not self._cache.has(file, expected.start, size_bytes):
                parts.append((expected.start, expected.end, []))
                parts.sort()
        groups: list[tuple[range, list[Coordinates]]] = []
        for start, end, batches in parts:
            # A part that starts near the end of the last group's range joins that group.
            if groups and start <= groups[-1][0].stop + _MAX_GAP_BYTES:
                last_range, last_batches = groups[-1]
                last_batches += batches
                groups[-1] = range(last_range.start, max(last_range.stop, end)), last_batches
            else:
                groups.append((range(start, end), batches))
        return groups

    async def _download_range(
        self, file: WalFileId, download: Download, byte_range: range, wanted: Sequence[Coordinates]
    ) -> None:
        """Reads, verifies and caches one byte range, and records a result for each `wanted` batch.

        If the range is corrupt and holds more than one batch, each wanted batch is read again
        alone.
        """
        try:
            data = await self._read(file, byte_range, download.cause)
            found = [
                data[batch.position - byte_range.start :][: batch.size_bytes] for batch in wanted
            ]
            _verify(file, byte_range, data, zip(found, wanted, strict=True))
        except (AquiferError, TimeoutError) as error:
            has_several_batches = wanted and wanted[0].size_bytes < len(byte_range)
            if isinstance(error, CorruptDataError) and has_several_batches:
                # Damage to one partition's range must not fail its neighbours.
                single_batches = [
                    (range(batch.position, batch.position + batch.size_bytes), [batch])
                    for batch in wanted
                ]
                await asyncio.gather(
                    *(self._download_range(file, download, *group) for group in single_batches)
                )
            else:
                self._fail(download, wanted, error)
            return
        self._cache.put(file, byte_range.start, data)
        # `found` holds views of `data`, which keep all of it in memory even after the cache has
        # evicted it. So the batches are copied if they are less than half of the range.
        is_sparse = len(byte_range) > 2 * sum(map(len, found))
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
    byte_range: range,
    data: memoryview,
    wanted: Iterable[tuple[memoryview, Coordinates]],
) -> None:
    """Checks downloaded bytes as they enter the process, so that no later read has to.

    `data` must fill `byte_range` with whole batches whose CRCs are right. Each pair in `wanted` has
    a batch's bytes and the coordinates that they must match.

    Raises:
        CorruptRecordError: A check failed.
    """
    end = 0
    for header, start, end in iter_headers(data):
        check_crc(data[start:end], header)
    if end != len(byte_range) or not all(_is_batch(*pair) for pair in wanted):
        raise CorruptRecordError(
            f"WAL file {file} has a different batch at position {byte_range.start}"
        )
