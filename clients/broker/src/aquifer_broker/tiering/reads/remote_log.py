"""Remote log access for request handlers.

An *empty batch* is a header whose records compaction has removed. A *gap* in `log.losses` is a
range of offsets whose records are lost; once an operator has *accepted* it, consumers may pass it.
"""

import asyncio
from bisect import bisect_right
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import takewhile
from typing import Final

from aquifer_core.errors import (
    AquiferError,
    CorruptDataError,
    OffsetOutOfRangeError,
    RemoteResourceNotFoundError,
)
from aquifer_core.formats.batches.batch_layout import BATCH_HEADER_BYTES
from aquifer_core.formats.batches.filler import filler
from aquifer_core.formats.batches.record_batch import RecordBatch, iter_batches
from aquifer_core.formats.indexes.transaction_index import AbortedTransaction
from aquifer_core.ids import TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochCache, LeaderEpochEntry
from aquifer_core.ports import RemoteLogMetadataManager
from aquifer_core.producers.outcomes import distinct_transactions
from aquifer_core.segment import IsolationLevel
from aquifer_rpc.client.call_limit import CallLimit
from cachetools import LRUCache

from aquifer_broker.log.base import Log
from aquifer_broker.log.values import FetchIsolation, TimestampAndOffset
from aquifer_broker.protocol.writer import BufferChain
from aquifer_broker.tiering.manager.announcer import Announcer
from aquifer_broker.tiering.manager.client import ManagerClient
from aquifer_broker.tiering.reads.fetch_paths import pieces_until
from aquifer_broker.tiering.reads.interface import RemoteRead, RemoteReadRequest
from aquifer_broker.tiering.reads.outcomes import SegmentOutcomes
from aquifer_broker.tiering.reads.purgatory import ReadRecords, RemoteReads
from aquifer_broker.tiering.reads.record_run import Piece, RecordRun, starts_with_empty_batch
from aquifer_broker.tiering.reads.remote_fetch import RemoteFetch
from aquifer_broker.tiering.reads.stall_detection import StallDetector
from aquifer_broker.tiering.restore.remote_part import find_remote_part

_FIND_OFFSET_DEADLINE_S: Final = 30.0
_FIND_LOSS_DEADLINE_S: Final = 2.0
# The least that is read after an empty batch, so that a small fetch does not pass them one at a time.
_SCAN_BYTES: Final = 64 * 1024
_REMEMBERED_SCANS: Final = 4096
_MAX_SEARCHES: Final = 64
_MAX_LISTINGS: Final = 16
_MAX_START_WRITES: Final = 64
_MAX_WAIT_S: Final = 30.0


class TieredRemoteLog:
    """Implements `RemoteLog`.

    Only searches by time and DeleteRecords need `metadata`, and only transactional records need
    `outcomes`. A read replica has no `announcer`.

    Searches, listings and writes of log starts each have a limit that all requests share.
    """

    def __init__(
        self,
        manager: ManagerClient,
        reads: RemoteReads,
        announcer: Announcer | None,
        stall_detector: StallDetector,
        metadata: RemoteLogMetadataManager | None = None,
        *,
        outcomes: SegmentOutcomes | None = None,
    ) -> None:
        self._manager = manager
        self._reads = reads
        self._announcer = announcer
        self._stall_detector = stall_detector
        self._metadata = metadata
        self._outcomes = outcomes
        self._searches = CallLimit(_MAX_SEARCHES, max_wait_s=_MAX_WAIT_S)
        self._listings = CallLimit(_MAX_LISTINGS, max_wait_s=_MAX_WAIT_S)
        self._start_writes = CallLimit(_MAX_START_WRITES, max_wait_s=_MAX_WAIT_S)
        # (partition, leader epoch, fetch offset, isolation) -> the last empty batch that the fetch
        # has skipped. If the fetch expires, its retry resumes after that batch.
        self._last_skipped: LRUCache[
            tuple[TopicIdPartition, int, int, FetchIsolation], RecordBatch
        ] = LRUCache(_REMEMBERED_SCANS)

    async def read(self, request: RemoteReadRequest) -> RemoteRead:
        """Reads remote records. If the caller is cancelled, the read continues and fills the cache.

        As in the local log, empty batches at the start are skipped unless no records follow. In an
        accepted gap, the result is a *filler*: a control batch that moves the consumer past the
        lost offsets.

        Raises:
            QuotaExceededError: The queue is full or the quota is spent; `retry_after_ms` is the
                throttle time.
            UnavailableError: The manager, metadata or the store is unavailable.
            OffsetOutOfRangeError, RemoteResourceNotFoundError: The records do not exist or were
                deleted.
        """
        log = request.log
        try:
            return await self._read_records(request)
        except (OffsetOutOfRangeError, RemoteResourceNotFoundError, CorruptDataError) as error:
            # The read may have passed the end of a segment that compaction had emptied, so the
            # offset that failed can be above the fetch offset.
            is_unlisted = isinstance(error, OffsetOutOfRangeError)  # Metadata lists no segment.
            offset = int(error.metadata.get("offset", -1)) if is_unlisted else -1
            offset = max(offset, request.fetch_offset)
            # Only an accepted gap is skipped. Until an operator accepts the loss, the missing
            # object may still turn up, and a consumer that had skipped it would miss its records.
            if (gap := log.losses.gap_at(offset)) is None or not gap.accepted:
                if not is_unlisted:  # The audit reports offsets that metadata does not list.
                    log.losses.note_unreadable(offset, error.message)
                raise
        # The read failed in an accepted gap, so the result is a filler.
        end = min(gap.end_offset, log.local_log_start_offset)
        if request.isolation is FetchIsolation.TXN_COMMITTED:
            end = min(end, log.last_stable_offset)
        lost = range(request.fetch_offset, end)
        # A consumer checks its position against the epoch of the last batch.
        epoch = log.leader_epochs.epoch_for_offset(end - 1)
        return _without_records(
            request, filler(lost, -1 if epoch is None else epoch) if lost else None
        )

    async def _read_records(self, request: RemoteReadRequest) -> RemoteRead:
        """Returns the first remote records at or after the fetch offset, skipping empty batches.

        For read_committed, the records end at the last stable offset and come with their aborted
        transactions. If no remote records are left, the start of the local log is read instead.
        """
        log, is_read_committed = request.log, request.isolation is FetchIsolation.TXN_COMMITTED
        key = (
            log.topic_id_partition,
            request.leader_epoch,
            request.fetch_offset,
            request.isolation,
        )
        # `last_empty` is the last empty batch skipped so far, perhaps by an earlier try of this
        # fetch. The loop repeats only while its reads return nothing but empty batches.
        last_empty = self._last_skipped.get(key)
        while last_empty is None or last_empty.next_offset < log.local_log_start_offset:
            stable_offset = log.last_stable_offset
            read = await self._read_consistent(
                request if last_empty is None else _request_after(request, last_empty)
            )
            if read.plan.segment is None:
                break
            pieces, start = read.part.pieces, request.fetch_offset
            if is_read_committed and read.part.end_offset > stable_offset:
                # Remote records are normally below the last stable offset. But a log that was
                # restored from the store may have lost the markers that decided them.
                pieces = await pieces_until(pieces, stable_offset - 1)
                if not pieces:
                    return _without_records(request, last_empty)
            if starts_with_empty_batch(pieces):
                last_empty, pieces = _split_after_empty_batches(pieces)
                self._last_skipped[key] = last_empty
                if not pieces:
                    continue
            if last_empty is not None:
                # A read after skipped batches may be larger than the fetch asked for, so it is cut.
                start = last_empty.next_offset
                run = RecordRun(start, pieces)
                pieces = run.part(
                    start, request.max_bytes, min_one_batch=request.min_one_batch
                ).pieces
            aborted = _aborted(log, start, read) if is_read_committed else None
            if aborted is not None and read.part.may_have_transactions and self._outcomes:
                # This adds the transactions whose abort markers may be in a lost segment.
                hidden = await self._outcomes.hidden(log, read.plan.segment)
                hidden_in_part = (
                    transaction
                    for transaction in hidden
                    if transaction.first_offset < read.part.end_offset
                )
                aborted = distinct_transactions([*aborted, *hidden_in_part])
            log.losses.note_read(range(request.fetch_offset, read.part.end_offset))
            return RemoteRead(records=_chain(pieces), aborted_transactions=aborted)
        return await _read_after_gap(request, last_empty)

    def is_stalled(self, request: RemoteReadRequest) -> bool:
        """Whether reads have stalled for so long that a timed-out read should return an error."""
        return self._stall_detector.is_stalled(request.log.topic_id_partition)

    async def _read_consistent(self, request: RemoteReadRequest) -> ReadRecords:
        """Reads remote records, and repeats the read if the local log start moved meanwhile.

        Two searches cover first the remote part and then the local log: the search for aborted
        transactions, and the search for the next record if no remote segment has one. A segment
        that leaves the local log in between would be missed in both places. A read_uncommitted read
        that has found a segment needs neither search, and is not repeated.
        """
        committed = request.isolation is FetchIsolation.TXN_COMMITTED
        while True:
            local_log_start_offset = request.log.local_log_start_offset
            read = await self._read(request)
            if request.log.local_log_start_offset == local_log_start_offset:
                return read
            if read.plan.segment is not None and not committed:
                return read

    async def _read(self, request: RemoteReadRequest) -> ReadRecords:
        """Reads in the fetch offset's leader epoch. If no segment matches, it tries the next epoch.

        If the lineage was restored without a segment, the next epoch's start offset is only a
        guess, and the fetch offset may really belong to that epoch. The retry therefore uses a
        lineage in which the next epoch starts at the fetch offset. This is safe because an epoch
        has only one true start, so a segment with the offset in that epoch is of the same lineage.
        """
        epochs, offset = request.log.leader_epochs, request.fetch_offset
        try:
            return await self._read_in(request, epochs)
        except OffsetOutOfRangeError as error:
            entries = list(epochs.entries)
            next_index = bisect_right(entries, offset, key=lambda entry: entry.start_offset)
            if next_index == len(entries):
                raise
            entries[next_index] = LeaderEpochEntry(entries[next_index].epoch, offset)
            try:
                return await self._read_in(request, LeaderEpochCache(entries))
            except OffsetOutOfRangeError:
                raise error from None

    async def _read_in(self, request: RemoteReadRequest, epochs: LeaderEpochCache) -> ReadRecords:
        """Reads from the remote segments that match the given leader epochs."""
        epoch = epochs.epoch_for_offset(request.fetch_offset)
        committed = request.isolation is FetchIsolation.TXN_COMMITTED
        return await self._reads.read(
            RemoteFetch(
                topic_id_partition=request.log.topic_id_partition,
                leader_epoch=request.leader_epoch if epoch is None else epoch,
                fetch_offset=request.fetch_offset,
                max_bytes=request.max_bytes,
                min_one_batch=request.min_one_batch,
                isolation=(
                    IsolationLevel.READ_COMMITTED if committed else IsolationLevel.READ_UNCOMMITTED
                ),
                lineage=tuple(epochs.as_map().items()),
                local_log_start_offset=request.log.local_log_start_offset,
            ),
            request.reader,
        )

    async def offset_for_timestamp(self, log: Log, timestamp_ms: int) -> TimestampAndOffset | None:
        """Returns the first remote record at or after a time, among those below the local log.

        None means that the caller must search the local log, at once, before its start moves.
        """
        async with self._searches:
            return await self._search(log, timestamp_ms)

    async def _search(self, log: Log, timestamp_ms: int) -> TimestampAndOffset | None:
        """Asks the manager for the first remote record at or after a time.

        The search is repeated if it found nothing and the local log start moved meanwhile. The
        segments that left the local log are covered by neither this search nor the local one.
        """
        while True:
            local_log_start_offset = log.local_log_start_offset
            try:
                found = await self._manager.find_offset(
                    log.topic_id_partition,
                    log.leader_epochs.as_map(),
                    timestamp_ms,
                    log_start_offset=log.log_start_offset,
                    local_log_start_offset=local_log_start_offset,
                    deadline_s=_FIND_OFFSET_DEADLINE_S,
                )
            except (RemoteResourceNotFoundError, CorruptDataError) as error:
                await self._note_failed_search(log, timestamp_ms, error.message)
                raise
            if found is not None or log.local_log_start_offset == local_log_start_offset:
                return found

    async def _note_failed_search(self, log: Log, timestamp_ms: int, cause: str) -> None:
        """Records as unreadable the segment in which a search by time begins, so that `aquifer status` names it."""
        assert self._metadata is not None
        start = log.log_start_offset
        with suppress(AquiferError, TimeoutError):
            async with asyncio.timeout(_FIND_LOSS_DEADLINE_S):
                segment = await self._metadata.find_segment_for_timestamp(
                    log.topic_id_partition, log.leader_epochs.as_map(), timestamp_ms, start
                )
            if segment is not None:
                log.losses.note_unreadable(max(segment.start_offset, start), cause)

    async def max_timestamps(self, log: Log) -> Sequence[int]:
        """Returns the distinct largest timestamps of the segments below the local log, newest first."""
        assert self._metadata is not None
        async with self._listings:
            remote = await find_remote_part(self._metadata, log.topic_id_partition)
        timestamps = {
            segment.max_timestamp_ms
            for segment in remote.finished
            if segment.end_offset >= log.log_start_offset
            and segment.start_offset < log.local_log_start_offset
        }
        return sorted(timestamps, reverse=True)

    async def record_log_start(self, log: Log, leader_epoch: int) -> None:
        """Returns once the segments' metadata has the log's start."""
        if self._metadata is not None and log.log_start_offset:
            async with self._start_writes:
                await self._metadata.update_earliest_log_offset(
                    log.topic_id_partition, log.log_start_offset, leader_epoch
                )

    def log_start_raised(self, log: Log, leader_epoch: int) -> None:
        """Schedules the remote cleanup after DeleteRecords has moved the log start, and does not wait for it."""
        assert self._announcer is not None
        self._announcer.log_start_raised(log.topic_id_partition, leader_epoch, log.log_start_offset)


def _request_after(request: RemoteReadRequest, empty: RecordBatch) -> RemoteReadRequest:
    max_bytes = max(request.max_bytes, _SCAN_BYTES)
    return replace(request, fetch_offset=empty.next_offset, max_bytes=max_bytes)


def _split_after_empty_batches(pieces: Sequence[Piece]) -> tuple[RecordBatch, Sequence[Piece]]:
    """Returns a copy of the last of the leading empty batches, and the pieces that follow it."""
    data = memoryview(b"".join(pieces))
    leading = list(
        takewhile(lambda batch: batch.size_bytes == BATCH_HEADER_BYTES, iter_batches(data))
    )
    rest = data[sum(batch.size_bytes for batch in leading) :]
    return RecordBatch(bytes(leading[-1].data)), [rest] if rest else []


def _without_records(request: RemoteReadRequest, empty: RecordBatch | None) -> RemoteRead:
    """Returns a result that has no records, but only the batch `empty` if it is given and fits.

    That batch moves the consumer's position past the offsets that were read.
    """
    records = b"" if empty is None else bytes(empty.data)
    return RemoteRead(
        records=records if request.min_one_batch or len(records) <= request.max_bytes else b"",
        aborted_transactions=() if request.isolation is FetchIsolation.TXN_COMMITTED else None,
    )


async def _read_after_gap(request: RemoteReadRequest, empty: RecordBatch | None) -> RemoteRead:
    """Reads the start of the local log, because no remote records are left at or after the offset."""
    log = request.log
    read = await log.read(
        max(log.local_log_start_offset, 0 if empty is None else empty.next_offset),
        request.max_bytes,
        min_one_batch=request.min_one_batch,
        isolation=request.isolation,
    )
    if not read.available_bytes:
        return _without_records(request, empty)
    records = memoryview(read.records) if isinstance(read.records, bytearray) else read.records
    return RemoteRead(records=records, aborted_transactions=read.aborted_transactions)


def _aborted(log: Log, start: int, read: ReadRecords) -> Sequence[AbortedTransaction]:
    """Returns the aborted transactions that overlap the returned records, which begin at `start`.

    They come from the read's plan, and from the local log, which may have later abort markers. The
    plan may cover more than these records. A transaction that ended before them is left out: a
    consumer would take it for one that is still in progress, and skip what its producer wrote next.
    """
    end = read.part.end_offset
    if not read.part.size_bytes:
        return []
    # A plan's transactions have no last stable offset. Clearing it here makes duplicates equal.
    local = [
        replace(transaction, last_stable_offset=-1)
        for transaction in log.aborted_transactions(start, end)
    ]
    return [
        transaction
        for transaction in dict.fromkeys((*read.plan.aborted, *local))
        if transaction.last_offset >= start and transaction.first_offset < end
    ]


def _chain(pieces: Sequence[bytes | memoryview]) -> bytes | memoryview | BufferChain:
    if not pieces:
        return b""
    return pieces[0] if len(pieces) == 1 else BufferChain(pieces)
