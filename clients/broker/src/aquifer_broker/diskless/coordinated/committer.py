"""Commits a broker's uploaded batches through the batch coordinator that owns one shard.

A batch's *predecessor* is its producer's previous batch, if that had no result yet. The coordinator
answers EARLY if it cannot decide on a batch yet, for example because the predecessor has not
arrived. The batch is then sent again. After `_GAP_WAIT_S` it is marked as a *last try*, which tells
the coordinator that this broker will not wait any longer. A batch is *unverified* if the
coordinator has refused it because its partition was not in the producer's transaction.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from typing import Final

import structlog
from aquifer_client.journal.coordinator import CoordinatorClient
from aquifer_core.bounds.services import COORDINATOR_REQUEST
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import AquiferError
from aquifer_core.formats.batches.batch_layout import TRANSACTIONAL_MASK, Field
from aquifer_core.formats.batches.record_batch import BatchHeader
from aquifer_core.journal.commits import Code, Commit, Result
from aquifer_core.journal.logs import LogKey, log_key
from aquifer_core.journal.placeholder import Coordinates
from aquifer_core.tuples import from_fields
from cachetools import LRUCache
from kio.schema.errors import ErrorCode
from opentelemetry import trace

from aquifer_broker.diskless import telemetry
from aquifer_broker.diskless.committer import Addition, CommitResult, ProduceOptions, StoredBatch
from aquifer_broker.protocol.traffic_metrics import produced

logger = structlog.get_logger(__name__)

_OK: Final = ErrorCode.none
_GAP_WAIT_S: Final = 1.0
_RESEND_S: Final = 0.05
_PROBE_S: Final = 0.2
_STALLED_S: Final = 1.0
_STALLED: Final = CommitResult(
    ErrorCode.kafka_storage_error,
    "too many batches wait for this partition's batch coordinator; see `aquifer status`",
)
_STALLED_IN_DOUBT: Final = _STALLED._replace(error=ErrorCode.request_timed_out)
# Covers a standby's takeover. Some clients retry only a few times, and a retry without a producer
# id can be a duplicate.
_PATIENCE_S: Final = 15.0
# The coordinator may read each one from the database, and they must fit a request.
_MAX_TRANSACTIONAL_IDS: Final = 1024
_REFUSED_PRODUCERS: Final = 10_000
_ABORTABLE_FROM_VERSION: Final = 11
_MESSAGES: Final[dict[int, str]] = {
    ErrorCode.unknown_topic_or_partition: "the batch coordinator has no log of this partition",
    ErrorCode.request_timed_out: "the WAL file is too old to commit; the batch may or may not be in the log",
    ErrorCode.kafka_storage_error: "an earlier batch of this producer was not committed; retry",
    ErrorCode.not_enough_replicas: (
        "the database lacks a part of this partition's journal or producers; see `aquifer status`"
    ),
    ErrorCode.out_of_order_sequence_number: "the batch does not continue the producer's sequence",
    ErrorCode.invalid_producer_epoch: "the transaction has ended or timed out, or a newer producer has its id",
    ErrorCode.invalid_producer_id_mapping: "the producer does not hold this transactional id",
    ErrorCode.transaction_abortable: "the partition was not added to the transaction",
    ErrorCode.invalid_txn_state: "an earlier transaction of this producer is open in the partition;"
    " if it hangs, end it with kafka-transactions.sh abort",
}

_commit: Final = from_fields(Commit)
_commit_result: Final = from_fields(CommitResult)


@dataclass(slots=True, eq=False)
class _Pending:
    """A stored batch without a result. Times are the event loop's.

    Attributes:
        stored: Where the batch is in its WAL file.
        added: The addition of the partition to the batch's transaction, which must succeed first.
        is_strict: A sequence gap is an error even if the coordinator does not know the producer.
        is_in_doubt: The batch was in a request that got no response, and that may still arrive.
        due_s: The batch is not sent before this time.
        last_try_s: From this time on, it is sent as a last try.
        timer: Fails the batch if the coordinator stays unavailable.
    """

    topic: str
    stored: Coordinates
    header: BatchHeader
    commit: Commit
    options: ProduceOptions
    on_result: Callable[[CommitResult], None]
    span: trace.Span
    transactional_id: str | None = None
    added: Addition | None = None
    is_strict: bool = False
    is_in_doubt: bool = False
    due_s: float = -inf
    last_try_s: float = inf
    timer: asyncio.TimerHandle | None = None

    @property
    def producer(self) -> tuple[LogKey, int, int]:
        return self.commit.key, self.producer_id, self.header[Field.PRODUCER_EPOCH]

    @property
    def producer_id(self) -> int:
        return self.header[Field.PRODUCER_ID]

    @property
    def sequence(self) -> int:
        return self.header[Field.BASE_SEQUENCE]

    def stop_timer(self) -> None:
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None


class CoordinatorCommitter:
    """Commits the batches of one shard, as a `Committer` does.

    One request is in flight; the batches that arrive meanwhile share the next.

    After a request gets no response, the committer is *failing*. It then sends empty requests until
    one succeeds, so that no more batches get an unknown outcome. `on_committed` is called with a
    log's key and the offset after each committed batch.

    `max_stalled` returns the shard's share of the WAL buffer, in batches. If the pending batches
    exceed that share for a second, the shard is *stalled*, and *sheds* (fails) the surplus.
    """

    def __init__(
        self,
        client: CoordinatorClient,
        tasks: TaskOwner,
        on_committed: Callable[[LogKey, int], None],
        max_stalled: Callable[[], float],
    ) -> None:
        self._client = client
        self._tasks = tasks
        self._on_committed = on_committed
        self._max_stalled = max_stalled
        self._is_stalled = False
        self._shedding: asyncio.TimerHandle | None = None  # The timer that will call `_shed`.
        self._in_flight: Sequence[_Pending] = ()
        self._loop = asyncio.get_running_loop()
        self._pending: dict[Coordinates, _Pending] = {}
        # (log, producer id, producer epoch) -> the lowest sequence of an unverified batch.
        self._first_unverified_sequences: LRUCache[tuple[LogKey, int, int], int] = LRUCache(
            _REFUSED_PRODUCERS
        )
        self._changed = asyncio.Event()
        self._is_sending = False
        self._failing_since_s = inf  # When the outage began; infinity unless failing.
        self._failure = ""  # The message of the last failed request.

    @property
    def is_failing(self) -> bool:
        """Whether the last request got no response."""
        return self._failing_since_s < inf

    def refusal(self) -> CommitResult | None:
        """Returns the error with which new batches must be refused, or None.

        They are refused after a long outage, and while a failing or stalled shard fills its share
        of the buffer.
        """
        if self.is_failing and self._loop.time() >= self._failing_since_s + _PATIENCE_S:
            return CommitResult(ErrorCode.kafka_storage_error, self._failure)
        if (self._is_stalled or self.is_failing) and len(self._pending) >= self._max_stalled():
            return _STALLED
        return None

    def commit(self, batches: Sequence[StoredBatch]) -> None:
        """Queues batches for the coordinator, and starts the sending task unless it runs.

        Each batch is committed at most once, after its predecessor. Its `on_result` is called
        later.
        """
        span = trace.get_current_span()
        for partition, header, placeholder, stored, predecessor, options, on_result in batches:
            key = log_key(partition.topic_id, partition.partition)
            has_predecessor = predecessor is not None
            encoded_predecessor = predecessor.encode() if predecessor else b""
            log_append_time = partition.topic in options.log_append_time_topics
            is_last_try = False
            # A faster constructor of `Commit`, which takes all fields in order.
            commit = _commit(
                (
                    key,
                    placeholder,
                    has_predecessor,
                    encoded_predecessor,
                    log_append_time,
                    is_last_try,
                )
            )
            pending = self._pending[stored] = _Pending(
                partition.topic, stored, header, commit, options, on_result, span
            )
            if header[Field.ATTRIBUTES] & TRANSACTIONAL_MASK:
                self._prepare_transactional(pending, options.additions.get(partition))
            if self.is_failing:
                self._start_timer(pending)
        self._watch_backlog()
        self._changed.set()
        if not self._is_sending:
            self._is_sending = True
            self._tasks.start(self._send_all())

    def abandon(self, stored: Coordinates) -> None:
        """Stops waiting for a batch's result; the batch may still be committed. Idempotent."""
        if (pending := self._pending.pop(stored, None)) is not None:
            pending.stop_timer()

    def _watch_backlog(self) -> None:
        """Schedules `_shed` once the batches exceed the shard's share, and cancels it once they fall below."""
        surplus = len(self._pending) - self._max_stalled()
        if surplus > 0 and self._shedding is None:
            delay_s = 0 if self._is_stalled else _STALLED_S
            self._shedding = self._loop.call_later(delay_s, self._shed)
        elif surplus < 0:
            if self._shedding is not None:
                self._shedding.cancel()
            self._shedding, self._is_stalled = None, False

    def _shed(self) -> None:
        """Fails the newest batches beyond the shard's share, because other shards' batches may be
        waiting for their room.
        """
        self._shedding, self._is_stalled = None, True
        in_flight, max_stalled = set(self._in_flight), self._max_stalled()
        for pending in reversed(tuple(self._pending.values())):
            if len(self._pending) > max_stalled and pending not in in_flight:
                self._complete(pending, _STALLED_IN_DOUBT if pending.is_in_doubt else _STALLED)

    def _prepare_transactional(self, pending: _Pending, added: Addition | None) -> None:
        """Sets up a transactional batch, so that it cannot overtake its producer's earlier batches.

        `added` is this broker's addition of the partition to the transaction (KIP-890), and the
        batch is not sent until that has succeeded. It is None if this broker adds nothing.

        If the producer must have sent an earlier batch, the coordinator may accept this one only if
        it continues the producer's sequence. `has_predecessor` asks for that check, so it is set
        even if no earlier batch is pending here. `is_strict` then turns a refusal into a sequence
        error for the client.
        """
        pending.transactional_id, pending.added = pending.options.transactional_id, added
        sequence = pending.sequence
        # With KIP-890, each transaction has its own producer epoch, and starts at sequence 0.
        first_sequence = 0
        if added is None:
            # Without KIP-890, it must not skip an earlier batch that was refused as unverified.
            first_sequence = self._first_unverified_sequences.get(pending.producer, sequence)
        if sequence > first_sequence and not pending.commit.has_predecessor:
            pending.is_strict = True
            pending.commit = pending.commit._replace(has_predecessor=True)
        if added is not None and not added.done():
            added.add_done_callback(lambda _: self._changed.set())

    async def _send_all(self) -> None:
        """Sends one request at a time until no batch is pending and the coordinator responds.

        While the committer is failing, it sends only empty, untraced probes.
        """
        try:
            while self._pending or self.is_failing:
                self._changed.clear()
                self._watch_backlog()
                if self.is_failing:
                    await asyncio.sleep(_PROBE_S)
                    with trace.use_span(trace.INVALID_SPAN):
                        await self._send((), {})
                    continue
                due, transactional_ids = self._next_request()
                if due:
                    await self._send_traced(due, transactional_ids)
                else:
                    with suppress(TimeoutError):
                        async with asyncio.timeout(_RESEND_S):
                            await self._changed.wait()
        finally:
            self._is_sending, self._failing_since_s = False, inf
            self._watch_backlog()

    def _next_request(self) -> tuple[list[_Pending], dict[int, str]]:
        """Returns the batches to send next, and their transactional ids by producer id.

        It first fails the batches whose partition could not be added to their transaction. A batch
        is left for later while that addition is under way, before its `due_s`, or if the request is
        full.
        """
        with_addition = [pending for pending in self._pending.values() if pending.added is not None]
        for pending in with_addition:
            if pending.added is not None and pending.added.done():
                failure, pending.added = pending.added.result(), None
                if failure is not None:
                    self._complete(pending, failure)
        now_s = self._loop.time()
        due: list[_Pending] = []
        transactional_ids: dict[int, str] = {}
        for pending in self._pending.values():
            if pending.added is not None or pending.due_s > now_s:
                continue
            transactional_id = pending.transactional_id
            if transactional_id is None:
                due.append(pending)
            else:
                # A request has one transactional id for each producer id, and a batch with a
                # different transactional id waits. Otherwise a client that uses another client's
                # producer id would be checked against that other client's transaction.
                id_in_request = transactional_ids.setdefault(pending.producer_id, transactional_id)
                if id_in_request == transactional_id:
                    due.append(pending)
            if (
                len(due) == COORDINATOR_REQUEST.most
                or len(transactional_ids) == _MAX_TRANSACTIONAL_IDS
            ):
                break
        return due, transactional_ids

    async def _send_traced(self, due: Sequence[_Pending], ids: dict[int, str]) -> None:
        telemetry.COMMIT_REQUESTS.add(1)
        with telemetry.commit_span(pending.span for pending in due) as span:
            await self._send(due, ids)
            if self.is_failing:
                span.set_status(trace.StatusCode.ERROR, self._failure)

    async def _send(self, due: Sequence[_Pending], ids: dict[int, str]) -> None:
        """Sends one commit request for the batches in `due`, and handles each batch's result.

        A batch is completed with its offset or its error, or is scheduled to be sent again if it
        came too early. If the request fails, all stay pending. `ids` has their transactional ids by
        producer id.
        """
        now_s, commits = self._loop.time(), []
        for pending in due:
            # The outage timer would report a batch that is not in doubt as surely not committed.
            # This request may commit the batch, so the timer must not fire.
            if pending.timer is not None and not pending.is_in_doubt:
                pending.stop_timer()
            is_last_try = pending.last_try_s <= now_s
            commits.append(
                pending.commit._replace(is_last_try=True) if is_last_try else pending.commit
            )
        self._in_flight = due
        try:
            results = await self._client.commit(commits, ids)
        except AquiferError as error:
            self._note_failure(due, now_s, error)
            return
        finally:
            self._in_flight = ()
        self._failing_since_s = inf
        produced_bytes: defaultdict[str, int] = defaultdict(int)
        # The cache is usually empty, and this flag then saves a lookup for each batch.
        has_unverified = bool(self._first_unverified_sequences)
        for pending, result in zip(due, results, strict=True):
            code, base_offset, time_ms, log_start_offset = result
            if not code:  # The batch is committed.
                produced_bytes[pending.topic] += pending.stored.size_bytes
                next_offset = base_offset + pending.header[Field.LAST_OFFSET_DELTA] + 1
                self._on_committed(pending.commit.key, next_offset)
                if has_unverified:
                    self._first_unverified_sequences.pop(pending.producer, None)
                message = None
                self._complete(
                    pending, _commit_result((_OK, message, base_offset, time_ms, log_start_offset))
                )
            elif code == Code.EARLY:
                pending.stop_timer()
                pending.due_s = self._loop.time() + _RESEND_S
                pending.last_try_s = min(pending.last_try_s, self._loop.time() + _GAP_WAIT_S)
            else:
                if code == Code.TRANSACTION_ABORTABLE:
                    # The batch is unverified. Its sequence is remembered, so that later batches of
                    # the producer cannot be committed without it.
                    lowest = self._first_unverified_sequences.get(
                        pending.producer, pending.sequence
                    )
                    self._first_unverified_sequences[pending.producer] = min(
                        lowest, pending.sequence
                    )
                    has_unverified = True
                self._complete(pending, _refusal(pending, result))
        for topic, size_bytes in produced_bytes.items():
            produced(topic, size_bytes)

    def _note_failure(self, sent: Sequence[_Pending], sent_s: float, error: AquiferError) -> None:
        """Records that a request got no response.

        At the start of an outage, the batches that were `sent` become in doubt, and every pending
        batch gets a timer that fails it unless the coordinator returns in time.
        """
        self._failure = str(error)
        if self.is_failing:
            return
        logger.warning("commit_failed", error=self._failure)
        self._failing_since_s = sent_s
        for pending in sent:
            pending.is_in_doubt = True
        for pending in self._pending.values():
            # The outage also delays predecessors at other brokers, so the wait for them restarts.
            pending.last_try_s = inf
            self._start_timer(pending)

    def _start_timer(self, pending: _Pending) -> None:
        if pending.timer is None:
            pending.timer = self._loop.call_at(
                self._failing_since_s + _PATIENCE_S, self._give_up, pending
            )

    def _give_up(self, pending: _Pending) -> None:
        code = ErrorCode.request_timed_out if pending.is_in_doubt else ErrorCode.kafka_storage_error
        self._complete(pending, CommitResult(code, self._failure))

    def _complete(self, pending: _Pending, result: CommitResult) -> None:
        if self._pending.pop(pending.stored, None) is not None:
            if pending.timer is not None:
                pending.stop_timer()
            pending.on_result(result)


def _refusal(pending: _Pending, result: Result) -> CommitResult:
    """Converts the coordinator's refusal of a batch into the error and message for its producer.

    The coordinator answers KAFKA_STORAGE_ERROR if a batch's predecessor is missing. A *strict*
    batch has no real predecessor and only had to continue its producer's sequence, so it gets
    OUT_OF_ORDER_SEQUENCE_NUMBER instead. A client that is too old for TRANSACTION_ABORTABLE gets
    INVALID_TXN_STATE.
    """
    code = ErrorCode(result.error_code)
    if code is ErrorCode.kafka_storage_error and pending.is_strict:
        code = ErrorCode.out_of_order_sequence_number
    message = _MESSAGES.get(code)
    is_abortable = code is ErrorCode.transaction_abortable
    if is_abortable and pending.options.version < _ABORTABLE_FROM_VERSION:
        code = ErrorCode.invalid_txn_state
    return CommitResult(
        code, message, result.base_offset, result.log_append_time_ms, result.log_start_offset
    )
