"""Turns a log's committed batches into records, without contacting another broker."""

import asyncio
from collections.abc import Mapping
from functools import partial
from typing import Final, NoReturn

import structlog
from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import (
    AquiferError,
    CorruptDataError,
    NotLeaderError,
    OffsetOutOfRangeError,
    RemoteResourceNotFoundError,
    RemoteStorageUnavailableError,
    UnavailableError,
)
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.journal.placeholder import Coordinates
from aquifer_core.ports import RemoteLogMetadataManager
from aquifer_rpc.telemetry import semconv

from aquifer_broker.diskless import telemetry
from aquifer_broker.diskless.reads.cache import WalCache
from aquifer_broker.diskless.reads.downloads import RETRY_S, Download, Failure, WalDownloads
from aquifer_broker.diskless.release import refresh_release
from aquifer_broker.log.base import Log
from aquifer_broker.log.diskless.batches import WalBatches
from aquifer_broker.log.diskless.records import Missing

logger = structlog.get_logger(__name__)

_DOWNLOAD_BYTES: Final = 4 << 20
_DOWNLOAD_BATCHES: Final = 256


class Materialiser:
    """Implements `RecordSource` for one partition. It has a task only to report a failed download."""

    __slots__ = ("_cache", "_downloads", "_has_loss", "_log", "_metadata", "_reports", "_tasks")

    def __init__(
        self,
        log: Log,
        downloads: WalDownloads,
        cache: WalCache,
        metadata: RemoteLogMetadataManager,
        tasks: TaskOwner,
    ) -> None:
        self._log = log
        self._downloads = downloads
        self._cache = cache
        self._metadata = metadata
        self._tasks = tasks
        self._has_loss = False
        self._reports: dict[Coordinates, asyncio.Task[None] | AquiferError] = {}

    def from_memory(self, segment: WalBatches, batches: range) -> bytes:
        # `read` notices a repair.
        return b"" if self._has_loss else segment.materialise(batches, self._cache.find)

    def prepare(self, segment: WalBatches, batches: range) -> Missing | None:
        has, downloads = self._cache.has, self._downloads
        missing = next(
            (numbered for numbered in segment.stored(batches) if not has(*numbered[1][:3])), None
        )
        if missing is None:
            return None
        number, stored = missing
        report = self._reports.get(stored)
        if report is None and (failure := downloads.failure_of(stored)) is not None:
            work = self._keep_report(segment, number, stored, failure)
            report = self._reports[stored] = self._tasks.start(work)
        if isinstance(report, AquiferError):
            return None
        if report is None:
            download = downloads.pending(stored)
            report = (download or self._request(segment, range(number, batches.stop))[stored]).task
        return Missing(report, segment.size_of(range(batches.start, number)))

    async def read(self, segment: WalBatches, batches: range) -> bytes:
        found: dict[tuple[WalFileId, int], Buffer] = {}
        for _, stored in segment.stored(batches):
            if (data := await self._cache.load(stored)) is None:
                break
            found[stored[:2]] = data
        records = segment.materialise(batches, partial(_find, found))
        records = records or await self._download(segment, batches)
        losses, stop = self._log.losses, segment.limited(batches, len(records)).stop
        losses.note_read(range(segment.offsets[batches.start], segment.offsets[stop]))
        self._has_loss = self._has_loss and losses.unreadable(0) is not None
        return records

    def _request(self, segment: WalBatches, batches: range) -> dict[Coordinates, Download]:
        """Requests the first batch, and those after it that are not cached."""
        batches = segment.limited(batches[:_DOWNLOAD_BATCHES], _DOWNLOAD_BYTES)
        offsets = range(segment.offsets[batches.start], segment.offsets[batches.stop])
        cause = telemetry.ReadCause(self._log.topic_id_partition, offsets)
        has, request = self._cache.has, self._downloads.request
        return {
            stored: request(stored, cause)
            for number, stored in segment.stored(batches)
            if number == batches.start or not has(*stored[:3])
        }

    async def _download(self, segment: WalBatches, batches: range) -> bytes:
        """Downloads batches. It stops before one that was cached or cannot be read, and raises if
        it cannot read the first.
        """
        self._check_local(segment, batches.start)
        _, first = next(segment.stored(batches))
        if isinstance(report := self._reports.get(first), AquiferError):
            has_left = isinstance(report, NotLeaderError)
            raise (NotLeaderError if has_left else RemoteStorageUnavailableError)(str(report))
        requested = self._request(segment, batches)
        await asyncio.wait({download.task for download in requested.values()})
        results = {stored: download.results[stored] for stored, download in requested.items()}
        if not isinstance(result := results[first], Buffer):
            await self._report(
                segment, batches.start, result or UnavailableError("the broker is stopping")
            )
        found = {stored[:2]: data for stored, data in results.items() if isinstance(data, Buffer)}
        return segment.materialise(batches, partial(_find, found))

    async def _keep_report(
        self, segment: WalBatches, number: int, stored: Coordinates, failure: Failure
    ) -> None:
        """Caches a failed read's error, which fetches get for a while instead of asking the store
        and the metadata again.
        """
        try:
            await self._report(segment, number, failure)
        except AquiferError as error:
            self._reports[stored] = error
        finally:
            asyncio.get_running_loop().call_later(RETRY_S, self._reports.pop, stored)

    async def _report(self, segment: WalBatches, number: int, error: Failure) -> NoReturn:
        log = self._log
        if not log.is_online:
            raise NotLeaderError(f"{log.topic_id_partition} is no longer on this broker") from error
        outcome = "unavailable"
        if isinstance(error, RemoteResourceNotFoundError | CorruptDataError):
            outcome = "failed" if isinstance(error, CorruptDataError) else "not_found"
            await refresh_release(log, self._metadata)
            if segment.offsets[number] < log.diskless.released_offset:
                log.serve_remotely_below(log.diskless.released_offset)
        self._check_local(segment, number)
        message = (
            f"cannot read offset {segment.offsets[number]} of {log.topic_id_partition}"
            f" from WAL file {segment.files[number]}: {str(error) or 'timed out'}"
        )
        telemetry.READ_ERRORS.add(1, {semconv.OUTCOME.key: outcome})
        logger.error("wal_read_failed", error=message)
        if outcome != "unavailable":
            self._note_loss(segment, number, message)
        raise RemoteStorageUnavailableError(message) from error

    def _note_loss(self, segment: WalBatches, number: int, cause: str) -> None:
        """Records an unreadable batch.

        A loss that an operator has accepted takes effect only now, so that a file that was put back
        is still read.
        """
        log, last_offset = self._log, segment.offsets[number + 1] - 1
        lost = [gap.offsets for gap in log.losses.gaps() if gap.accepted]
        if last_offset < log.log_start_offset:
            # Deleted records must not hold up the tiering of those that follow.
            deleted = range(segment.number_of(log.log_start_offset))
            same = (n for n in deleted if segment.files[n] == segment.files[number])
            lost = [range(segment.offsets[n], segment.offsets[n + 1]) for n in same]
        if any(last_offset in offsets for offsets in lost):
            log.diskless.give_up(segment, lost)
        else:
            log.losses.note_unreadable(last_offset, cause)
            self._has_loss = True

    def _check_local(self, segment: WalBatches, number: int) -> None:
        if segment.offsets[number + 1] <= self._log.held_start_offset:
            raise OffsetOutOfRangeError(
                f"offset {segment.offsets[number]} has left the local log of {self._log.topic_id_partition}"
            )


def _find(
    found: Mapping[tuple[WalFileId, int], Buffer], file: WalFileId, position: int, _size: int
) -> Buffer | None:
    return found.get((file, position))
