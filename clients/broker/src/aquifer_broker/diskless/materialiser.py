"""Turns a replica's committed placeholders into records, without contacting another broker."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

import structlog
from aquifer_core.errors import (
    AquiferError,
    CorruptDataError,
    NotLeaderError,
    OffsetOutOfRangeError,
    RemoteResourceNotFoundError,
    RemoteStorageUnavailableError,
)
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.journal.placeholder import append_materialised, coordinates_of
from aquifer_core.ports import RemoteLogMetadataManager
from aquifer_core.runtime.limits import WeightedSemaphore
from aquifer_rpc.telemetry import semconv

from aquifer_broker.diskless import telemetry
from aquifer_broker.diskless.release import refresh_release
from aquifer_broker.diskless.tasks import BackgroundTasks
from aquifer_broker.diskless.wal_reader import WalReader
from aquifer_broker.log.diskless.cache import SegmentCache
from aquifer_broker.log.diskless.segment import DisklessSegment
from aquifer_broker.log.values import FetchIsolation
from aquifer_broker.replication.partition import Partition

logger = structlog.get_logger(__name__)

_DOWNLOAD_BYTES: Final = 4 << 20
_DOWNLOAD_BATCHES: Final = 256
_MEMORY_BYTES: Final = 32 << 20
_RETRY_S: Final = 1.0
# Lets the file's other partitions be acknowledged first. A consumer does not wait for either delay.
_FOLLOW_DELAY_S: Final = 0.05
_FEW_BYTES_DELAY_S: Final = 2.0
_FEW_BYTES: Final = 32 << 10


class _SharedTimer:
    """Runs all callbacks in one step, so that the partitions of a WAL file share their reads of it."""

    def __init__(self, interval_s: float) -> None:
        self._interval_s = interval_s
        self._callbacks: dict[Callable[[], None], None] = {}

    def add(self, callback: Callable[[], None]) -> None:
        """Calls back once, within the interval."""
        if not self._callbacks:
            asyncio.get_running_loop().call_later(self._interval_s, self._fire)
        self._callbacks[callback] = None

    def _fire(self) -> None:
        loop = asyncio.get_running_loop()
        callbacks, self._callbacks = self._callbacks, {}
        for callback in callbacks:
            loop.call_soon(callback)


@dataclass(frozen=True, slots=True, kw_only=True)
class MaterialiserResources:
    """Shared by all partitions of a broker. `memory` bounds the bytes being downloaded."""

    reader: WalReader
    cache: SegmentCache
    metadata: RemoteLogMetadataManager
    tasks: BackgroundTasks
    memory: WeightedSemaphore = field(default_factory=lambda: WeightedSemaphore(_MEMORY_BYTES))
    soon: _SharedTimer = field(default_factory=lambda: _SharedTimer(_FOLLOW_DELAY_S))
    later: _SharedTimer = field(default_factory=lambda: _SharedTimer(_FEW_BYTES_DELAY_S))


class Materialiser:
    """Implements `RecordSource` for one partition.

    Followers download on demand. The leader, which will tier the records, downloads them soon
    after they are committed, while the file is still in the memory of its zone's storage service.
    """

    def __init__(self, partition: Partition, shared: MaterialiserResources) -> None:
        self._partition = partition
        self._log = partition.log
        self._shared = shared
        self._fills: dict[DisklessSegment, asyncio.Task[None]] = {}
        self._failures: dict[tuple[DisklessSegment, int], AquiferError] = {}
        self._followed_offset = self._log.log_end_offset
        self._log_bytes = self._log.size_bytes
        self._is_following = False
        partition.subscribe(self._on_moved)

    def prepare(
        self, segment: DisklessSegment, batches: range, reach_bytes: int = 0
    ) -> asyncio.Future[None] | None:
        cache = self._shared.cache
        if not (gap := cache.missing(segment, batches)):
            return None
        needed = segment.limited(batches, reach_bytes)
        if gap.start not in needed or (segment, gap.start) in self._failures:
            return None
        if segment not in self._fills:
            if self._fill_from_uploads(segment, gap):
                gap = cache.missing(segment, batches)
                if gap.start not in needed:
                    return None
            self._fills[segment] = self._shared.tasks.start(self._fill(segment, gap))
        return self._fills[segment]

    async def read(self, segment: DisklessSegment, batches: range, *, keep: bool = True) -> Buffer:
        while (data := await self._shared.cache.read(segment, batches)) is None:
            self._check_local(segment, batches.start)
            if not keep:
                return await self._download(segment, batches)
            if (failure := self._failures.get((segment, batches.start))) is not None:
                has_left = isinstance(failure, NotLeaderError)
                raise (NotLeaderError if has_left else RemoteStorageUnavailableError)(str(failure))
            if (fill := self.prepare(segment, batches)) is not None:
                await asyncio.shield(fill)
        return data

    def _on_moved(self) -> None:
        log, cache = self._log, self._shared.cache
        # Every hosted log has a materialiser, so the cache also hears of the appends to classic topics.
        if (size_bytes := log.size_bytes) > self._log_bytes:
            cache.on_log_grown(size_bytes - self._log_bytes)
        self._log_bytes, high_watermark = size_bytes, log.high_watermark
        if high_watermark == self._followed_offset:
            return
        if not (self._partition.is_leader and log.diskless.segments and cache.has_room):
            self._followed_offset = high_watermark
        elif self._followed_offset < high_watermark and not self._is_following:
            self._schedule_follow()

    def _schedule_follow(self) -> None:
        """Partitions with few new bytes wait longer, and then need fewer reads."""
        located = None
        # This runs among the log's listeners. `_follow` meets the same error.
        with suppress(AquiferError):
            located = self._unfollowed()
        if (
            located is None
            or located[0].segment.base_offset != self._log.active_base_offset
            or located[0].size_of(located[1]) >= _FEW_BYTES
        ):
            self._is_following = True
            self._shared.soon.add(self._follow)
        else:
            self._shared.later.add(self._follow_unless_begun)

    def _unfollowed(self) -> tuple[DisklessSegment, range] | None:
        return self._log.diskless.locate(self._followed_offset, FetchIsolation.HIGH_WATERMARK)

    def _follow_unless_begun(self) -> None:
        if not self._is_following:
            self._follow()

    def _follow(self, ended: asyncio.Future[None] | None = None) -> None:
        """Caches what was committed. It has no task of its own: the end of each download continues it."""
        fill = None
        try:
            if ended is None or not ended.cancelled():
                fill = self._next_fill()
        except AquiferError as error:
            if self._log.is_online:
                partition = str(self._log.topic_id_partition)
                logger.error("wal_read_failed", partition=partition, error=str(error))
        finally:
            self._is_following = fill is not None
            if fill is None:
                self._followed_offset = self._log.high_watermark
            else:
                fill.add_done_callback(self._follow)

    def _next_fill(self) -> asyncio.Future[None] | None:
        log, cache = self._log, self._shared.cache
        while log.is_online and self._partition.is_leader and (located := self._unfollowed()):
            segment, batches = located
            if not batches:
                break
            if not (gap := cache.missing(segment, batches)):
                self._followed_offset = segment.offsets[batches.stop]
                continue
            if (segment, gap.start) in self._failures:
                break
            # A full cache may evict a download at once, so each round must advance.
            self._followed_offset = segment.offsets[gap.start + 1]
            if (fill := self.prepare(segment, gap)) is not None:
                return fill
        return None

    def _fill_from_uploads(self, segment: DisklessSegment, gap: range) -> bool:
        """Caches the leading batches that this broker has uploaded lately. That needs no task, and a fetch no second pass."""
        cache, uploads = self._shared.cache, []
        gap = segment.limited(gap[:_DOWNLOAD_BATCHES], min(_DOWNLOAD_BYTES, cache.max_file_bytes))
        for file in segment.files[gap.start : gap.stop]:
            if (upload := {} if file is None else self._shared.reader.remembered(file)) is None:
                break
            uploads.append(upload)
        if not (gap := gap[: len(uploads)]):
            return False
        data = bytearray()
        try:
            entries = self._log.diskless.placeholders(segment, gap)
            for entry, upload in zip(entries, uploads, strict=True):
                if entry.is_control:
                    data += entry.data
                else:
                    append_materialised(data, entry, upload[coordinates_of(entry).position])
        except AquiferError:
            # A download meets the same error, and reports it.
            return False
        cache.write(segment, gap, data)
        return True

    async def _fill(self, segment: DisklessSegment, gap: range) -> None:
        cache = self._shared.cache
        try:
            data = await self._download(segment, segment.limited(gap, cache.max_file_bytes))
            cache.write(segment, segment.limited(gap, len(data)), data)
        except AquiferError as error:
            key = (segment, gap.start)
            self._failures[key] = error
            asyncio.get_running_loop().call_later(_RETRY_S, self._failures.pop, key)
        finally:
            del self._fills[segment]

    async def _download(self, segment: DisklessSegment, batches: range) -> bytearray:
        batches = segment.limited(batches[:_DOWNLOAD_BATCHES], _DOWNLOAD_BYTES)
        try:
            async with self._shared.memory.hold(segment.size_of(batches)):
                with telemetry.read_span(self._log.topic_id_partition, segment, batches):
                    data = await self._assemble(segment, batches)
        except (AquiferError, TimeoutError) as error:
            if not self._log.is_online:
                raise NotLeaderError(
                    f"{self._log.topic_id_partition} is no longer on this broker"
                ) from error
            outcome = "unavailable"
            if isinstance(error, RemoteResourceNotFoundError | CorruptDataError):
                outcome = "failed" if isinstance(error, CorruptDataError) else "not_found"
                await refresh_release(self._log, self._shared.metadata)
                if segment.offsets[batches.start] < self._log.diskless.released_offset:
                    self._log.serve_remotely_below(self._log.diskless.released_offset)
            self._check_local(segment, batches.start)
            message = (
                f"cannot read offset {segment.offsets[batches.start]} of {self._log.topic_id_partition}"
                f" from WAL file {segment.files[batches.start]}: {str(error) or 'timed out'}"
            )
            telemetry.READ_ERRORS.add(1, {semconv.OUTCOME.key: outcome})
            logger.error("wal_read_failed", error=message)
            if outcome != "unavailable":
                self._note_loss(segment, batches.start, message)
            raise RemoteStorageUnavailableError(message) from error
        stop = segment.limited(batches, len(data)).stop
        self._log.losses.note_read(range(segment.offsets[batches.start], segment.offsets[stop]))
        return data

    def _note_loss(self, segment: DisklessSegment, number: int, cause: str) -> None:
        """An accepted loss takes effect only now, so that a file that was put back is still read."""
        log, last_offset = self._log, segment.offsets[number + 1] - 1
        lost = [each.offsets for each in log.losses.gaps() if each.accepted]
        if any(last_offset in each for each in lost):
            log.diskless.give_up(segment, lost)
        else:
            log.losses.note_unreadable(last_offset, cause)

    async def _assemble(self, segment: DisklessSegment, batches: range) -> bytearray:
        """Stops before a batch that cannot be read, and raises if that is the first."""
        entries = self._log.diskless.placeholders(segment, batches)
        read = self._shared.reader.read
        reads = {entry: read(coordinates_of(entry)) for entry in entries if not entry.is_control}
        await asyncio.gather(*reads.values(), return_exceptions=True)
        data = bytearray()
        try:
            for entry in entries:
                if entry.is_control:
                    data += entry.data
                else:
                    append_materialised(data, entry, reads[entry].result())
        except (AquiferError, TimeoutError):
            if not data:
                raise
        return data

    def _check_local(self, segment: DisklessSegment, number: int) -> None:
        if segment.offsets[number + 1] <= self._log.local_log_start_offset:
            raise OffsetOutOfRangeError(
                f"offset {segment.offsets[number]} has left the local log of {self._log.topic_id_partition}"
            )
