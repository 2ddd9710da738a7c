"""Remote read purgatory: a read outlives its fetch and serves the client's retry.

A *fetch* is a client's request, and a *read* is one background download of remote records. The
read's result is a *run* of batches, of which each fetch takes a *part*. A *reader* is a client's
connection, and its *window* is the size of its next read.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Hashable
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

import structlog
from aquifer_core.concurrency.shielding import shielded
from aquifer_core.errors import DeadlineExceededError, QuotaExceededError
from aquifer_core.remote_log.fetch_plan import FetchPlan
from aquifer_rpc.telemetry import semconv
from aquifer_rpc.telemetry.records import offset_attributes, partition_attributes
from opentelemetry import trace

from aquifer_broker.tiering.reads.admission.admission import ReadAdmission, Ticket
from aquifer_broker.tiering.reads.fetch_paths import FetchPath
from aquifer_broker.tiering.reads.read_size import ReaderPosition, ReadSizer
from aquifer_broker.tiering.reads.record_run import RecordRun, RunPart
from aquifer_broker.tiering.reads.remote_fetch import RemoteFetch, following

logger = structlog.get_logger(__name__)

_TRACER: Final = trace.get_tracer("aquifer_broker")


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
    """A read in flight, or finished with its result still in memory. `ticket` is its admission."""

    request: RemoteFetch
    ticket: Ticket
    task: asyncio.Task[_ReadResult]

    def serves(self, request: RemoteFetch) -> bool:
        """Returns whether this read's result has, or will have, the first records of a request."""
        own_request = self.request
        return (
            own_request.topic_id_partition == request.topic_id_partition
            and own_request.isolation == request.isolation
            and own_request.local_log_start_offset == request.local_log_start_offset
            and own_request.lineage == request.lineage
            and self._covers(request.fetch_offset)
            and not (self.task.done() and self.lacks_first_batch(request))
        )

    def lacks_first_batch(self, request: RemoteFetch) -> bool:
        """Whether this finished read has left out a large first batch that the request must get."""
        if self.request.min_one_batch or not request.min_one_batch:
            return False
        return not self.task.result().size_bytes

    def _covers(self, fetch_offset: int) -> bool:
        """Returns whether this read can serve an offset.

        While it runs, only its own start offset is certain. Once it has succeeded, any offset in
        its result will do.
        """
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

    Sequential consumers get read-ahead: one large read is cheaper than many small ones, and the next
    starts while the previous is consumed. `ReadSizer` proposes the size of a read, and
    `ReadAdmission` decides whether and when it starts.
    """

    def __init__(
        self,
        path: FetchPath,
        admission: ReadAdmission,
        *,
        deadline_s: float,
        read_ahead_bytes: int = 0,
    ) -> None:
        self._path = path
        self._admission = admission
        self._deadline_s = deadline_s
        self._read_ahead_bytes = read_ahead_bytes
        self._sizer = ReadSizer(read_ahead_bytes)
        # Ordered by start or completion; a partition has few.
        self._reads: OrderedDict[_Read, None] = OrderedDict()
        self._closed = False

    @property
    def running(self) -> int:
        """Number of reads in flight."""
        return sum(not read.task.done() for read in self._reads)

    async def read(self, request: RemoteFetch, reader: Hashable = None) -> ReadRecords:
        """Returns the records for one fetch, from a read that it starts or joins.

        Cancelling the caller does not cancel the read. The read's result stays in memory until it
        is used up, and taking a part of it may start a read-ahead.

        Raises:
            QuotaExceededError: `ReadAdmission` refuses the read. Errors of the fetch path are
                passed on too.
        """
        read = self._serving(request) or self._start_demanded(request, reader)
        try:
            with self._admission.awaiting(read.ticket):
                result = await shielded(read.task)
        except BaseException:
            if read.task.done():
                self._forget(read)
            raise
        if read.lacks_first_batch(request):
            # The joined read came back empty: it was started without `min_one_batch`, and its first
            # batch was too large. This request must get that batch, so it needs a new read.
            self._forget(read)
            return await self.read(request, reader)
        part = result.run.part(
            request.fetch_offset, request.max_bytes, min_one_batch=request.min_one_batch
        )
        is_used_up = not result.size_bytes or part.end_offset >= result.run.end_offset
        if is_used_up and not read.ticket.waiting_fetches:
            self._forget(read)
        else:
            # More parts will be fetched, so the read goes on counting as a running one.
            self._admission.extend_turn(read.ticket)
        if part.size_bytes:
            self._advance_reader(request, reader, part, result)
        return ReadRecords(plan=result.plan, part=part)

    async def close(self) -> None:
        """Cancels every read and waits for them."""
        self._closed = True
        self._admission.stop_admitting()
        tasks = [read.task for read in self._reads]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for read in tuple(self._reads):
            self._forget(read)

    def _serving(self, request: RemoteFetch) -> _Read | None:
        return next((read for read in self._reads if read.serves(request)), None)

    def _start_demanded(self, request: RemoteFetch, reader: Hashable) -> _Read:
        """Starts a read for a waiting fetch, as large as the reader's window if that is allowed."""
        window = self._sizer.window_bytes(_position(request, request.fetch_offset))
        if window > request.max_bytes and self._admission.allows_read_ahead(reader, window):
            return self._start(replace(request, max_bytes=window), reader)
        self._make_room(reader, request.max_bytes)
        return self._start(request, reader)

    def _start(self, request: RemoteFetch, reader: Hashable) -> _Read:
        """Admits a read, and starts it in the background. Raises `QuotaExceededError` if it is refused."""
        request = self._with_segment_rest(request, reader)
        ticket = self._admission.admit(reader, request.max_result_bytes)
        task = asyncio.create_task(
            self._admission.run(ticket, partial(self._fetch, request)),
            name=f"remote read {request.topic_id_partition}",
        )
        read = _Read(request, ticket, task)
        self._reads[read] = None
        task.add_done_callback(lambda _: self._done(read))
        return read

    def _with_segment_rest(self, request: RemoteFetch, reader: Hashable) -> RemoteFetch:
        """Returns the request with `rest_bytes` set, which lets the read finish its segment.

        For example, a read of 1 MiB then takes the whole rest of a segment that has at most 2 MiB
        left. Reading the small remainder separately would cost more GETs (the benchmark
        `far.cold_64p`). The request is unchanged if the reader's last read was slow, or if a
        read-ahead of that size is not allowed.
        """
        rest_bytes = min(2 * request.max_bytes, self._read_ahead_bytes)
        if (
            rest_bytes <= request.max_bytes
            or self._sizer.is_slow(_position(request, request.fetch_offset))
            or not self._admission.allows_read_ahead(reader, rest_bytes)
        ):
            return request
        return replace(request, rest_bytes=rest_bytes)

    async def _fetch(self, request: RemoteFetch) -> _ReadResult:
        """Reads from the fetch path within the deadline, and traces and times the read."""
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
        self, request: RemoteFetch, reader: Hashable, part: RunPart, result: _ReadResult
    ) -> None:
        """Records that a reader has taken `part`, and starts a read-ahead if one is due.

        A read-ahead is due once the unread rest of `result` is at most half of the reader's window.
        """
        position = _position(request, part.end_offset)
        previous_position = _position(request, request.fetch_offset)
        self._sizer.advanced(previous_position, position, part.size_bytes, result.took_s)
        window_bytes = self._sizer.window_bytes(position)
        next_request = following(request, result.run.end_offset)
        if not window_bytes or next_request is None:
            return
        remaining_bytes = result.run.part(
            part.end_offset, window_bytes, min_one_batch=False
        ).size_bytes
        is_due = 2 * remaining_bytes <= window_bytes
        if not is_due or not self._admission.allows_read_ahead(reader, window_bytes):
            return
        if self._serving(next_request) is None:
            self._start(replace(next_request, max_bytes=window_bytes, min_one_batch=True), reader)

    def _done(self, read: _Read) -> None:
        """Handles the end of a read's task. A successful read becomes the last to be evicted.

        A failed read is dropped, and its error is logged if no fetch waits to report it.
        """
        if self._closed or read not in self._reads:
            return
        error = None if read.task.cancelled() else read.task.exception()
        if read.task.cancelled() or error is not None:
            self._sizer.failed(_position(read.request, read.request.fetch_offset))
            if not read.ticket.waiting_fetches and not isinstance(error, QuotaExceededError):
                logger.warning(
                    "abandoned_remote_read_failed",
                    partition=str(read.request.topic_id_partition),
                    fetch_offset=read.request.fetch_offset,
                    error=str(error),
                )
            self._forget(read)
            return
        self._reads.move_to_end(read)

    def _make_room(self, reader: Hashable, wanted_bytes: int) -> None:
        """Evicts results until a read of this size fits: the reader's own first, oldest first."""
        finished = [read for read in self._reads if read.task.done()]
        for read in sorted(finished, key=lambda read: read.ticket.reader is not reader):
            if self._admission.should_evict(read.ticket, reader, wanted_bytes):
                self._forget(read)

    def _forget(self, read: _Read) -> None:
        if read in self._reads:
            del self._reads[read]
            self._admission.release(read.ticket)


def _attributes(request: RemoteFetch) -> dict[str, str | int]:
    return {
        **partition_attributes(request.topic_id_partition),
        semconv.FETCH_OFFSET.key: request.fetch_offset,
    }


def _position(request: RemoteFetch, offset: int) -> ReaderPosition:
    return ReaderPosition(request.topic_id_partition, request.isolation, offset)
