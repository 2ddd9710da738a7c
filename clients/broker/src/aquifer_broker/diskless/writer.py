"""The WAL writer: gathers batches of many partitions into files, uploads them and commits them.

A batch waits for *room* in the buffer, joins the *open* file, is uploaded when that file closes,
and is then *sent* to the committer, which assigns its offsets. Its *result* is those offsets or an
error. A *stream* is one producer's batches for one partition that have no result yet; they are
committed in order. The producer is identified by its id and epoch if it is idempotent, and
otherwise by its connection.
"""

import asyncio
import itertools
import secrets
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

import structlog
from aquifer_core.cluster_metadata.wal import WalFileId, WalSection, WalStore
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.concurrency.transfers import SMALL_BYTES
from aquifer_core.errors import AquiferError, UnavailableError
from aquifer_core.formats.batches.batch_layout import Field
from aquifer_core.formats.batches.record_batch import LOG_OVERHEAD_BYTES, BatchHeader, RecordBatch
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.placeholder import Coordinates, encode_placeholder
from aquifer_core.ports import Clock
from aquifer_core.tuples import from_fields
from aquifer_rpc.telemetry import semconv
from cachetools import TTLCache
from kio.schema.errors import ErrorCode
from opentelemetry import trace

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.diskless import telemetry
from aquifer_broker.diskless.buffer import Room, WalBuffer
from aquifer_broker.diskless.closing import Closing, ClosingPolicy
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
# By then a probe is under way, so a dead store is noticed even if all producers have short time-outs.
_ABANDON_AFTER_S: Final = 2.0
# Bookkeeping per batch, charged to the buffer until the batch has a result.
ENTRY_BYTES: Final = 2048
_MAX_FILE_BATCHES: Final = 4096
_IDLE_S: Final = 5.0
_FAILED_STREAMS: Final = 100_000
_FAILURE_MEMORY_S: Final = 60.0
_OK: Final = ErrorCode.none
_TIMED_OUT: Final = CommitResult(ErrorCode.request_timed_out)
_AFTER_FAILURE: Final = "an earlier batch of this producer failed"

_coordinates: Final = from_fields(Coordinates)
_room: Final = from_fields(Room)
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
        has_left: Whether the producer has closed its connection; None if it expects no response.
        is_arriving: More of the request's batches are about to be added. A file that is due stays
            open for them.
    """

    connection: Hashable
    options: ProduceOptions
    deadline_s: float
    span: trace.Span = trace.INVALID_SPAN
    on_failure: Callable[[], None] | None = None
    has_left: Callable[[], bool] | None = None
    is_arriving: bool = False
    _open: dict[Write, None] = field(default_factory=dict, init=False)
    _timer: asyncio.TimerHandle | None = field(default=None, init=False)
    _done: asyncio.Future[None] | None = field(default=None, init=False)
    _writers: dict[WalWriter, None] = field(default_factory=dict, init=False)

    def seal(self) -> asyncio.Future[None]:
        """Marks the request as having no more batches. Call it once, after the last batch.

        Returns a future that is done when all its batches have a result. It must not be cancelled.
        """
        self._done, self.is_arriving = asyncio.get_running_loop().create_future(), False
        if not self._open:
            self._done.set_result(None)
        for writer in self._writers:
            writer.review_soon()
        return self._done

    def track(self, writes: Iterable[Write], writer: WalWriter) -> None:
        """Notes that a writer buffers batches, and starts the request's timer."""
        self._writers[writer] = None
        if not self._open:
            self._timer = asyncio.get_running_loop().call_at(self.deadline_s, self._time_out)
        self._open.update(dict.fromkeys(writes))

    def untrack(self, write: Write) -> None:
        """Notes that a batch has its result, and completes the request after the last."""
        del self._open[write]
        if not self._open and self._timer is not None:
            self._timer.cancel()
            self._timer = None
            if self._done is not None:
                self._done.set_result(None)

    def _time_out(self) -> None:
        for writer in self._writers:
            writer.time_out(tuple(self._open))


@dataclass(slots=True, eq=False)
class _File:
    """A WAL file, from its first batch to its last result.

    Times are the event loop's. `batches` is emptied by the upload.

    Attributes:
        extra_bytes: Its bytes that were admitted beyond the store's limit.
        without_result: The number of its batches that have no result yet.
        closing: Set while the closing policy counts the file as under way.
        upload: Set during the upload of a large file. Making it expire cancels the upload.
    """

    opened_s: float
    batches: list[tuple[Write, bytes]] = field(default_factory=list)
    requests: dict[WriteRequest, None] = field(default_factory=dict)
    size_bytes: int = 0
    extra_bytes: int = 0
    without_result: int = 0
    closed_s: float = 0.0
    stored_s: float = 0.0
    closing: Closing | None = None
    upload: asyncio.Timeout | None = None


@dataclass(slots=True, eq=False)
class Write:
    """A batch, from its arrival at the writer until its result.

    Only `result` is for callers, and it is set by the request's deadline at the latest.

    Attributes:
        key: Identifies the batch's stream.
        stored: Where the batch is in its WAL file, once that is uploaded.
        is_sent: Whether the batch was given to the committer.
    """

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
    """Buffers, uploads and commits batches.

    Uploads overlap, but the batches of each stream are committed in order.

    Attributes:
        policy: Says when the open file is due to close.
        is_expected: Takes a connection that wrote to the previous file and the time at which that
            file closed. Returns whether the connection is about to write again.
    """

    def __init__(
        self,
        settings: DisklessSettings,
        *,
        node_id: int,
        view: ClusterView,
        clock: Clock,
        store: WalStore,
        committer: Committer,
        tasks: TaskOwner,
        on_stored: Callable[[WalFileId, Sequence[WalSection]], object],
    ) -> None:
        """`on_stored` must not block."""
        self._uploads = WalUploads(store, tasks, on_stored)
        self._pace = self._uploads.pace
        self.buffer = WalBuffer(settings.buffer_bytes, self._pace)
        self.policy = ClosingPolicy(settings.interval_s)
        self.is_expected: Callable[[Any, float], bool] = lambda _connection, _closed_s: False
        self.adds_to_transactions = committer.adds_to_transactions
        self._clock = clock
        self._file_bytes = settings.file_bytes
        # With more than this being uploaded, only full files are closed.
        self._backlog_bytes = settings.buffer_bytes // 2
        self._node_id = node_id
        self._view = view
        self._committer = committer
        self._tasks = tasks
        self._loop = asyncio.get_running_loop()
        # The sequence numbers of file ids. They start at random, because a restored database can
        # repeat both the WAL epoch and the broker epoch. Bit 62 is left for `WalFileId.repeat`.
        self._sequences = itertools.count(secrets.randbits(61))
        self._streams: dict[_StreamKey, dict[Write, None]] = {}
        # For each stream of an idempotent producer, the lowest sequence that it has to retry. The
        # cache is slow, so it is consulted only while `_has_failed` says that it may have entries.
        self._lowest_failed_sequences: TTLCache[_StreamKey, int] = TTLCache(
            _FAILED_STREAMS, _FAILURE_MEMORY_S, self._loop.time
        )
        self._has_failed = False
        self._open: _File | None = None
        self._last_connections: list[Hashable] = []  # Those that wrote to the previous file.
        self._uploading_bytes = 0
        # The timer that closes the open file, and the time for which it is set.
        self._timer = self._loop.call_soon(self._on_timer)
        self._timer_s: float | None = None
        self._review: asyncio.Handle | None = None  # A scheduled call of `_close_if_due`.

    @property
    def is_empty(self) -> bool:
        """Whether every batch has its result."""
        return not self._streams

    @property
    def store_wait_s(self) -> float:
        """How long the store has lately held batches up, before their upload or in a slow one.

        It is 0 while the store keeps up.
        """
        is_busy = self._uploading_bytes or self._loop.time() - self.policy.closed_s < _IDLE_S
        slow_s = self._pace.slow_s(self._loop.time()) if is_busy else 0.0
        return max(self.buffer.store_wait_s, slow_s)

    async def add(
        self, partition: TopicIdPartition, batch: RecordBatch, request: WriteRequest
    ) -> Write:
        """Buffers a validated batch, waiting for room."""
        (write,) = await self.add_all([(partition, batch.header, _detached(batch))], request)
        return write

    async def add_all(self, batches: Sequence[NewBatch], request: WriteRequest) -> list[Write]:
        """Buffers one or more validated batches, waiting for room, and returns a `Write` for each.

        A refused batch is returned with its error as its result. The batches normally wait for room
        together. They are added one by one if any of them must be refused, so that the others can
        succeed, or if together they are larger than the buffer.
        """
        contents = [data for _, _, data in batches]
        size_bytes, entry_bytes = sum(map(len, contents)), ENTRY_BYTES * len(contents)
        extra_bytes = 0
        room = _room((size_bytes, entry_bytes, extra_bytes))  # A faster constructor of `Room`.
        writes = [
            Write(partition, _key(partition, header, request.connection), request, header)
            for partition, header, _ in batches
        ]
        refusal = self._committer.refusal(partition for partition, _, _ in batches)
        if refusal is None and self.buffer.is_contended:
            refusal = self._refusal_if_pointless(writes, request)
        is_too_large = room.size_bytes + room.entry_bytes > self.buffer.capacity
        if len(batches) > 1 and (refusal is not None or is_too_large):
            return [write for batch in batches for write in await self.add_all([batch], request)]
        # The outcome is the room that the batches were given, or their error.
        outcome: Room | CommitResult = refusal or room
        if refusal is None and not self.buffer.try_acquire(room):
            outcome = await self._await_room(room, writes, request)
        if isinstance(outcome, Room):
            self._gather(writes, contents, request, is_extra=outcome.extra_bytes > 0)
        else:
            for write in writes:
                self._note_failure(write, outcome)
                _set_result(write, outcome)
        return writes

    def next_closing_s(self) -> float:
        """See `ClosingPolicy.forecast_s`."""
        return self.policy.forecast_s(self._loop.time(), is_open=self._open is not None)

    def review_soon(self) -> None:
        """Decides again when the open file closes, once the requests that have just arrived are in it."""
        if self._open is not None and self._review is None:
            self._review = self._loop.call_soon(self._close_if_due)

    def flush_early(self, connection: Hashable, since_s: float, cap_per_s: float) -> float:
        """Closes the open file early, if it has all that `connection` has written since `since_s`.

        Early files are limited to `cap_per_s` a second. Returns the seconds by which that limit
        delays this file.
        """
        if self._open is None or self.policy.closed_s > since_s:
            return 0.0
        if not any(request.connection is connection for request in reversed(self._open.requests)):
            return 0.0
        self.review_soon()
        return self.policy.hurry(self._loop.time(), cap_per_s)

    async def drain(
        self, partition: TopicIdPartition, batch: RecordBatch, connection: Hashable
    ) -> bool:
        """Waits until the earlier batches of `batch`'s stream have results; True if all succeeded.

        It keeps the producer's order for a `batch` that does not go through this writer.
        """
        stream = (
            self._streams.get(_key(partition, batch.header, connection)) if self._streams else None
        )
        if not stream:
            return True
        done, _ = await asyncio.wait([write.future() for write in stream])
        return all(future.result().error is _OK for future in done)

    def give_up(self, cause: str) -> None:
        """Fails all batches without a result, so that their producers turn to another broker.

        Failing the first batch of a stream also fails the rest. A batch that was sent to the
        committer may still be committed, so it is reported as timed out.
        """
        self.buffer.refuse_all(cause)
        for write in [next(iter(stream)) for stream in self._streams.values()]:
            code = ErrorCode.request_timed_out if write.is_sent else ErrorCode.kafka_storage_error
            self._complete(write, CommitResult(code, cause))

    async def close(self, timeout_s: float) -> None:
        """Gives buffered batches, such as those with acks=0, time to finish, and fails the rest."""
        self._close_file()
        writes = [write for stream in self._streams.values() for write in stream]
        if writes:
            await asyncio.wait([write.future() for write in writes], timeout=timeout_s)
        self.time_out(writes)

    def time_out(self, writes: Sequence[Write]) -> None:
        """Fails those of the batches that this writer has, and that lack a result."""
        for write in writes:
            if write in self._streams.get(write.key, ()):
                self._complete(write, _TIMED_OUT)

    def _refusal_if_pointless(
        self, writes: Sequence[Write], request: WriteRequest
    ) -> CommitResult | None:
        """Returns an error if storing these batches would be pointless, or else None.

        It is pointless if the producer has disconnected, or will send them again because an earlier
        batch failed. Refusing them leaves the buffer's room to other producers.
        """
        if request.has_left is not None and request.has_left():
            return _TIMED_OUT
        if any(self._follows_failure(write) and write.key not in self._streams for write in writes):
            return CommitResult(ErrorCode.kafka_storage_error, _AFTER_FAILURE)
        return None

    def _gather(
        self,
        writes: Sequence[Write],
        contents: Sequence[bytes],
        request: WriteRequest,
        *,
        is_extra: bool,
    ) -> None:
        """Adds batches that have room in the buffer to the open file, closing each file that fills.

        `is_extra` says that the buffer admitted them beyond the store's limit.
        """
        request.track(writes, self)
        streams, max_bytes = self._streams, self._full_bytes()
        for entry in zip(writes, contents, strict=True):
            write, data = entry
            size_bytes = len(data)
            streams.setdefault(write.key, {})[write] = None
            if (file := self._open) is None or file.size_bytes + size_bytes > max_bytes:
                self._close_file()
                file = self._open = _File(self._loop.time())
                self.review_soon()
            write.file = file
            file.batches.append(entry)
            file.requests[request] = None
            file.size_bytes += size_bytes
            if is_extra:
                file.extra_bytes += size_bytes
            file.without_result += 1
            if file.size_bytes >= max_bytes or len(file.batches) >= _MAX_FILE_BATCHES:
                self._close_file()

    def _full_bytes(self) -> float:
        """The size at which a file closes. It is smaller while the store's limit holds producers back."""
        pace = self._pace
        is_limited = self._loop.time() - self.buffer.limited_s < 2 * pace.horizon_s
        return min(self._file_bytes, pace.file_bytes) if is_limited else self._file_bytes

    async def _await_room(
        self, room: Room, writes: Sequence[Write], request: WriteRequest
    ) -> Room | CommitResult:
        """Waits for room in the buffer, and returns that room or the error for the batches."""
        self.review_soon()
        try:
            room = await self.buffer.acquire(
                room,
                request.connection,
                request.deadline_s,
                is_awaited=request.has_left is not None,
            )
        except UnavailableError as error:
            return CommitResult(ErrorCode.kafka_storage_error, error.message)
        if (refusal := self._refusal_if_pointless(writes, request)) is not None:
            # The producer has disconnected during the wait, or an earlier batch of it has failed.
            self.buffer.give_back(room)
        return refusal or room

    def _close_if_due(self) -> None:
        """Closes the open file if it is full or due, and otherwise sets the timer for when it is due.

        While uploads are backlogged or slow, a file that is not full stays open longer, because a
        small file would then only cost another request.
        """
        self._review = None
        if (file := self._open) is not None and file.size_bytes >= self._full_bytes():
            self._close_file()
        if (file := self._open) is None or self._uploading_bytes > self._backlog_bytes:
            return  # The end of an upload calls this method again.
        # Timers have a resolution of a millisecond, and can be early by a part of it.
        now_s = self._loop.time() + 0.0005
        policy = self.policy
        due_s = policy.due_s(file.opened_s)
        if due_s <= now_s:
            # A due file waits a little for the rest of a request, or for a producer of the previous
            # file that is about to write again.
            connections = self._last_connections
            # Connections are dropped until one is found that is about to write.
            while connections and not self.is_expected(connections[-1], policy.closed_s):
                connections.pop()
            is_arriving = any(request.is_arriving for request in file.requests)
            due_s = policy.due_s(file.opened_s, is_arriving, is_expected=bool(connections))
            # While uploads are slow, files are spaced out further.
            due_s = max(due_s, policy.closed_s + self._pace.spacing_s(now_s))
        if due_s <= now_s:
            self._close_file()
        elif due_s != self._timer_s:
            self._timer.cancel()
            self._timer, self._timer_s = self._loop.call_at(due_s, self._on_timer), due_s

    def _on_timer(self) -> None:
        self._timer_s = None
        self._close_if_due()

    def _close_file(self) -> None:
        """Closes the open file, if there is one, and starts its upload."""
        if (file := self._open) is None:
            return
        self._timer.cancel()
        self._open = self._timer_s = None
        now_s, wall_ms = self._loop.time(), self._clock.now_ms()
        file.closing = self.policy.close(file.opened_s, len(file.requests), now_s, wall_ms)
        self._last_connections = list({request.connection: None for request in file.requests})
        telemetry.record_stage("gather", now_s - file.opened_s)
        file.closed_s = now_s
        self._uploading_bytes += file.size_bytes
        self._tasks.start(self._upload(file))

    def _end(self, file: _File) -> None:
        """Tells the closing policy that a file is no longer under way. Idempotent."""
        if file.closing is not None:
            self.policy.end(file.closing, self._loop.time())
            file.closing = None
            self.review_soon()

    async def _upload(self, file: _File) -> None:
        """Uploads a closed file and starts its commits, then frees its bytes in the buffer.

        The bytes are freed only when every attempt at the upload has ended, since each holds the
        batches in memory.
        """
        running: Attempts = []
        try:
            try:
                if file.without_result:
                    await self._store_and_commit(file, running)
            finally:
                self.buffer.end_upload(file.size_bytes, file.extra_bytes)
            has_commit_pending = any(
                write.is_sent and write.result is None for write, _ in file.batches
            )
            # The closing policy counts a file as under way until its first commit has a result.
            # Without a commit in progress, the file stops counting here.
            if not has_commit_pending:
                self._end(file)
            if running:
                await asyncio.wait(running)
        finally:
            file.batches.clear()
            file.requests.clear()
            self.buffer.release(file.size_bytes)
            self._uploading_bytes -= file.size_bytes
            self.review_soon()

    async def _store_and_commit(self, file: _File, running: Attempts) -> None:
        """Uploads a file under a new id, then commits its batches, or fails them if the upload fails.

        A stalled upload is repeated under a second name, so the stored id may differ from the
        first.
        """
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
        """Uploads a file's batches that lack a result, and notes where each batch is in the file.

        Returns the name under which the file was stored. `running` receives the upload's attempts.
        """
        groups = self._by_partition(file)
        sections = [section for section, _ in groups]
        started_s = self._loop.time()
        # `_finish` makes this timeout expire if all batches of a large file fail meanwhile.
        async with asyncio.timeout(None) as upload:
            file.upload = upload if file.size_bytes > SMALL_BYTES else None
            try:
                file_id = await self._uploads.put(file_id, sections, _PUT_TIMEOUT_S, running)
            finally:
                file.upload = None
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
        """Returns a WAL section and its writes for each partition that has batches without a result.

        Sections are sorted by leader, topic id and partition. A leader's partitions are adjacent so
        that the leader can read them with one request.
        """
        # Topic id -> partition index -> the batches' contents and their writes.
        topics: dict[bytes, dict[int, tuple[list[bytes], list[Write]]]] = defaultdict(dict)
        for write, data in file.batches:
            if write.result is not None:
                continue
            topic_id, partition_index, _ = write.key
            if (group := topics[topic_id].get(partition_index)) is None:
                topics[topic_id][partition_index] = [data], [write]
            else:
                contents, writes = group
                contents.append(data)
                writes.append(write)
        by_leader: dict[int, list[tuple[WalSection, list[Write]]]] = defaultdict(list)
        leaders = Leaders(self._view)
        for _, groups in sorted(topics.items()):
            for partition_index in sorted(groups):
                contents, writes = groups[partition_index]
                partition = writes[0].partition
                leader, _epoch = leaders.of(partition)
                section = _section((partition, contents))
                by_leader[leader].append((section, writes))
        return [group for leader in sorted(by_leader) for group in by_leader[leader]]

    def _commit_stored(self, file: _File) -> None:
        """Sends the batches that an uploaded file makes ready to the committer, in the files' order.

        In each of the file's streams, a batch is ready once it and all earlier batches are
        uploaded. So this also sends batches of later files that were uploaded first. Each batch
        names the one before it in its stream as its predecessor.
        """
        # Clear the flag if all remembered failures have expired or been retried.
        self._has_failed = self._has_failed and bool(self._lowest_failed_sequences)
        ready: list[StoredBatch] = []
        for key in {write.key: None for write, _ in file.batches}:
            predecessor = None
            for write in self._streams.get(key, ()):
                if (coordinates := write.stored) is None:
                    break  # This batch is not uploaded yet, so the rest of the stream must wait.
                if not write.is_sent:
                    write.is_sent = True
                    if predecessor is None and self._has_failed and self._follows_failure(write):
                        # An earlier batch has failed, and this one must not overtake its retry. A
                        # batch with any predecessor must continue the producer's sequence, so the
                        # batch names itself as its predecessor.
                        predecessor = coordinates
                    ready.append(self._stored_batch_of(write, coordinates, predecessor))
                predecessor = coordinates
        if ready:
            self._committer.commit(sorted(ready, key=_place_in_buffer))

    def _stored_batch_of(
        self, write: Write, coordinates: Coordinates, predecessor: Coordinates | None
    ) -> StoredBatch:
        """Returns an uploaded batch in the form that the committer takes."""
        header, options = write.header, write.request.options
        file_id, position, _, _ = coordinates
        placeholder = encode_placeholder(header, file_id, position)
        on_result = partial(self._complete, write)
        return _stored_batch(
            (write.partition, header, placeholder, coordinates, predecessor, options, on_result)
        )

    def _complete(self, write: Write, result: CommitResult) -> None:
        """Gives a batch its result, unless it has one. An error also fails the rest of its stream.

        A later batch that was already sent to the committer may still be committed, so it is
        reported as timed out.
        """
        if write.result is not None:
            return
        if result.error is not _OK:
            self._note_failure(write, result)
            stream = list(self._streams[write.key])
            for successor in stream[stream.index(write) + 1 :]:
                is_in_doubt = successor.is_sent
                code = ErrorCode.request_timed_out if is_in_doubt else ErrorCode.kafka_storage_error
                self._finish(successor, CommitResult(code, _AFTER_FAILURE))
        elif self._has_failed:
            self._lowest_failed_sequences.pop(write.key, None)
        self._finish(write, result)

    def _note_failure(self, write: Write, result: CommitResult) -> None:
        if write.sequence >= 0 and result.error.retriable and not self._follows_failure(write):
            self._lowest_failed_sequences[write.key], self._has_failed = write.sequence, True

    def _follows_failure(self, write: Write) -> bool:
        return (
            self._has_failed
            and self._lowest_failed_sequences.get(write.key, write.sequence) < write.sequence
        )

    def _finish(self, write: Write, result: CommitResult) -> None:
        """Removes one batch from its stream and its file, frees its bookkeeping, and sets its result."""
        stream, file = self._streams[write.key], write.file
        del stream[write]
        if not stream:
            del self._streams[write.key]
        assert file is not None
        file.without_result -= 1
        if result.error is not _OK:
            if write.is_sent and write.stored is not None:
                self._committer.abandon(write.stored)
            if file.upload is not None and not file.without_result:
                # No batch waits for this large upload any longer, so it is abandoned.
                file.upload.reschedule(file.closed_s + _ABANDON_AFTER_S)
        elif not file.without_result:
            telemetry.record_stage("commit", self._loop.time() - file.stored_s)
        # The closing policy counts a file as under way until the first result of a batch that was
        # sent to the committer, or until all of its batches have failed.
        if write.is_sent or not file.without_result:
            self._end(file)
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
    """Returns a sort key: the order in which files were filled, then the position in the file.

    It uses a file's original name, because the second name of a repeated upload is not in that
    order.
    """
    return batch.coordinates.file.original, batch.coordinates.position


def _set_result(write: Write, result: CommitResult) -> None:
    write.result = result
    if write.waiter is not None:
        write.waiter.set_result(result)
    if result.error is not _OK:
        telemetry.FAILED_BATCHES.add(1, {semconv.KAFKA_ERROR.key: result.error.name.upper()})
        if write.request.on_failure is not None:
            write.request.on_failure()
