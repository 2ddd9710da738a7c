"""The WAL writer: gathers batches of many partitions into files, uploads them and commits them in order."""

import asyncio
import itertools
import secrets
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Any, Final

import structlog
from aquifer_core._concurrency.task_owner import TaskOwner
from aquifer_core._tuples import from_fields
from aquifer_core.cluster_metadata.wal import WalFileId, WalSection, WalStore
from aquifer_core.errors import AquiferError
from aquifer_core.formats.batches.batch_layout import Field
from aquifer_core.formats.batches.record_batch import LOG_OVERHEAD_BYTES, BatchHeader, RecordBatch
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.placeholder import Coordinates, encode_placeholder
from aquifer_core.runtime.limits import WeightedSemaphore
from aquifer_rpc.telemetry import semconv
from cachetools import TTLCache
from kio.schema.errors import ErrorCode
from opentelemetry import trace

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.diskless import telemetry
from aquifer_broker.diskless.committer import (
    CommitResult,
    Committer,
    Leaders,
    ProduceOptions,
    StoredBatch,
)
from aquifer_broker.diskless.settings import DisklessSettings
from aquifer_broker.diskless.uploads import Attempts, WalUploads

logger = structlog.get_logger(__name__)

_PUT_TIMEOUT_S: Final = 10.0
# Bookkeeping per batch, charged to the buffer until the batch has a result.
ENTRY_BYTES: Final = 2048
_MAX_FILE_BATCHES: Final = 4096
_EARLY_SHARE: Final = 0.9
_IRREGULAR_S: Final = 5.0
_ARRIVAL_POLL_S: Final = 0.001
_GATHER_S: Final = 0.05
"""The longest time after a file's closing for which the next one waits for its results."""
_BUSY_GATHER_S: Final = 0.25
"""The same for a busy event loop. At worst, a broker then uploads as often as by default."""
_BUSY_S: Final = 0.003
"""A timer that is this late shows that the event loop has a queue of work."""
_REFILL_S: Final = 0.03
_FAILED_STREAMS: Final = 100_000
_FAILURE_MEMORY_S: Final = 60.0
_OK: Final = ErrorCode.none
_TIMED_OUT: Final = CommitResult(ErrorCode.request_timed_out)

_coordinates: Final = from_fields(Coordinates)
_section: Final = from_fields(WalSection)
_stored_batch: Final = from_fields(StoredBatch)

_StreamKey = tuple[bytes, int, Hashable]
"""Topic id, partition and sender."""
NewBatch = tuple[TopicIdPartition, BatchHeader, bytes]
"""A validated batch with its partition and header."""


@dataclass(slots=True, kw_only=True, eq=False)
class WriteRequest:
    """What the batches of one Produce request share, including one timer and one future.

    Attributes:
        deadline_s: In event loop time.
        on_failure: Called for each batch that fails. It must not block.
        is_arriving: Further batches follow without a wait. A file that is due stays open for them.
    """

    connection: Hashable
    options: ProduceOptions
    deadline_s: float
    span: trace.Span = trace.INVALID_SPAN
    on_failure: Callable[[], None] | None = None
    is_arriving: bool = False
    _open: dict["Write", None] = field(default_factory=dict, init=False)
    _timer: asyncio.TimerHandle | None = field(default=None, init=False)
    _done: asyncio.Future[None] | None = field(default=None, init=False)

    def seal(self) -> asyncio.Future[None]:
        """Ends the request, once, after its last batch. The future is done when all have a result, and must not be cancelled."""
        self._done, self.is_arriving = asyncio.get_running_loop().create_future(), False
        if not self._open:
            self._done.set_result(None)
        return self._done

    def track(
        self, writes: Iterable["Write"], on_deadline: Callable[[Sequence["Write"]], None]
    ) -> None:
        """Notes that the writer buffers batches, and starts the request's timer."""
        if not self._open:
            self._timer = asyncio.get_running_loop().call_at(
                self.deadline_s, lambda: on_deadline(tuple(self._open))
            )
        self._open.update(dict.fromkeys(writes))

    def untrack(self, write: "Write") -> None:
        """Notes that a batch has its result, and completes the request after the last."""
        del self._open[write]
        if not self._open and self._timer is not None:
            self._timer.cancel()
            self._timer = None
            if self._done is not None:
                self._done.set_result(None)


@dataclass(slots=True, eq=False)
class _File:
    """A WAL file, from its first batch to its last result. Times are the event loop's. `batches` is emptied by the upload.

    Attributes:
        is_urgent: A producer can send nothing more until it is uploaded.
    """

    opened_s: float
    batches: list[tuple["Write", bytes]] = field(default_factory=list)
    requests: dict[WriteRequest, None] = field(default_factory=dict)
    size_bytes: int = 0
    without_result: int = 0
    closed_s: float = 0.0
    stored_s: float = 0.0
    is_urgent: bool = False


@dataclass(slots=True, eq=False)
class Write:
    """A batch between the buffer and its result. `result` is set by the request's deadline; the other fields are the writer's."""

    partition: TopicIdPartition
    key: _StreamKey
    request: WriteRequest
    header: BatchHeader
    result: CommitResult | None = None
    file: _File | None = None
    stored: Coordinates | None = None
    is_sent: bool = False
    waiter: asyncio.Future[CommitResult] | None = None

    @property
    def sequence(self) -> int:
        """The sequence number of its first record; -1 unless the producer is idempotent."""
        return self.header[Field.BASE_SEQUENCE] if self.header[Field.PRODUCER_ID] >= 0 else -1

    def future(self) -> asyncio.Future[CommitResult]:
        """A future of the result, for callers that cannot wait for the whole request. It must not be cancelled."""
        if self.waiter is None:
            self.waiter = asyncio.get_running_loop().create_future()
            if self.result is not None:
                self.waiter.set_result(self.result)
        return self.waiter


class WalWriter:
    """Buffers, uploads and commits batches. Uploads overlap. Order holds within a stream: one partition and one producer id, or else one connection.

    Attributes:
        round_trip_s: The time from the closing of the latest acknowledged file until its last result.
        is_expected: Whether a connection that wrote to the file that closed at a time is about to write again.
        is_refilling: Whether a connection is behind, and has room for further requests.
    """

    def __init__(
        self,
        settings: DisklessSettings,
        *,
        node_id: int,
        view: ClusterView,
        store: WalStore,
        committer: Committer,
        tasks: TaskOwner,
        on_stored: Callable[[WalFileId, Sequence[WalSection]], object],
    ) -> None:
        """`on_stored` must not block."""
        self.buffer = WeightedSemaphore(settings.buffer_bytes)
        self.round_trip_s = 0.0
        self.is_expected: Callable[[Any, float], bool] = lambda _connection, _closed_s: False
        self.is_refilling: Callable[[Any], bool] = lambda _connection: False
        self.adds_to_transactions = committer.adds_to_transactions
        self._settings = settings
        self._file_bytes = settings.file_bytes
        self._backlog_bytes = settings.buffer_bytes // 2
        self._node_id = node_id
        self._view = view
        self._uploads = WalUploads(store, tasks, on_stored)
        self._committer = committer
        self._tasks = tasks
        self._loop = asyncio.get_running_loop()
        # A restored database can repeat both epochs of a file id. Bit 62 is left for `WalFileId.repeat`.
        self._sequences = itertools.count(secrets.randbits(61))
        self._streams: dict[_StreamKey, dict[Write, None]] = {}
        # The lowest sequence that an idempotent producer has to retry. The cache is slow, so `_has_failed` skips it while it is empty.
        self._failed: TTLCache[_StreamKey, int] = TTLCache(
            _FAILED_STREAMS, _FAILURE_MEMORY_S, self._loop.time
        )
        self._has_failed = False
        self._open: _File | None = None
        self._last_connections: list[Hashable] = []
        self._uploading_bytes = 0
        self._last: _File | None = None
        self._closed_s = self._due_s = self._closed_early_s = -inf
        self._timer_s = -inf
        self._timer: asyncio.TimerHandle | None = None

    def reconfigure(self, settings: DisklessSettings) -> None:
        """Applies the limits on uploads, from the next file on."""
        self._settings = settings

    @property
    def is_empty(self) -> bool:
        """Whether every batch has its result."""
        return not self._streams

    async def add(
        self, partition: TopicIdPartition, batch: RecordBatch, request: WriteRequest
    ) -> Write:
        """Buffers a validated batch, waiting for room."""
        header, data = batch.header, _detached(batch)
        write = Write(partition, _key(partition, header, request.connection), request, header)
        refusal, size_bytes = self._committer.refusal((partition,)), len(data)
        if refusal is None and not self.buffer.try_acquire(size_bytes + ENTRY_BYTES):
            refusal = await self._await_room(size_bytes + ENTRY_BYTES, request.deadline_s)
        if refusal is None:
            self._gather([write], [data], request)
        else:
            self._note_failure(write, refusal)
            _set_result(write, refusal)
        return write

    async def add_all(self, batches: Sequence[NewBatch], request: WriteRequest) -> list[Write]:
        """Like `add` for each of one or more batches, but in one step if there is room for all."""
        contents = [data for _, _, data in batches]
        weight = sum(map(len, contents)) + ENTRY_BYTES * len(contents)
        if (
            self._committer.refusal(partition for partition, _, _ in batches) is not None
            or weight > self.buffer.capacity
            or not self.buffer.try_acquire(weight)
        ):
            return [
                await self.add(partition, RecordBatch.with_header(data, header), request)
                for partition, header, data in batches
            ]
        writes = [
            Write(partition, _key(partition, header, request.connection), request, header)
            for partition, header, _ in batches
        ]
        self._gather(writes, contents, request)
        return writes

    def next_closing_s(self) -> float:
        """When the next file will close: infinity while the writer is idle, and the past while files close early."""
        now_s, interval_s = self._loop.time(), self._settings.interval_s
        if self._open is None and now_s > self._closed_s + 2 * interval_s:
            return inf
        if now_s < self._closed_early_s + _IRREGULAR_S:
            return -inf
        return self._closed_s + interval_s if self._open is None else self._due_s

    def flush_early(self, connection: Hashable, since_s: float, cap_per_s: float) -> float:
        """Uploads the open file as early as a cap allows, if it has all that a connection wrote since then.

        Returns:
            The seconds for which the cap delays it.
        """
        if (
            self._open is None
            or self._closed_s > since_s
            or not any(
                request.connection is connection for request in reversed(self._open.requests)
            )
        ):
            return 0.0
        now_s = self._loop.time()
        due_s = max(now_s, self._closed_s + 1 / cap_per_s)
        if due_s < self._due_s:
            self._open.is_urgent = True
            self._close_at(due_s)
        return due_s - now_s

    async def drain(
        self, partition: TopicIdPartition, batch: RecordBatch, connection: Hashable
    ) -> bool:
        """Waits for the batches that precede one which does not go through this writer. Returns False if one failed."""
        stream = (
            self._streams.get(_key(partition, batch.header, connection)) if self._streams else None
        )
        if not stream:
            return True
        done, _ = await asyncio.wait([write.future() for write in stream])
        return all(future.result().error is _OK for future in done)

    def give_up(self, cause: str) -> None:
        """Fails all batches without a result, so that their producers turn to another broker."""
        for write in [next(iter(stream)) for stream in self._streams.values()]:
            code = ErrorCode.request_timed_out if write.is_sent else ErrorCode.kafka_storage_error
            self._complete(write, CommitResult(code, cause))

    async def close(self, timeout_s: float) -> None:
        """Gives buffered batches, such as those with acks=0, time to finish, and fails the rest."""
        self._close_file()
        writes = [write for stream in self._streams.values() for write in stream]
        if writes:
            await asyncio.wait([write.future() for write in writes], timeout=timeout_s)
        self._time_out(writes)

    def _gather(
        self, writes: Sequence[Write], contents: Sequence[bytes], request: WriteRequest
    ) -> None:
        """Puts batches for which the buffer has room into the open file, and closes each file that they fill."""
        request.track(writes, self._time_out)
        streams, max_bytes = self._streams, self._file_bytes
        for entry in zip(writes, contents, strict=True):
            write, size_bytes = entry[0], len(entry[1])
            streams.setdefault(write.key, {})[write] = None
            if (file := self._open) is None or file.size_bytes + size_bytes > max_bytes:
                self._close_file()
                file = self._open = _File(self._loop.time())
                self._close_at(max(file.opened_s, self._closed_s + self._settings.interval_s))
            write.file = file
            file.batches.append(entry)
            file.requests[request] = None
            file.size_bytes += size_bytes
            file.without_result += 1
            if file.size_bytes >= max_bytes or len(file.batches) >= _MAX_FILE_BATCHES:
                self._close_file()

    async def _await_room(self, size_bytes: int, deadline_s: float) -> CommitResult | None:
        try:
            async with asyncio.timeout_at(deadline_s):
                await self.buffer.acquire(size_bytes)
        except TimeoutError:
            message = (
                "the WAL buffer is full; check the object store or raise diskless.wal.buffer.bytes"
            )
            return CommitResult(ErrorCode.kafka_storage_error, message)
        return None

    def _close_at(self, due_s: float) -> None:
        self._due_s = due_s
        self._check_at(due_s)

    def _check_at(self, time_s: float, arriving: Iterable[WriteRequest] | None = None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_s = time_s
        self._timer = self._loop.call_at(time_s, self._close_due_file, arriving)

    def _close_due_file(self, arriving: Iterable[WriteRequest] | None = None) -> None:
        """Closes the open file, unless uploads are backlogged: a small file would then only cost another request.

        It also waits briefly for the rest of the requests that it has begun, and for those that it expects.
        Their records would else wait for a whole further interval.

        At a high upload rate, the file stays open while the previous one awaits its results or the event loop is busy.
        Otherwise the work for each file would take the time that the batches need.
        """
        self._timer = None
        if (file := self._open) is None or self._uploading_bytes > self._backlog_bytes:
            return
        now_s = self._loop.time()
        gathered_s = inf if file.is_urgent else now_s + _ARRIVAL_POLL_S - self._closed_s
        if gathered_s < _GATHER_S and self._last is not None and self._last.without_result:
            self._check_at(self._closed_s + _GATHER_S)
            return
        is_busy = gathered_s < _BUSY_GATHER_S and now_s >= self._timer_s + _BUSY_S
        arriving = [request for request in arriving or file.requests if request.is_arriving]
        may_wait = now_s < self._due_s + self._settings.interval_s / 2
        if (
            is_busy
            or (may_wait and (arriving or self._expects_request()))
            or self._awaits_window(file, now_s)
        ):
            self._check_at(now_s + _ARRIVAL_POLL_S, arriving)
        else:
            self._close_file()

    def _awaits_window(self, file: _File, now_s: float) -> bool:
        """Whether a producer that is behind is still filling its window. A file for each of its requests would slow it down."""
        if not self._settings.uploads_at_once or file.is_urgent:
            return False
        return now_s < file.opened_s + _REFILL_S and any(
            self.is_refilling(request.connection) for request in file.requests
        )

    def _expects_request(self) -> bool:
        """Whether a connection of the previous file is about to write. A file that was brought forward expects nothing."""
        connections = self._last_connections
        if self._due_s < self._closed_s + self._settings.interval_s:
            return False
        while connections and not self.is_expected(connections[-1], self._closed_s):
            connections.pop()
        return bool(connections)

    def _close_file(self) -> None:
        if (file := self._open) is None:
            return
        if self._timer is not None:
            self._timer.cancel()
        self._open = self._timer = None
        file.closed_s = self._loop.time()
        if file.closed_s < self._closed_s + _EARLY_SHARE * self._settings.interval_s:
            self._closed_early_s = file.closed_s
        self._last, self._closed_s = file, file.closed_s
        self._last_connections = list({request.connection: None for request in file.requests})
        telemetry.record_stage("gather", self._closed_s - file.opened_s)
        self._uploading_bytes += file.size_bytes
        self._tasks.start(self._upload(file))

    async def _upload(self, file: _File) -> None:
        """Stores and commits a file. The buffer counts it until no attempt holds its batches."""
        running: Attempts = []
        try:
            await self._store_and_commit(file, running)
            if running:
                await asyncio.wait(running)
        finally:
            file.batches.clear()
            file.requests.clear()
            self.buffer.release(file.size_bytes)
            self._uploading_bytes -= file.size_bytes
            if self._timer is None:
                self._close_due_file()

    async def _store_and_commit(self, file: _File, running: Attempts) -> None:
        view = self._view
        file_id = WalFileId(
            view.wal_epoch, self._node_id, max(view.broker_epoch, 0), next(self._sequences)
        )
        requests = (request.span for request in file.requests)
        with telemetry.put_span(file_id, file.size_bytes, requests) as span:
            try:
                stored_id = await self._put(file_id, file, running)
            except (AquiferError, TimeoutError) as error:
                message = f"the upload of WAL file {file_id} failed: {str(error) or 'timed out'}"
                logger.warning("wal_put_failed", error=message)
                span.set_status(trace.StatusCode.ERROR, message)
                telemetry.PUTS.add(1, {semconv.OUTCOME.key: "failed"})
                for write, _ in file.batches:
                    self._complete(write, CommitResult(ErrorCode.kafka_storage_error, message))
            else:
                if stored_id != file_id:
                    telemetry.rename_file(stored_id, [span, *(sent.span for sent in file.requests)])
                self._commit_stored(file)

    async def _put(self, file_id: WalFileId, file: _File, running: Attempts) -> WalFileId:
        groups = self._by_partition(file)
        sections = [section for section, _ in groups]
        started_s = self._loop.time()
        file_id = await self._uploads.put(file_id, sections, _PUT_TIMEOUT_S, running)
        position, file.stored_s = 0, self._loop.time()
        for _, writes in groups:
            for write in writes:
                size_bytes = LOG_OVERHEAD_BYTES + write.header[Field.LENGTH]
                write.stored = _coordinates(
                    (file_id, position, size_bytes, write.header[Field.CRC])
                )
                position += size_bytes
        telemetry.record_stage("put", file.stored_s - started_s)
        telemetry.PUT_BYTES.add(position)
        return file_id

    def _by_partition(self, file: _File) -> list[tuple[WalSection, list[Write]]]:
        """Groups a file's batches by partition. Partitions of one leader are adjacent, so that it reads them with one request."""
        topics: dict[bytes, dict[int, tuple[list[bytes], list[Write]]]] = defaultdict(dict)
        for write, data in file.batches:
            topic_id, number, _ = write.key
            if (group := topics[topic_id].get(number)) is None:
                topics[topic_id][number] = [data], [write]
            else:
                group[0].append(data)
                group[1].append(write)
        by_leader: dict[int, list[tuple[WalSection, list[Write]]]] = defaultdict(list)
        leaders = Leaders(self._view)
        for _, groups in sorted(topics.items()):
            for number in sorted(groups):
                contents, writes = groups[number]
                partition = writes[0].partition
                by_leader[leaders.of(partition)[0]].append(
                    (_section((partition, contents)), writes)
                )
        return [group for leader in sorted(by_leader) for group in by_leader[leader]]

    def _commit_stored(self, file: _File) -> None:
        """Commits a file's batches in its order, then those of later files that waited for it."""
        self._has_failed = self._has_failed and bool(self._failed)
        ready: list[StoredBatch] = []
        for key in {write.key: None for write, _ in file.batches}:
            predecessor = None
            for write in self._streams.get(key, ()):
                if (coordinates := write.stored) is None:
                    break
                if not write.is_sent:
                    write.is_sent = True
                    if predecessor is None and self._has_failed and self._follows_failure(write):
                        predecessor = coordinates
                    ready.append(self._to_commit(write, coordinates, predecessor))
                predecessor = coordinates
        if ready:
            self._committer.commit(sorted(ready, key=_place_in_buffer))

    def _to_commit(
        self, write: Write, coordinates: Coordinates, predecessor: Coordinates | None
    ) -> StoredBatch:
        header, options = write.header, write.request.options
        file_id, position, _, _ = coordinates
        placeholder = encode_placeholder(header, file_id, position)
        on_result = partial(self._complete, write)
        return _stored_batch(
            (write.partition, header, placeholder, coordinates, predecessor, options, on_result)
        )

    def _time_out(self, writes: Sequence[Write]) -> None:
        for write in writes:
            self._complete(write, _TIMED_OUT)

    def _complete(self, write: Write, result: CommitResult) -> None:
        if write.result is not None:
            return
        if result.error is not _OK:
            self._note_failure(write, result)
            stream = list(self._streams[write.key])
            for successor in stream[stream.index(write) + 1 :]:
                is_in_doubt = successor.is_sent
                code = ErrorCode.request_timed_out if is_in_doubt else ErrorCode.kafka_storage_error
                self._finish(
                    successor, CommitResult(code, "an earlier batch of this producer failed")
                )
        elif self._has_failed:
            self._failed.pop(write.key, None)
        self._finish(write, result)

    def _note_failure(self, write: Write, result: CommitResult) -> None:
        if write.sequence >= 0 and result.error.retriable and not self._follows_failure(write):
            self._failed[write.key], self._has_failed = write.sequence, True

    def _follows_failure(self, write: Write) -> bool:
        return self._has_failed and self._failed.get(write.key, write.sequence) < write.sequence

    def _finish(self, write: Write, result: CommitResult) -> None:
        stream, file = self._streams[write.key], write.file
        del stream[write]
        if not stream:
            del self._streams[write.key]
        assert file is not None
        file.without_result -= 1
        if result.error is not _OK:
            if write.is_sent and write.stored is not None:
                self._committer.abandon(write.stored)
        elif not file.without_result:
            now_s = self._loop.time()
            self.round_trip_s = now_s - file.closed_s
            telemetry.record_stage("commit", now_s - file.stored_s)
        if not file.without_result and file is self._last and self._open is not None:
            self._check_at(max(self._due_s, self._loop.time()))
        write.file = write.stored = None
        self.buffer.release(ENTRY_BYTES)
        _set_result(write, result)
        write.request.untrack(write)


def _detached(batch: RecordBatch) -> bytes:
    """Copies a batch only if it is a view that would keep a larger buffer in memory."""
    owner = (data := batch.data).obj
    return owner if isinstance(owner, bytes) and len(owner) == len(data) else bytes(data)


def _key(partition: TopicIdPartition, header: BatchHeader, connection: Hashable) -> _StreamKey:
    producer = header[Field.PRODUCER_ID], header[Field.PRODUCER_EPOCH]
    return partition.topic_id.raw, partition.partition, connection if producer[0] < 0 else producer


def _place_in_buffer(batch: StoredBatch) -> tuple[WalFileId, int]:
    """Orders batches by the filling of their files, which a file's second name does not tell."""
    return batch.coordinates.file.original, batch.coordinates.position


def _set_result(write: Write, result: CommitResult) -> None:
    write.result = result
    if write.waiter is not None:
        write.waiter.set_result(result)
    if result.error is not _OK:
        telemetry.FAILED_BATCHES.add(1, {semconv.KAFKA_ERROR.key: result.error.name.upper()})
        if write.request.on_failure is not None:
            write.request.on_failure()
