"""Remote read purgatory: a read outlives its fetch and serves the client's retry."""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

import structlog
from aquifer_core.concurrency.shielding import shielded
from aquifer_core.errors import DeadlineExceededError, ErrorReason, QuotaExceededError
from aquifer_core.remote_log.fetch_plan import FetchPlan
from aquifer_rpc.telemetry import semconv
from aquifer_rpc.telemetry.records import offset_attributes, partition_attributes
from opentelemetry import trace

from aquifer_broker.tiering.reads.backpressure import ReadBackpressure
from aquifer_broker.tiering.reads.fetch_paths import FetchPath
from aquifer_broker.tiering.reads.permits import Permit, ReadPermits
from aquifer_broker.tiering.reads.read_size import ReaderPosition, ReadSizer
from aquifer_broker.tiering.reads.record_run import RecordRun, RunPart
from aquifer_broker.tiering.reads.remote_fetch import RemoteFetch, following
from aquifer_broker.tiering.reads.shares import ReadShares
from aquifer_broker.tiering.reads.turns import ReadTurns

logger = structlog.get_logger(__name__)

_TRACER: Final = trace.get_tracer("aquifer_broker")

_RETRY_AFTER_MS: Final = 100
# A consumer repeats an expired fetch at once, but may ask for other partitions first.
_WANTED_FOR_S: Final = 2.0
_KEPT_UNDER_LIMIT_S: Final = 60.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadRecords:
    """Result for one fetch: the read's plan and a slice of its batches."""

    plan: FetchPlan
    part: RunPart


@dataclass(frozen=True, slots=True, kw_only=True)
class _ReadResult:
    plan: FetchPlan
    run: RecordRun
    took_s: float

    @property
    def size_bytes(self) -> int:
        return self.run.size_bytes


@dataclass(slots=True, eq=False)
class _Read:
    request: RemoteFetch
    reader: object | None
    task: asyncio.Task[_ReadResult]
    reserved_bytes: int
    permit: Permit
    asked_s: float
    waiting: int = field(default=0)

    def was_asked_within(self, seconds: float) -> bool:
        """Whether a fetch waits for this read, or did so recently."""
        return self.waiting > 0 or asyncio.get_running_loop().time() - self.asked_s < seconds

    def serves(self, request: RemoteFetch) -> bool:
        """Whether this read's result covers the start of the request."""
        mine = self.request
        return (
            mine.topic_id_partition == request.topic_id_partition
            and mine.isolation == request.isolation
            and mine.local_log_start_offset == request.local_log_start_offset
            and mine.lineage == request.lineage
            and self._covers(request.fetch_offset)
            and not (self.task.done() and self.lacks_first_batch(request))
        )

    def lacks_first_batch(self, request: RemoteFetch) -> bool:
        """Whether this finished read has left out a large first batch that the request must get."""
        if self.request.min_one_batch or not request.min_one_batch:
            return False
        return not self.task.result().size_bytes

    def _covers(self, fetch_offset: int) -> bool:
        start = self.request.fetch_offset
        if not self.task.done():
            return fetch_offset == start
        if self.task.cancelled() or self.task.exception() is not None:
            # About to be removed: a new caller must not get its failure.
            return False
        return fetch_offset == start or start < fetch_offset < self.task.result().run.end_offset


class RemoteReads:
    """Reads in flight, uncollected results, and read-ahead.

    A consumer whose fetch expired asks for the same offset again; it then joins the read in
    progress, or gets its result. So a store slower than `remote.fetch.max.wait.ms` delays consumers
    and does not starve them.

    Sequential consumers get read-ahead: one large read is much cheaper than many small ones, and the next
    starts while the previous is consumed. All reads share one byte budget, at most half of it for read-ahead.
    New reads are rejected beyond the budget, `max_reads` or the reader's share (see `ReadShares`). With local
    traffic, a read may also wait for a permit. On a read replica it may wait for its turn, before its deadline begins.
    """

    def __init__(
        self,
        path: FetchPath,
        *,
        max_reads: int,
        budget_bytes: int,
        deadline_s: float,
        read_ahead_bytes: int = 0,
        backpressure: ReadBackpressure | None = None,
        allows_read_ahead: Callable[[int], bool] = lambda _: True,
        turns: ReadTurns | None = None,
    ) -> None:
        self._path = path
        self._deadline_s = deadline_s
        self._read_ahead_bytes = read_ahead_bytes
        self._backpressure = backpressure
        self._allows_read_ahead = allows_read_ahead
        self._turns = turns
        self._permits = ReadPermits() if backpressure is None else backpressure.permits
        self._shares = ReadShares(max_reads=max_reads, budget_bytes=budget_bytes)
        self._sizer = ReadSizer(read_ahead_bytes)
        # Ordered by start or completion; a partition has few.
        self._reads: OrderedDict[_Read, None] = OrderedDict()
        self._closed = False

    @property
    def running(self) -> int:
        """Number of reads in flight."""
        return sum(not read.task.done() for read in self._reads)

    async def read(self, request: RemoteFetch, reader: object | None = None) -> ReadRecords:
        """Starts a read, or joins an equivalent one. Cancelling the caller does not cancel the read.

        Raises:
            QuotaExceededError: (READER_QUEUE_FULL) too many reads or bytes; also what the read raises.
        """
        read = self._serving(request) or self._start_demanded(request, reader)
        if not read.permit.held and not read.task.done():
            self._prioritize(read)
        read.waiting += 1
        try:
            result = await shielded(read.task)
        except BaseException:
            read.waiting -= 1
            read.asked_s = asyncio.get_running_loop().time()
            if read.task.done():
                self._forget(read)
            raise
        read.waiting -= 1
        read.asked_s = asyncio.get_running_loop().time()
        if read.lacks_first_batch(request):
            self._forget(read)
            return await self.read(request, reader)
        part = result.run.part(
            request.fetch_offset, request.max_bytes, min_one_batch=request.min_one_batch
        )
        read.permit.renew()
        if not read.waiting and (not result.size_bytes or part.end_offset >= result.run.end_offset):
            self._forget(read)
        if part.size_bytes:
            self._advance_reader(request, reader, part, result)
        return ReadRecords(plan=result.plan, part=part)

    async def close(self) -> None:
        """Cancels every read and waits for them."""
        self._closed = True
        tasks = [read.task for read in self._reads]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for read in tuple(self._reads):
            self._forget(read)

    @property
    def _is_limited(self) -> bool:
        return self._turns is not None and self._turns.is_limited

    def _serving(self, request: RemoteFetch) -> _Read | None:
        return next((read for read in self._reads if read.serves(request)), None)

    def _start_demanded(self, request: RemoteFetch, reader: object | None) -> _Read:
        """Start a read for a waiting fetch, enlarged to the reader's window if the budget allows."""
        window = self._sizer.window_bytes(_position(request, request.fetch_offset))
        if window > request.max_bytes and self._has_spare_capacity(reader, window):
            return self._start(replace(request, max_bytes=window), reader)
        self._make_room(reader, request.max_bytes)
        return self._start(request, reader)

    def _start(self, request: RemoteFetch, reader: object | None) -> _Read:
        request = self._with_segment_rest(request, reader)
        permit = self._permits.new_permit(reader)
        task = asyncio.create_task(
            self._fetch_with_permit(request, permit, lambda: read.was_asked_within(_WANTED_FOR_S)),
            name=f"remote read {request.topic_id_partition}",
        )
        now_s = asyncio.get_running_loop().time()
        read: _Read = _Read(request, reader, task, request.max_result_bytes, permit, now_s)
        self._reads[read] = None
        self._shares.take(reader, read.reserved_bytes)
        task.add_done_callback(lambda _: self._done(read))
        return read

    def _with_segment_rest(self, request: RemoteFetch, reader: object | None) -> RemoteFetch:
        rest_bytes = min(2 * request.max_bytes, self._read_ahead_bytes)
        if (
            rest_bytes <= request.max_bytes
            or self._sizer.is_slow(_position(request, request.fetch_offset))
            or not self._has_spare_capacity(reader, rest_bytes)
        ):
            return request
        return replace(request, rest_bytes=rest_bytes)

    def _prioritize(self, wanted: _Read) -> None:
        """Releases the permits of a reader's completed reads, because it will not collect them
        until the wanted read is done.
        """
        for read in self._reads:
            if read.reader is wanted.reader and read.task.done():
                read.permit.release()

    async def _fetch_with_permit(
        self, request: RemoteFetch, permit: Permit, is_wanted: Callable[[], bool]
    ) -> _ReadResult:
        await permit.take()
        try:
            if self._turns is None:
                result = await self._fetch(request)
            else:
                result = await self._turns.run(
                    permit.reader,
                    request.max_result_bytes,
                    partial(self._fetch, request),
                    is_wanted,
                )
        except BaseException:
            permit.release()
            raise
        if self._backpressure is not None:
            self._backpressure.count_bytes(result.run.size_bytes)
        permit.renew()
        return result

    async def _fetch(self, request: RemoteFetch) -> _ReadResult:
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        with _TRACER.start_as_current_span(
            semconv.REMOTE_READ_SPAN.name, attributes=_attributes(request)
        ) as span:
            try:
                async with asyncio.timeout(self._deadline_s):
                    fetched = await self._path.fetch(request, self._deadline_s)
            except TimeoutError as error:
                raise DeadlineExceededError(
                    f"remote read of {request.topic_id_partition} at {request.fetch_offset} took "
                    f"over {self._deadline_s:g} s"
                ) from error
            run = RecordRun(request.fetch_offset, fetched.pieces)
            span.set_attribute(semconv.BYTES.key, run.size_bytes)
            span.set_attributes(offset_attributes(request.fetch_offset, run.end_offset - 1))
            if (segment := fetched.plan.segment) is not None:
                span.set_attribute(semconv.SEGMENT_ID.key, str(segment.segment_id.id))
        return _ReadResult(plan=fetched.plan, run=run, took_s=loop.time() - began_s)

    def _advance_reader(
        self, request: RemoteFetch, reader: object | None, part: RunPart, result: _ReadResult
    ) -> None:
        """Records a reader's next offset, and reads ahead once it has consumed half of the buffer."""
        position = _position(request, part.end_offset)
        before = _position(request, request.fetch_offset)
        self._sizer.advanced(before, position, part.size_bytes, result.took_s)
        window = self._sizer.window_bytes(position)
        ahead = following(request, result.run.end_offset)
        if not window or ahead is None:
            return
        left = result.run.part(part.end_offset, window, min_one_batch=False).size_bytes
        if 2 * left > window or not self._has_spare_capacity(reader, window):
            return
        if self._serving(ahead) is None:
            self._start(replace(ahead, max_bytes=window, min_one_batch=True), reader)

    def _done(self, read: _Read) -> None:
        """Settle the budget; a failure without waiters is logged and dropped."""
        if self._closed or read not in self._reads:
            return
        error = None if read.task.cancelled() else read.task.exception()
        if read.task.cancelled() or error is not None:
            self._sizer.failed(_position(read.request, read.request.fetch_offset))
            if not read.waiting and not isinstance(error, QuotaExceededError):
                logger.warning(
                    "abandoned_remote_read_failed",
                    partition=str(read.request.topic_id_partition),
                    fetch_offset=read.request.fetch_offset,
                    error=str(error),
                )
            self._forget(read)
            return
        size_bytes = read.task.result().run.size_bytes
        self._shares.resize(read.reader, size_bytes - read.reserved_bytes)
        read.reserved_bytes = size_bytes
        self._reads.move_to_end(read)

    def _make_room(self, reader: object | None, wanted_bytes: int) -> None:
        """Evicts results until a read of this size fits, oldest first, starting with this reader's.

        Raises:
            QuotaExceededError: reads in progress leave no room, or none for this reader.
        """
        kept = [read for read in self._reads if read.task.done() and not read.waiting]
        if self._is_limited:
            # Reading them again would use the source's rate twice.
            kept = [read for read in kept if not read.was_asked_within(_KEPT_UNDER_LIMIT_S)]
        shares = self._shares
        for mine in [read for read in kept if read.reader is reader]:
            if not shares.is_full(wanted_bytes) and not shares.has_its_share(reader):
                return
            self._forget(mine)
        for other in [read for read in kept if read.reader is not reader]:
            if not shares.is_full(wanted_bytes) or shares.has_its_share(reader):
                break
            self._forget(other)
        if shares.is_full(wanted_bytes) or shares.has_its_share(reader) or self._closed:
            raise QuotaExceededError(
                f"{shares.reads} remote reads of {shares.reserved_bytes} bytes are already in flight",
                reason=ErrorReason.READER_QUEUE_FULL,
                retry_after_ms=_RETRY_AFTER_MS,
            )

    def _has_spare_capacity(self, reader: object | None, wanted_bytes: int) -> bool:
        """Whether read-ahead leaves enough budget and rate for waiting fetches."""
        return (
            not (self._closed or self._is_limited)
            and self._shares.has_spare_capacity(reader, wanted_bytes)
            and self._allows_read_ahead(wanted_bytes)
        )

    def _forget(self, read: _Read) -> None:
        if read in self._reads:
            del self._reads[read]
            read.permit.release()
            self._shares.release(read.reader, read.reserved_bytes)


def _attributes(request: RemoteFetch) -> dict[str, str | int]:
    return {
        **partition_attributes(request.topic_id_partition),
        semconv.FETCH_OFFSET.key: request.fetch_offset,
    }


def _position(request: RemoteFetch, offset: int) -> ReaderPosition:
    return ReaderPosition(request.topic_id_partition, request.isolation, offset)
