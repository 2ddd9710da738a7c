"""The WAL writer: gathers batches of many partitions into files, uploads them and commits them in order."""

import asyncio
import itertools
import secrets
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Final, NamedTuple

import structlog
from aquifer_core.cluster_metadata.wal import WalFileId, WalSection, WalStore
from aquifer_core.errors import AquiferError
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.placeholder import Coordinates, coordinates_of, make_placeholder
from aquifer_core.runtime.limits import WeightedSemaphore
from aquifer_rpc.telemetry import semconv
from cachetools import TTLCache
from kio.schema.errors import ErrorCode
from opentelemetry import trace

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.diskless import telemetry
from aquifer_broker.diskless.committer import Committer
from aquifer_broker.diskless.messages import CommitResult, ProduceOptions
from aquifer_broker.diskless.settings import DisklessSettings
from aquifer_broker.diskless.tasks import BackgroundTasks

logger = structlog.get_logger(__name__)

_PUT_TIMEOUT_S: Final = 10.0
# Bookkeeping per batch, charged to the buffer until the batch has a result.
_ENTRY_BYTES: Final = 2048
_MAX_FILE_BATCHES: Final = 4096
_FAILED_STREAMS: Final = 100_000
_FAILURE_MEMORY_S: Final = 60.0
_TIMED_OUT: Final = CommitResult(ErrorCode.request_timed_out)

_StreamKey = tuple[TopicIdPartition, Hashable]


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteRequest:
    """What the batches of one Produce request share. `deadline_s` is in event loop time."""

    connection: Hashable
    options: ProduceOptions
    deadline_s: float
    span: trace.Span = trace.INVALID_SPAN


@dataclass(slots=True, eq=False)
class _Entry:
    """A batch without a result. It has a placeholder once stored, and coordinates once sent to the committer."""

    key: _StreamKey
    request: WriteRequest
    result: asyncio.Future[CommitResult]
    sequence: int
    placeholder: RecordBatch | None = None
    sent: Coordinates | None = None
    stored_s: float = 0.0


class _Deadline(NamedTuple):
    """The batches of a request share a timer."""

    timer: asyncio.TimerHandle
    entries: dict[_Entry, None]


_Gathered = Sequence[tuple[_Entry, RecordBatch]]


class WalWriter:
    """Uploads overlap. Order holds within a stream: one partition and one producer id, or else one connection."""

    def __init__(
        self,
        settings: DisklessSettings,
        *,
        node_id: int,
        view: ClusterView,
        store: WalStore,
        committer: Committer,
        tasks: BackgroundTasks,
        on_stored: Callable[[WalFileId, Sequence[WalSection]], object],
    ) -> None:
        """`on_stored` must not block."""
        self.buffer = WeightedSemaphore(settings.buffer_bytes)
        self._file_bytes = settings.file_bytes
        self._backlog_bytes = settings.buffer_bytes // 2
        self._interval_s = 1 / settings.puts_per_s
        self._node_id = node_id
        self._view = view
        self._store = store
        self._committer = committer
        self._tasks = tasks
        self._on_stored = on_stored
        self._loop = asyncio.get_running_loop()
        # A restored database can repeat both epochs of a file id.
        self._sequences = itertools.count(secrets.randbits(62))
        self._streams: dict[_StreamKey, dict[_Entry, None]] = {}
        self._deadlines: dict[float, _Deadline] = {}
        # The lowest sequence that an idempotent producer has to retry.
        self._failed: TTLCache[_StreamKey, int] = TTLCache(
            _FAILED_STREAMS, _FAILURE_MEMORY_S, self._loop.time
        )
        self._gathered: list[tuple[_Entry, RecordBatch]] = []
        self._gathered_bytes = self._uploading_bytes = 0
        self._opened_s = self._closed_s = -inf
        self._timer: asyncio.TimerHandle | None = None

    async def write(
        self, partition: TopicIdPartition, batch: RecordBatch, request: WriteRequest
    ) -> asyncio.Future[CommitResult]:
        """Buffers a validated batch, waiting for room. The future has a result by the deadline and must not be cancelled."""
        entry = _Entry(
            _key(partition, batch, request.connection),
            request,
            self._loop.create_future(),
            batch.base_sequence if batch.producer_id >= 0 else -1,
        )
        refusal, size_bytes = self._committer.refusal(), batch.size_bytes + _ENTRY_BYTES
        if refusal is None and not await self._reserve(size_bytes, request.deadline_s):
            message = (
                "the WAL buffer is full; check the object store or raise diskless.wal.buffer.bytes"
            )
            refusal = CommitResult(ErrorCode.kafka_storage_error, message)
        if refusal is not None:
            self._note_failure(entry, refusal)
            _set_result(entry, refusal)
            return entry.result
        self._streams.setdefault(entry.key, {})[entry] = None
        if (deadline := self._deadlines.get(request.deadline_s)) is None:
            timer = self._loop.call_at(request.deadline_s, self._time_out, request.deadline_s)
            deadline = self._deadlines[request.deadline_s] = _Deadline(timer, {})
        deadline.entries[entry] = None
        if self._gathered and self._gathered_bytes + batch.size_bytes > self._file_bytes:
            self._close_file()
        if not self._gathered:
            self._opened_s = self._loop.time()
            due_s = max(self._opened_s, self._closed_s + self._interval_s)
            self._timer = self._loop.call_at(due_s, self._close_due_file)
        self._gathered.append((entry, _detached(batch)))
        self._gathered_bytes += batch.size_bytes
        if self._gathered_bytes >= self._file_bytes or len(self._gathered) >= _MAX_FILE_BATCHES:
            self._close_file()
        return entry.result

    async def drain(
        self, partition: TopicIdPartition, batch: RecordBatch, connection: Hashable
    ) -> bool:
        """Waits for the diskless batches that precede a classic one; False if one failed."""
        stream = self._streams.get(_key(partition, batch, connection)) if self._streams else None
        if not stream:
            return True
        done, _ = await asyncio.wait([entry.result for entry in stream])
        return all(each.result().error is ErrorCode.none for each in done)

    async def close(self, timeout_s: float) -> None:
        """Gives buffered batches, such as those with acks=0, time to finish, and fails the rest."""
        if self._gathered:
            self._close_file()
        entries = [entry for stream in self._streams.values() for entry in stream]
        if entries:
            await asyncio.wait([entry.result for entry in entries], timeout=timeout_s)
        for entry in entries:
            self._complete(entry, _TIMED_OUT)

    async def _reserve(self, size_bytes: int, deadline_s: float) -> bool:
        if self.buffer.try_acquire(size_bytes):
            return True
        try:
            async with asyncio.timeout_at(deadline_s):
                await self.buffer.acquire(size_bytes)
        except TimeoutError:
            return False
        return True

    def _close_due_file(self) -> None:
        """While uploads are backlogged, a small file would only cost another request, so it stays open."""
        self._timer = None
        if self._uploading_bytes <= self._backlog_bytes:
            self._close_file()

    def _close_file(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._closed_s = self._loop.time()
        telemetry.record_stage("gather", self._closed_s - self._opened_s)
        self._uploading_bytes += self._gathered_bytes
        self._tasks.start(self._upload(self._gathered, self._gathered_bytes))
        self._gathered, self._gathered_bytes = [], 0

    async def _upload(self, gathered: _Gathered, size_bytes: int) -> None:
        view = self._view
        file = WalFileId(
            view.wal_epoch, self._node_id, max(view.broker_epoch, 0), next(self._sequences)
        )
        parent, *others = dict.fromkeys(entry.request.span for entry, _ in gathered)
        with telemetry.TRACER.start_as_current_span(
            semconv.DISKLESS_PUT_SPAN.name,
            context=trace.set_span_in_context(parent),
            links=[trace.Link(span.get_span_context()) for span in others],
            attributes={semconv.BYTES.key: size_bytes},
        ) as span:
            try:
                await self._put(
                    file, sorted(gathered, key=lambda each: self._place(each[0].key[0]))
                )
            except (AquiferError, TimeoutError) as error:
                message = f"the upload of WAL file {file} failed: {str(error) or 'timed out'}"
                logger.warning("wal_put_failed", error=message)
                span.set_status(trace.StatusCode.ERROR, message)
                telemetry.PUTS.add(1, {semconv.OUTCOME.key: "failed"})
                for entry, _ in gathered:
                    self._complete(entry, CommitResult(ErrorCode.kafka_storage_error, message))
            else:
                self._commit_stored(gathered)
            finally:
                self.buffer.release(size_bytes)
                self._uploading_bytes -= size_bytes
                if self._gathered and self._timer is None:
                    self._close_due_file()

    async def _put(self, file: WalFileId, gathered: _Gathered) -> None:
        sections = [
            WalSection(partition, [batch.data for _, batch in group])
            for partition, group in itertools.groupby(gathered, key=lambda each: each[0].key[0])
        ]
        started_s = self._loop.time()
        async with asyncio.timeout(_PUT_TIMEOUT_S):
            await self._store.put(file, sections)
        position, now_s = 0, self._loop.time()
        for entry, batch in gathered:
            entry.placeholder, entry.stored_s = make_placeholder(batch, file, position), now_s
            position += batch.size_bytes
        telemetry.record_stage("put", now_s - started_s)
        telemetry.PUTS.add(1, {semconv.OUTCOME.key: "ok"})
        telemetry.PUT_BYTES.add(position)
        self._on_stored(file, sections)

    def _place(self, partition: TopicIdPartition) -> tuple[int, bytes, int]:
        """Partitions of one leader are adjacent in a file, so that it reads them with one request."""
        topic = self._view.topic_by_id(partition.topic_id)
        info = None if topic is None else topic.partition(partition.partition)
        return -1 if info is None else info.leader, partition.topic_id.raw, partition.partition

    def _commit_stored(self, gathered: _Gathered) -> None:
        """Commits a file's batches in its order, then those of later files that waited for it."""
        ready: dict[_Entry, tuple[RecordBatch, Coordinates | None]] = {}
        for key in dict.fromkeys(entry.key for entry, _ in gathered):
            predecessor = None
            for entry in self._streams.get(key, ()):
                if entry.placeholder is None:
                    break
                if entry.sent is None:
                    entry.sent = coordinates_of(entry.placeholder)
                    if predecessor is None and self._follows_failure(entry):
                        predecessor = entry.sent
                    ready[entry] = (entry.placeholder, predecessor)
                predecessor = entry.sent
        for entry in sorted(ready, key=lambda each: each.sent or ()):
            on_result = partial(self._complete, entry)
            self._committer.commit(entry.key[0], *ready[entry], entry.request.options, on_result)

    def _time_out(self, deadline_s: float) -> None:
        for entry in tuple(self._deadlines[deadline_s].entries):
            self._complete(entry, _TIMED_OUT)

    def _complete(self, entry: _Entry, result: CommitResult) -> None:
        if entry.result.done():
            return
        if result.error is ErrorCode.none:
            telemetry.record_stage("commit", self._loop.time() - entry.stored_s)
            if entry.key in self._failed:
                self._failed.pop(entry.key, None)
        else:
            self._note_failure(entry, result)
            stream = list(self._streams[entry.key])
            for successor in stream[stream.index(entry) + 1 :]:
                code = (
                    ErrorCode.request_timed_out if successor.sent else ErrorCode.kafka_storage_error
                )
                self._finish(
                    successor, CommitResult(code, "an earlier batch of this producer failed")
                )
        self._finish(entry, result)

    def _note_failure(self, entry: _Entry, result: CommitResult) -> None:
        if entry.sequence >= 0 and result.error.retriable and not self._follows_failure(entry):
            self._failed[entry.key] = entry.sequence

    def _follows_failure(self, entry: _Entry) -> bool:
        return self._failed.get(entry.key, entry.sequence) < entry.sequence

    def _finish(self, entry: _Entry, result: CommitResult) -> None:
        stream = self._streams[entry.key]
        del stream[entry]
        if not stream:
            del self._streams[entry.key]
        deadline = self._deadlines[entry.request.deadline_s]
        del deadline.entries[entry]
        if not deadline.entries:
            self._deadlines.pop(entry.request.deadline_s).timer.cancel()
        if entry.sent is not None:
            self._committer.abandon(entry.sent)
        self.buffer.release(_ENTRY_BYTES)
        _set_result(entry, result)


def _detached(batch: RecordBatch) -> RecordBatch:
    """Copies a batch only if it is a view that would keep a larger buffer in memory."""
    owner = memoryview(batch.data).obj
    is_whole = isinstance(owner, bytes) and len(owner) == batch.size_bytes
    return batch if is_whole else RecordBatch(bytes(batch.data))


def _key(partition: TopicIdPartition, batch: RecordBatch, connection: Hashable) -> _StreamKey:
    if batch.producer_id < 0:
        return partition, connection
    return partition, (batch.producer_id, batch.producer_epoch)


def _set_result(entry: _Entry, result: CommitResult) -> None:
    if result.error is not ErrorCode.none:
        telemetry.FAILED_BATCHES.add(1, {semconv.KAFKA_ERROR.key: result.error.name.upper()})
    entry.result.set_result(result)
