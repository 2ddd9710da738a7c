"""Serves brokers' fetches from remote segments (Kafka's RemoteLogReader).

A *plan* names the segment and offset to read, with any aborted transactions. A *run* is a sequence
of consecutive segments. The *lineage* is the leader's epochs with their start offsets; it *leaves*
a segment where an unclean election gave up the segment's further records. `fresh` means that a
lookup bypasses the caches, because an earlier one named a deleted segment.
"""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Final

from aquifer_core.capabilities.segment_run import SegmentRun
from aquifer_core.concurrency.fan_out import together
from aquifer_core.errors import (
    AquiferError,
    ErrorReason,
    InvalidRequestError,
    OffsetOutOfRangeError,
    QuotaExceededError,
    RemoteResourceNotFoundError,
)
from aquifer_core.plan_reader import PlanReader
from aquifer_core.ports import Clock, RemoteStorageManager
from aquifer_core.remote_log.fetch_plan import FetchPlan
from aquifer_core.remote_log.lineage import readable_until
from aquifer_core.runtime.backoff import Backoff
from aquifer_core.runtime.streams import closing
from aquifer_core.segment import IsolationLevel, RemoteLogSegmentMetadata

from aquifer_manager.domain.backoff import RETRIABLE, pause_or_raise, retry_until
from aquifer_manager.domain.fetch.aborted_transactions import AbortedTransactions
from aquifer_manager.domain.fetch.plan import FetchRequest
from aquifer_manager.domain.fetch.progress import FetchProgress, Piece
from aquifer_manager.domain.fetch.reader_pool import ReaderPool
from aquifer_manager.domain.fetch.segment_finder import SegmentFinder
from aquifer_manager.domain.fetch.segment_lookup import SegmentLookup
from aquifer_manager.domain.ports import Telemetry
from aquifer_manager.domain.quota import ByteQuota
from aquifer_manager.domain.remote_index.indexes import RemoteIndexes

FETCH_BACKOFF: Final = Backoff(initial_ms=100, max_ms=5000)

_READ_AHEAD_FROM: Final = 0.75
"""The share of a segment's offsets after which a plan also names the next segment."""


class FetchService:
    """Plans and serves remote reads, retrying metadata and storage failures until near the deadline."""

    def __init__(
        self,
        storage: RemoteStorageManager,
        lookup: SegmentLookup,
        transactions: AbortedTransactions,
        *,
        finder: SegmentFinder,
        indexes: RemoteIndexes,
        pool: ReaderPool,
        quota: ByteQuota,
        clock: Clock,
        telemetry: Telemetry,
        backoff: Backoff = FETCH_BACKOFF,
    ) -> None:
        self._storage = storage
        self._lookup = lookup
        self._transactions = transactions
        self._finder = finder
        self._indexes = indexes
        self._pool = pool
        self._quota = quota
        self._clock = clock
        self._telemetry = telemetry
        self._backoff = backoff
        self._unlimited = ByteQuota(None, reason=ErrorReason.FETCH_QUOTA, clock=clock)

    async def plan(self, request: FetchRequest, timeout_s: float) -> FetchPlan:
        """Returns the plan for a fetch, with which the broker reads the data from storage itself.

        The broker must stop where its lineage leaves the segment. The fetch quota is charged with
        the most that one read of the segment can return.

        Raises:
            OffsetOutOfRangeError: the offset is not remote.
            QuotaExceededError: the reader queue is full (READER_QUEUE_FULL) or the quota is
                exhausted (FETCH_QUOTA).
            RemoteStorageUnavailableError: metadata or storage did not respond in time.
        """
        deadline_s = self._begin(request, timeout_s)
        async with self._counted(request), self._pool.slot():
            reservation = self._quota_of(request).try_reserve(request.max_bytes)
            used_bytes = 0
            try:
                plan = await retry_until(
                    lambda: self._plan(request),
                    backoff=self._backoff,
                    deadline_s=deadline_s,
                    clock=self._clock,
                )
                if plan.segment is not None:
                    used_bytes = min(request.max_bytes, plan.segment.segment_size_bytes)
                return plan
            finally:
                reservation.commit(used_bytes)

    async def fetch(
        self, request: FetchRequest, timeout_s: float
    ) -> AsyncGenerator[FetchPlan | Piece]:
        """Yields the plan, and then the record batches as they arrive from storage.

        The batches come from one segment, and end where the lineage leaves it. If compaction has
        left no record from the offset to the end of its segment, the next segment is read instead,
        and the plan names that one. No data follows a plan without a segment.

        Raises:
            OffsetOutOfRangeError: the offset is not remote.
            RemoteResourceNotFoundError: the segment was deleted meanwhile (SEGMENT_NOT_FOUND).
            QuotaExceededError: the reader queue is full (READER_QUEUE_FULL) or the quota is
                exhausted (FETCH_QUOTA).
            RemoteStorageUnavailableError: metadata or storage did not respond in time.
            CorruptSegmentError: stored bytes are corrupt.
        """
        deadline_s = self._begin(request, timeout_s)
        reading = FetchProgress(request)
        async with self._counted(request), self._pool.slot():
            reservation = self._quota_of(request).try_reserve(request.max_bytes)
            try:
                async with closing(self._read(reading, deadline_s)) as pieces:
                    async for piece in pieces:
                        yield piece
            finally:
                reservation.commit(reading.sent_bytes)
                self._telemetry.count(
                    "fetch.bytes", reading.sent_bytes, request.topic_id_partition.topic
                )

    def _begin(self, request: FetchRequest, timeout_s: float) -> float:
        """Validates a request, tells the local remote index of the read, and returns the deadline."""
        if request.max_bytes < 1 or request.fetch_offset < 0:
            raise InvalidRequestError(
                f"cannot fetch {request.max_bytes} bytes from offset {request.fetch_offset}"
            )
        if not request.of_read_replica:
            self._indexes.note_read(
                request.topic_id_partition, request.lineage, request.local_log_start_offset
            )
        return self._clock.monotonic_s() + timeout_s

    def _quota_of(self, request: FetchRequest) -> ByteQuota:
        """Returns the quota that a fetch uses. Read replicas use none here, because the gRPC server limits them."""
        return self._unlimited if request.of_read_replica else self._quota

    @asynccontextmanager
    async def _counted(self, request: FetchRequest) -> AsyncIterator[None]:
        """Counts a fetch, and its failure, unless the offset is out of range or a quota is exceeded."""
        topic = request.topic_id_partition.topic
        self._telemetry.count("fetch.requests", 1, topic)
        try:
            yield
        except OffsetOutOfRangeError, QuotaExceededError:
            raise
        except Exception:
            self._telemetry.count("fetch.errors", 1, topic)
            raise

    async def _read(
        self, reading: FetchProgress, deadline_s: float
    ) -> AsyncGenerator[FetchPlan | Piece]:
        """Yields the plan and the records, and resumes after the delivered bytes if a service fails.

        If the segment is missing before anything was delivered, it is looked up once more.
        """
        failures = 0
        fresh = False
        while True:
            try:
                async with closing(self._attempt(reading, fresh=fresh)) as pieces:
                    async for piece in pieces:
                        yield piece
                return
            except RemoteResourceNotFoundError:
                # Deleted between the lookup and the read: metadata may know another copy.
                # `reading.plan` is set once data has been delivered, and cannot change after that.
                if fresh or reading.plan is not None:
                    raise
                fresh = True
            except RETRIABLE as error:
                failures += 1
                await pause_or_raise(
                    error, self._backoff.delay_s(failures), deadline_s, self._clock
                )

    async def _attempt(
        self, reading: FetchProgress, *, fresh: bool
    ) -> AsyncGenerator[FetchPlan | Piece]:
        """Makes one attempt at a fetch, and yields the plan and the bytes that were not yet delivered.

        `reading.plan` is set once data has been delivered, and a retry then uses the same plan. If
        a segment has no records from the offset on, the attempt moves past that gap to the next
        segment. If it finds no records at all, it yields only a plan.
        """
        request = reading.request
        reader = PlanReader(
            storage=self._storage, lineage=request.lineage, min_one_batch=request.min_one_batch
        )
        plan = reading.plan or await self._located(
            request, request.leader_epoch, request.fetch_offset, fresh=fresh
        )
        while plan is not None and (segment := plan.segment) is not None:
            full_plan = replace(
                plan, next_segment=await self._next_for_read_ahead(request, segment)
            )
            async with closing(reader.records(full_plan)) as pieces:
                if reading.plan is None:
                    # The search for aborted transactions runs alongside the read, and usually
                    # finishes before the store responds.
                    full_plan, first_piece = await together(
                        self._with_aborted(request, full_plan), anext(pieces, None)
                    )
                else:
                    first_piece = await anext(pieces, None)
                async with closing(reading.rest(full_plan, first_piece, pieces)) as rest:
                    async for piece in rest:
                        yield piece
            if reading.plan is not None:
                return  # The plan and the records have been delivered.
            if (offset := await reader.offset_after_gap(plan)) is None:
                # There is no gap. The read was empty because the next batch exceeds `max_bytes`.
                plan = full_plan
                break
            plan = await self._following(request, offset, fresh=fresh)
        if plan is None:
            raise _not_remote(request, fresh=fresh)
        yield plan

    async def _plan(self, request: FetchRequest) -> FetchPlan:
        """Plans a fetch, and tries once more without caches if a deleted segment was named."""
        try:
            plan = await self._plan_once(request)
        except RemoteResourceNotFoundError:
            # A cache or the remote index named a deleted segment; metadata may have another copy.
            request = replace(request, fresh=True)
            plan = await self._plan_once(request)
        if plan is None:
            raise _not_remote(request, fresh=request.fresh)
        return plan

    async def _plan_once(self, request: FetchRequest) -> FetchPlan | None:
        """Plans a run if the request asks for one, and else a single read; None if nothing is remote."""
        # A broker reuses the plan of a run for `reach_bytes` without asking the manager again. That
        # would bypass the quota, so a limited fetch gets a plan for one read.
        if request.reach_bytes > 0 and not self._quota_of(request).is_limited:
            run = await self._finder.run(request)
            if run is not None:
                return await self._plan_from_run(request, run)
        return await self._plan_one_read(request)

    async def _plan_from_run(self, request: FetchRequest, run: SegmentRun) -> FetchPlan | None:
        """Returns a plan that the broker can reuse for several reads of a run; None if the run is empty.

        With READ_COMMITTED, and a run that may have aborted transactions, the plan serves only one
        read, because each read needs its own list of them.
        """
        if not run.segments:
            return None
        segment, *following = _in_lineage(request, run)
        plan = FetchPlan(
            segment=segment,
            fetch_offset=request.fetch_offset,
            max_bytes=request.max_bytes,
            next_segment=following[0] if following and _nears_end(request, segment) else None,
        )
        is_read_committed = request.isolation_level is IsolationLevel.READ_COMMITTED
        if is_read_committed and run.may_have_transactions:
            return await self._with_aborted(request, plan)
        return replace(plan, reusable=True, following=tuple(following))

    async def _plan_one_read(self, request: FetchRequest) -> FetchPlan | None:
        """Plans a single read. Returns None if no remote segment holds the offset."""
        plan = await self._located(
            request, request.leader_epoch, request.fetch_offset, fresh=request.fresh
        )
        if plan is None or plan.segment is None:
            return None
        # The read-ahead lookup and the search for aborted transactions are independent.
        following, with_aborted = await together(
            self._next_for_read_ahead(request, plan.segment), self._with_aborted(request, plan)
        )
        return replace(with_aborted, next_segment=following)

    async def _located(
        self, request: FetchRequest, leader_epoch: int, offset: int, *, fresh: bool = False
    ) -> FetchPlan | None:
        """Returns a plan for the remote segment that holds an offset, or None if there is none.

        The plan has no aborted transactions and no next segment yet.
        """
        segment = await self._lookup.find(
            request.topic_id_partition,
            leader_epoch,
            offset,
            local_log_start_offset=request.local_log_start_offset,
            fresh=fresh,
        )
        if segment is None:
            return None
        return FetchPlan(segment=segment, fetch_offset=offset, max_bytes=request.max_bytes)

    async def _with_aborted(self, request: FetchRequest, plan: FetchPlan) -> FetchPlan:
        """Adds the aborted transactions to the plan of a READ_COMMITTED fetch."""
        if plan.segment is None or request.isolation_level is not IsolationLevel.READ_COMMITTED:
            return plan
        aborted = await self._transactions.collect(
            plan.segment,
            request.epochs(),
            plan.fetch_offset,
            request.max_bytes,
            local_log_start_offset=request.local_log_start_offset,
            last_offset=readable_until(plan.segment, request.lineage, plan.fetch_offset),
        )
        return replace(plan, aborted=aborted)

    async def _following(self, request: FetchRequest, offset: int, *, fresh: bool) -> FetchPlan:
        """Returns the plan that continues at `offset`, after a gap at the end of a segment.

        If no remote segment holds the offset, the plan has no segment, and the broker continues in
        its local log. If the local log starts after the offset, the broker would skip the records
        in between, so `OffsetOutOfRangeError` is raised instead.
        """
        epoch = request.epochs().epoch_for_offset(offset)
        plan = None if epoch is None else await self._located(request, epoch, offset, fresh=fresh)
        if plan is None and epoch is not None and offset < (request.local_log_start_offset or 0):
            raise _not_remote(
                replace(request, fetch_offset=offset, leader_epoch=epoch), fresh=False
            )
        return plan or FetchPlan(segment=None, fetch_offset=offset, max_bytes=request.max_bytes)

    async def _next_for_read_ahead(
        self, request: FetchRequest, segment: RemoteLogSegmentMetadata
    ) -> RemoteLogSegmentMetadata | None:
        """Finds the next segment for read-ahead, once a reader nears the end of this one."""
        if not _nears_end(request, segment):
            return None
        offset = readable_until(segment, request.lineage, request.fetch_offset) + 1
        epoch = request.epochs().epoch_for_offset(offset)
        if epoch is None:
            return None
        try:
            return await self._lookup.hint(request.topic_id_partition, epoch, offset)
        except RETRIABLE:
            return None  # read-ahead is optional


def _in_lineage(request: FetchRequest, run: SegmentRun) -> list[RemoteLogSegmentMetadata]:
    """Returns a run's segments, without those that an unclean election gave up.

    The old leader may have copied segments beyond the offset at which the next epoch of the lineage
    begins. The first segment is always returned.
    """
    first, *following = run.segments
    later = (entry.start_offset for entry in request.lineage if entry.epoch > request.leader_epoch)
    end = min(later, default=None)
    return [first, *(segment for segment in following if end is None or segment.start_offset < end)]


def _nears_end(request: FetchRequest, segment: RemoteLogSegmentMetadata) -> bool:
    length = segment.end_offset - segment.start_offset
    return request.fetch_offset >= segment.start_offset + length * _READ_AHEAD_FROM


def _not_remote(request: FetchRequest, *, fresh: bool) -> AquiferError:
    """Returns the error for an offset that no remote segment holds.

    After a `fresh` lookup, the segment was deleted during the read. Otherwise the offset is out of
    range.
    """
    where = (
        f"{request.topic_id_partition} offset {request.fetch_offset} epoch {request.leader_epoch}"
    )
    metadata = {"offset": str(request.fetch_offset)}
    if fresh:
        return RemoteResourceNotFoundError(
            f"{where}: the segment was deleted during the read", metadata=metadata
        )
    return OffsetOutOfRangeError(f"{where} is not in remote storage", metadata=metadata)
