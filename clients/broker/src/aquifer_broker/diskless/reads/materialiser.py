"""Reads the records of a diskless log from WAL files, without contacting another broker.

A diskless segment (`WalBatches`) holds only each batch's offsets and *coordinates*: its WAL file,
position, size and CRC. To *materialise* batches is to get their bytes and turn them into the
records that a consumer sees. A `batches` range holds indexes of batches in a segment, not offsets.
"""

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
    """Implements `RecordSource` for one partition, from the WAL cache and from downloads.

    After a batch's download has failed, a *diagnosis* task works out the error for its readers.
    `_reports` holds that task while it runs, and then the error for a short time. `_has_loss` is
    set while the log has a batch that is noted as unreadable.
    """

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
        # While a batch is noted as unreadable, reads must go through `read`, which notices a repair.
        return b"" if self._has_loss else segment.materialise(batches, self._cache.find)

    def prepare(self, segment: WalBatches, batches: range) -> Missing | None:
        """Starts to download the first batch of the range that is not cached, and those after it.

        Returns the task to wait for, with the size of the cached batches before the missing one.
        Returns None if a read need not wait: everything is cached, or the missing batch has a
        recent error that the read will raise.
        """
        has, downloads = self._cache.has, self._downloads
        for index, coordinates in segment.stored(batches):  # noqa: B007
            if not has(coordinates.file, coordinates.position, coordinates.size_bytes):
                break
        else:
            return None  # Every batch is cached.
        task_or_error = self._reports.get(coordinates)
        if task_or_error is None and (failure := downloads.failure_of(coordinates)) is not None:
            # The batch's download has just failed, so the read waits for a diagnosis instead.
            work = self._cache_diagnosis(segment, index, coordinates, failure)
            task_or_error = self._reports[coordinates] = self._tasks.start(work)
        if isinstance(task_or_error, AquiferError):
            return None
        if task_or_error is None:
            download = downloads.pending(coordinates)
            if download is None:
                download = self._request(segment, range(index, batches.stop))[coordinates]
            task_or_error = download.task
        return Missing(task_or_error, segment.size_of(range(batches.start, index)))

    async def read(self, segment: WalBatches, batches: range) -> bytes:
        """Returns the records of the range's leading cached batches; downloads if there are none.

        If the offsets that were read had been noted as unreadable, that note is cleared.
        """
        cached: dict[tuple[WalFileId, int], Buffer] = {}
        for _, coordinates in segment.stored(batches):
            if (data := await self._cache.load(coordinates)) is None:
                break
            cached[coordinates.file, coordinates.position] = data
        records = segment.materialise(batches, partial(_find, cached))
        records = records or await self._download(segment, batches)
        losses = self._log.losses
        batches_read = segment.limited(batches, len(records))
        losses.note_read(range(segment.offsets[batches.start], segment.offsets[batches_read.stop]))
        self._has_loss = self._has_loss and losses.unreadable(0) is not None
        return records

    def _request(self, segment: WalBatches, batches: range) -> dict[Coordinates, Download]:
        """Requests the download of the range's first batch, and of later ones that are not cached.

        At most `_DOWNLOAD_BATCHES` batches and about `_DOWNLOAD_BYTES` are considered. Returns the
        download of each requested batch.
        """
        batches = segment.limited(batches[:_DOWNLOAD_BATCHES], _DOWNLOAD_BYTES)
        offsets = range(segment.offsets[batches.start], segment.offsets[batches.stop])
        cause = telemetry.ReadCause(self._log.topic_id_partition, offsets)
        has, request = self._cache.has, self._downloads.request
        return {
            coordinates: request(coordinates, cause)
            for index, coordinates in segment.stored(batches)
            if index == batches.start
            or not has(coordinates.file, coordinates.position, coordinates.size_bytes)
        }

    async def _download(self, segment: WalBatches, batches: range) -> bytes:
        """Downloads the range's leading batches and returns their records.

        The result ends before the first batch that was already cached or could not be read. If the
        very first batch cannot be read, its error is raised.
        """
        self._check_still_local(segment, batches.start)
        _, first = next(segment.stored(batches))
        if isinstance(recent_error := self._reports.get(first), AquiferError):
            # A diagnosis has just found an error for this batch, so the store is not asked again.
            if isinstance(recent_error, NotLeaderError):
                raise NotLeaderError(str(recent_error))
            raise RemoteStorageUnavailableError(str(recent_error))
        requested = self._request(segment, batches)
        await asyncio.wait({download.task for download in requested.values()})
        results = {
            coordinates: download.results[coordinates]
            for coordinates, download in requested.items()
        }
        if not isinstance(result := results[first], Buffer):
            # `_report` always raises. The result is None if the download was cancelled.
            await self._report(
                segment, batches.start, result or UnavailableError("the broker is stopping")
            )
        found = {
            (coordinates.file, coordinates.position): data
            for coordinates, data in results.items()
            if isinstance(data, Buffer)
        }
        return segment.materialise(batches, partial(_find, found))

    async def _cache_diagnosis(
        self, segment: WalBatches, index: int, coordinates: Coordinates, failure: Failure
    ) -> None:
        """Works out the error for a batch whose download failed, and keeps it for `RETRY_S`.

        Meanwhile fetches get that error without asking the store and the metadata service again.
        """
        try:
            await self._report(segment, index, failure)
        except AquiferError as error:
            self._reports[coordinates] = error
        finally:
            asyncio.get_running_loop().call_later(RETRY_S, self._reports.pop, coordinates)

    async def _report(self, segment: WalBatches, number: int, error: Failure) -> NoReturn:
        """Raises the error that a reader gets when the download of batch `number` failed.

        If the WAL file is missing or corrupt, the batch may have been tiered meanwhile, so the
        metadata service is asked before the batch is recorded as lost.

        Raises:
            NotLeaderError: The log has left this broker.
            OffsetOutOfRangeError: The batch has left the local log.
            RemoteStorageUnavailableError: The batch is still needed and cannot be read.
        """
        log = self._log
        if not log.is_online:
            raise NotLeaderError(f"{log.topic_id_partition} is no longer on this broker") from error
        outcome = "unavailable"
        if isinstance(error, RemoteResourceNotFoundError | CorruptDataError):
            outcome = "failed" if isinstance(error, CorruptDataError) else "not_found"
            await refresh_release(log, self._metadata)
            if segment.offsets[number] < log.diskless.released_offset:
                log.serve_remotely_below(log.diskless.released_offset)
        self._check_still_local(segment, number)
        message = (
            f"cannot read offset {segment.offsets[number]} of {log.topic_id_partition}"
            f" from WAL file {segment.files[number]}: {str(error) or 'timed out'}"
        )
        telemetry.READ_ERRORS.add(1, {semconv.OUTCOME.key: outcome})
        logger.error("wal_read_failed", error=message)
        if outcome != "unavailable":
            self._note_loss(segment, number, message)
        raise RemoteStorageUnavailableError(message) from error

    def _note_loss(self, segment: WalBatches, index: int, cause: str) -> None:
        """Records that the batch at `index` is unreadable, or gives the batch up.

        A batch that is given up is replaced by a filler with the same offsets and no records. That
        is done if its records are already deleted, or if an operator has accepted their loss. An
        accepted loss takes effect only after a failed read, so a restored file is still read.
        """
        log, last_offset = self._log, segment.offsets[index + 1] - 1
        # The offset ranges that may be given up.
        dispensable = [gap.offsets for gap in log.losses.gaps() if gap.accepted]
        if last_offset < log.log_start_offset:
            # Deleted records must not hold up the tiering of later ones. So all of the segment's
            # deleted batches in the unreadable file are given up together.
            deleted = range(segment.number_of(log.log_start_offset))
            in_same_file = (n for n in deleted if segment.files[n] == segment.files[index])
            dispensable = [range(segment.offsets[n], segment.offsets[n + 1]) for n in in_same_file]
        if any(last_offset in offsets for offsets in dispensable):
            log.diskless.give_up(segment, dispensable)
        else:
            log.losses.note_unreadable(last_offset, cause)
            self._has_loss = True

    def _check_still_local(self, segment: WalBatches, index: int) -> None:
        if segment.offsets[index + 1] <= self._log.held_start_offset:
            raise OffsetOutOfRangeError(
                f"offset {segment.offsets[index]} has left the local log of {self._log.topic_id_partition}"
            )


def _find(
    found: Mapping[tuple[WalFileId, int], Buffer], file: WalFileId, position: int, _size: int
) -> Buffer | None:
    return found.get((file, position))
