"""Finds the first remote record at or after a timestamp."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Final

import structlog
from aquifer_core.errors import CorruptRecordError, RemoteResourceNotFoundError
from aquifer_core.formats.batches.record_batch import RecordBatch, TimestampType, iter_batches
from aquifer_core.formats.batches.record_search import first_record_since
from aquifer_core.formats.indexes.time_index import TimeIndex
from aquifer_core.ids import RemoteLogSegmentId, TopicIdPartition
from aquifer_core.ports import Clock, RemoteStorageManager
from aquifer_core.remote_log.lineage import last_offset_in, lineage_entries
from aquifer_core.runtime.backoff import Backoff
from aquifer_core.runtime.streams import closing
from aquifer_core.segment import IndexType, RemoteLogSegmentMetadata

from aquifer_manager.domain.backoff import retry_until
from aquifer_manager.domain.fetch.reader_pool import ReaderPool
from aquifer_manager.domain.fetch.segment_finder import SegmentFinder
from aquifer_manager.domain.ports import IndexSource

logger = structlog.get_logger(__name__)

_READ_BYTES: Final = 1024 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class TimestampQuery:
    """Query for the first record at or after both `timestamp_ms` and `log_start_offset`.

    Attributes:
        lineage: leader epoch -> start offset.
        local_log_start_offset: the broker itself searches segments from this offset on.
    """

    topic_id_partition: TopicIdPartition
    lineage: dict[int, int]
    timestamp_ms: int
    log_start_offset: int
    local_log_start_offset: int


@dataclass(frozen=True, slots=True, kw_only=True)
class FoundOffset:
    """A record's offset, timestamp and leader epoch."""

    offset: int
    timestamp_ms: int
    leader_epoch: int


class OffsetForTimestamp:
    """Finds the segment in metadata and a start position in its time index, then scans batches."""

    def __init__(
        self,
        storage: RemoteStorageManager,
        finder: SegmentFinder,
        indexes: IndexSource,
        *,
        pool: ReaderPool,
        clock: Clock,
        backoff: Backoff,
    ) -> None:
        self._storage = storage
        self._finder = finder
        self._indexes = indexes
        self._pool = pool
        self._clock = clock
        self._backoff = backoff

    async def find(self, query: TimestampQuery, timeout_s: float) -> FoundOffset | None:
        """Returns the first matching remote record, or None if the caller should search its local log.

        Raises:
            QuotaExceededError: too many remote reads are waiting (READER_QUEUE_FULL).
            RemoteStorageUnavailableError: metadata or storage did not respond in time.
            RemoteResourceNotFoundError: metadata has a segment that the store does not have.
            CorruptDataError: stored bytes are corrupt.
        """
        deadline_s = self._clock.monotonic_s() + timeout_s
        async with self._pool.slot():
            return await retry_until(
                lambda: self._find(query),
                backoff=self._backoff,
                deadline_s=deadline_s,
                clock=self._clock,
            )

    async def _find(self, query: TimestampQuery) -> FoundOffset | None:
        """Searches the remote segments that may have a matching record, in offset order.

        Returns None once there is no further segment before the local log's start.
        """
        min_offset = query.log_start_offset
        lineage = lineage_entries(query.lineage)
        missing_id: RemoteLogSegmentId | None = None
        while True:
            segment = await self._finder.for_timestamp(
                query.topic_id_partition,
                query.lineage,
                query.timestamp_ms,
                min_offset,
                local_log_start_offset=query.local_log_start_offset,
            )
            if segment is None or segment.start_offset >= query.local_log_start_offset:
                return None
            # An unclean election may have given up the segment's records after `last_offset`.
            last_offset = last_offset_in(segment, lineage)
            if last_offset is None or last_offset < min_offset:
                # Only a plugin that ignores the lineage returns such a segment.
                min_offset = segment.end_offset + 1
                continue
            try:
                found = await self._search(segment, query, last_offset)
            except RemoteResourceNotFoundError:
                if segment.segment_id == missing_id:
                    raise
                # The segment was deleted between the lookup and the read, so a second lookup
                # should not return it.
                missing_id = segment.segment_id
                continue
            if found is not None:
                return found
            # The segment's records with such timestamps are below the log start, or outside the lineage.
            min_offset = last_offset + 1

    async def _search(
        self, segment: RemoteLogSegmentMetadata, query: TimestampQuery, last_offset: int
    ) -> FoundOffset | None:
        """Returns a segment's first matching record up to `last_offset`, or None.

        The scan begins at the offset that the segment's time index gives.
        """
        index = TimeIndex(
            await self._indexes.index(segment, IndexType.TIMESTAMP), segment.start_offset
        )
        begin = max(
            index.lookup(query.timestamp_ms).offset, query.log_start_offset, segment.start_offset
        )
        async with closing(self._batches(segment, begin)) as batches:
            async for batch in batches:
                if batch.last_offset > last_offset:
                    break
                if (found := await self._first_in(batch, query)) is not None:
                    return found
        return None

    async def _batches(
        self, segment: RemoteLogSegmentMetadata, offset: int
    ) -> AsyncIterator[RecordBatch]:
        """Yields a segment's batches from `offset` on, reading about `_READ_BYTES` at a time."""
        while offset <= segment.end_offset:
            records = self._storage.fetch_records(segment, offset, _READ_BYTES, min_one_batch=True)
            async with closing(records) as pieces:
                data = b"".join([bytes(piece) async for piece in pieces])
            batch: RecordBatch | None = None
            for batch in iter_batches(data):
                yield batch
            if batch is None:
                return
            offset = batch.next_offset

    async def _first_in(self, batch: RecordBatch, query: TimestampQuery) -> FoundOffset | None:
        """The first matching record of a batch; batches that cannot match are not decoded."""
        if (
            batch.max_timestamp_ms < query.timestamp_ms
            or batch.last_offset < query.log_start_offset
        ):
            return None
        epoch = batch.partition_leader_epoch
        # With LogAppendTime, all records of a batch have the batch's timestamp.
        if (
            batch.timestamp_type is TimestampType.LOG_APPEND_TIME
            and batch.base_offset >= query.log_start_offset
        ):
            return FoundOffset(
                offset=batch.base_offset, timestamp_ms=batch.max_timestamp_ms, leader_epoch=epoch
            )
        try:
            if found := await asyncio.to_thread(
                first_record_since, batch, query.timestamp_ms, query.log_start_offset
            ):
                timestamp_ms, offset = found
                return FoundOffset(offset=offset, timestamp_ms=timestamp_ms, leader_epoch=epoch)
        except CorruptRecordError as error:
            # The start of an unreadable batch is the result, as for local batches: a consumer that
            # starts there misses no matching record.
            logger.warning("batch_not_opened", base_offset=batch.base_offset, error=error.message)
            return FoundOffset(
                offset=max(batch.base_offset, query.log_start_offset),
                timestamp_ms=batch.max_timestamp_ms,
                leader_epoch=epoch,
            )
        return None
