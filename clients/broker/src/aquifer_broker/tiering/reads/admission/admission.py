"""The one place where a broker refuses or delays a remote read.

A *source* is the cluster whose records a read replica serves; it may limit the replica's reads.
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Hashable, Iterator
from contextlib import AsyncExitStack, contextmanager
from dataclasses import dataclass
from typing import Final, Protocol, Self

from aquifer_core.errors import ErrorReason, QuotaExceededError
from aquifer_core.runtime.limits import TokenBucket
from aquifer_rpc.process.supervised import SupervisedLoop
from aquifer_rpc.server.replica_limits import replica_pause_s

from aquifer_broker.tiering.reads.admission.backpressure import IDLE_INTERVAL_S, ReadBackpressure
from aquifer_broker.tiering.reads.admission.budget import ReadBudget
from aquifer_broker.tiering.reads.admission.fair_queue import FairQueue, Turn
from aquifer_broker.tiering.reads.admission.source_limit import SourceLimit

_RETRY_AFTER_MS: Final = 100
_RATE_WINDOW_S: Final = 11.0
"""Kafka's default quota window: the most unused time that a later burst makes up for."""
_MAX_THROTTLE_MS: Final = 500
"""A throttled client also holds back its reads of local partitions, and must notice a raised rate."""
_WANTED_FOR_S: Final = 2.0
"""A consumer repeats an expired fetch at once, but may ask for other partitions first."""
_KEPT_UNDER_SOURCE_LIMIT_S: Final = 60.0


class _Sized(Protocol):
    @property
    def size_bytes(self) -> int: ...


@dataclass(slots=True, eq=False, kw_only=True)
class Ticket:
    """The state of one admitted read. Only `ReadAdmission` changes it.

    Attributes:
        reserved_bytes: The most that the read may return, and later the size of its result.
        waiting_fetches: The number of fetches that wait for the read now.
        wanted_s: When the read was admitted or a fetch last stopped waiting, on the loop's clock.
    """

    reader: Hashable
    reserved_bytes: int
    turn: Turn
    wanted_s: float
    waiting_fetches: int = 0
    has_result: bool = False

    def was_wanted_within(self, seconds: float) -> bool:
        """Whether a fetch waits for the read, or did so recently."""
        return self.waiting_fetches > 0 or _loop_time_s() - self.wanted_s < seconds


class ReadAdmission:
    """Decides whether and when each remote read of a broker starts.

    A *reader* is a client's connection. A *read* is one call of a fetch path. It outlives the fetch
    that asked for it, and its *result* stays in memory until fetches have taken all of it. A read
    passes three gates in this order, and nothing else in the broker holds it back:

    1. The *budget* bounds memory (`ReadBudget`). From `admit` to `release`, a read's *ticket*
       counts towards `remote.log.reader.max.pending.tasks` and a number of bytes, of which no reader
       may hold all. A read that does not fit is refused with READER_QUEUE_FULL.
    2. The *fair queue* bounds how many reads run at once (`FairQueue`). A read waits there for a
       *turn*, before its deadline begins. Turns are unlimited, because any fixed number would starve
       the readers of a distant store, except in two cases. While producers or local consumers are
       active, their number follows the event loop's delay (`ReadBackpressure`). While a read
       replica's source refuses reads, it follows those refusals (`SourceLimit`).
    3. The *rate* is `remote.log.manager.fetch.max.bytes.per.second` (KIP-956). A read is refused
       with FETCH_QUOTA until the earlier ones are paid off.

    After a refusal, the consumer gets an empty, throttled response. Read-ahead, which no fetch has
    asked for yet, may use only what the gates can spare (`allows_read_ahead`).

    The event loop's delay is sampled while the context is open.
    """

    def __init__(
        self,
        budget: ReadBudget,
        backpressure: ReadBackpressure | None = None,
        *,
        now_s: Callable[[], float] = time.monotonic,
    ) -> None:
        """Creates an admission without a rate. `now_s` is the clock of the rate."""
        self._budget = budget
        self._backpressure = backpressure
        self._source = SourceLimit()
        self._queue = FairQueue(lambda: self.max_turns)
        self._rate = TokenBucket(None, burst_s=_RATE_WINDOW_S, now_s=now_s)
        # Finished reads that still hold their turns, and the timers that end those turns.
        self._lingering: dict[Ticket, asyncio.TimerHandle] = {}
        self._sampling: SupervisedLoop | None = None
        self._running = AsyncExitStack()
        self._is_admitting = True

    async def __aenter__(self) -> Self:
        if (backpressure := self._backpressure) is not None:
            self._sampling = SupervisedLoop(
                "remote read yield", lambda: self._sample(backpressure), interval_s=IDLE_INTERVAL_S
            )
            await self._running.enter_async_context(self._sampling)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._running.aclose()

    @property
    def max_turns(self) -> float:
        """The number of turns that may be held now; infinite if nothing limits them."""
        for_loop = math.inf if self._backpressure is None else self._backpressure.max_turns
        return min(for_loop, self._source.max_turns)

    @property
    def held_turns(self) -> int:
        """The number of reads that hold a turn."""
        return self._queue.held

    @property
    def queued_reads(self) -> int:
        """The number of reads that wait for a turn."""
        return self._queue.waiting

    def set_rate(self, bytes_per_s: int | None) -> None:
        """Changes the rate, also for the bytes that are not paid off yet. None removes the limit."""
        self._rate.set_rate(bytes_per_s)

    def stop_admitting(self) -> None:
        """Refuses every further read."""
        self._is_admitting = False

    def allows_read_ahead(self, reader: Hashable, size_bytes: int) -> bool:
        """Returns whether a read-ahead of this size may start without harming reads that fetches want.

        The read-ahead must leave half of the budget free. Under a rate limit, all earlier reads
        must be paid off, and the size must not exceed the bytes that the rate allows in one second.
        There is no read-ahead while the source is refusing reads.
        """
        rate = self._rate.rate
        return (
            self._is_admitting
            and not self._source.is_limited
            and self._budget.has_spare_capacity(reader, size_bytes)
            and (rate is None or (size_bytes <= rate and not self._rate.delay_s()))
        )

    def should_evict(self, finished: Ticket, reader: Hashable, size_bytes: int) -> bool:
        """Returns whether the result of `finished` should be dropped to admit a new read of `reader`.

        A reader's own result is dropped whenever its new read does not fit. Another reader's is
        dropped only if the whole budget is full, and `reader` has less than its share. A result
        that a fetch is waiting for is kept.
        """
        if finished.waiting_fetches:
            return False
        if self._source.is_limited and finished.was_wanted_within(_KEPT_UNDER_SOURCE_LIMIT_S):
            return False  # Reading it again would use the source's rate twice.
        if finished.reader is reader:
            return not self._budget.has_room(reader, size_bytes)
        return self._budget.is_full(size_bytes) and not self._budget.has_its_share(reader)

    def admit(self, reader: Hashable, size_bytes: int) -> Ticket:
        """Reserves the budget for a read of at most this size. The caller must `release` the ticket.

        Raises:
            QuotaExceededError: (READER_QUEUE_FULL) The budget, or the reader's share of it, is used up.
        """
        budget = self._budget
        if not (self._is_admitting and budget.has_room(reader, size_bytes)):
            raise QuotaExceededError(
                f"{budget.reads} remote reads of {budget.reserved_bytes} bytes are already in flight",
                reason=ErrorReason.READER_QUEUE_FULL,
                retry_after_ms=_RETRY_AFTER_MS,
            )
        budget.take(reader, size_bytes)
        turn = self._queue.new_turn(reader, size_bytes)
        return Ticket(reader=reader, reserved_bytes=size_bytes, turn=turn, wanted_s=_loop_time_s())

    async def run[T: _Sized](self, ticket: Ticket, read: Callable[[], Awaitable[T]]) -> T:
        """Waits for the ticket's turn, calls `read`, and returns its result.

        If a read replica's source refuses the read, it is queued and tried again. On success, the
        ticket's reservation becomes the size of the result.

        Raises:
            QuotaExceededError: (FETCH_QUOTA) The rate is used up, or the read was dropped from the
                queue. Any other error of `read` is passed on too.
        """
        try:
            result = await self._read_in_turn(ticket, read)
        except BaseException:
            self._end_turn(ticket)
            raise
        self._budget.resize(ticket.reader, result.size_bytes - ticket.reserved_bytes)
        ticket.reserved_bytes, ticket.has_result = result.size_bytes, True
        self._source.note_success()
        if self._backpressure is not None:
            self._backpressure.count_bytes(result.size_bytes)
        self.extend_turn(ticket)
        return result

    @contextmanager
    def awaiting(self, ticket: Ticket) -> Iterator[None]:
        """Records that a fetch waits for a read during the block."""
        if not (ticket.has_result or ticket.turn.is_held):
            # This read still needs a turn, and the same reader's finished reads may be holding
            # turns. The reader cannot fetch their results while it waits here, so those turns are
            # ended. Otherwise the reader would block itself.
            for finished in [other for other in self._lingering if other.reader is ticket.reader]:
                self._end_turn(finished)
        ticket.waiting_fetches += 1
        try:
            yield
        finally:
            ticket.waiting_fetches -= 1
            ticket.wanted_s = _loop_time_s()

    def extend_turn(self, ticket: Ticket) -> None:
        """Lets a finished read keep its turn until the reader has had time to fetch the next part.

        Sending the parts of a result loads the event loop, which is what backpressure limits. If
        there is no backpressure, the turn ends at once.
        """
        if self._backpressure is None:
            self._end_turn(ticket)
        elif ticket.turn.is_held:
            self._cancel_timer(ticket)
            self._lingering[ticket] = asyncio.get_running_loop().call_later(
                self._backpressure.linger_s, self._end_turn, ticket
            )

    def release(self, ticket: Ticket) -> None:
        """Frees what a read holds, once it has failed or its result is gone. It is not idempotent."""
        self._end_turn(ticket)
        self._budget.release(ticket.reader, ticket.reserved_bytes)

    async def _read_in_turn[T: _Sized](self, ticket: Ticket, read: Callable[[], Awaitable[T]]) -> T:
        """Takes a turn and reads. After each refusal by the source, it pauses and queues again."""
        while True:
            await self._take_turn(ticket)
            try:
                return await self._read_at_rate(ticket, read)
            except QuotaExceededError as error:
                if (pause_s := replica_pause_s(error)) is None:
                    raise
            self._source.note_refusal(self._queue.held)
            await asyncio.sleep(pause_s)

    async def _take_turn(self, ticket: Ticket) -> None:
        """Waits for the ticket's turn.

        While the source limits reads, a read that no fetch has wanted recently is dropped instead,
        with `QuotaExceededError`.
        """

        def is_abandoned() -> bool:
            return self._source.is_limited and not ticket.was_wanted_within(_WANTED_FOR_S)

        if not await self._queue.take(ticket.turn, is_abandoned):
            raise QuotaExceededError(
                "no consumer waits for the read", reason=ErrorReason.FETCH_QUOTA
            )
        if self._sampling is not None:
            self._sampling.wake()  # The loop's delay is sampled only while reads hold turns.

    async def _read_at_rate[T: _Sized](self, ticket: Ticket, read: Callable[[], Awaitable[T]]) -> T:
        """Calls `read`, or raises `QuotaExceededError` if the rate is used up.

        The reserved bytes that do not arrive are refunded to the rate, and to the reader's account
        in the fair queue.
        """
        if wait_s := self._rate.delay_s():
            ticket.turn.refund(ticket.reserved_bytes)
            raise QuotaExceededError(
                f"remote reads exceed remote.log.manager.fetch.max.bytes.per.second={self._rate.rate}",
                reason=ErrorReason.FETCH_QUOTA,
                retry_after_ms=min(math.ceil(wait_s * 1000), _MAX_THROTTLE_MS),
            )
        # The rate is charged first, or concurrent reads would all pass.
        self._rate.take(ticket.reserved_bytes)
        unused_bytes = ticket.reserved_bytes
        try:
            result = await read()
            unused_bytes -= result.size_bytes
            return result
        finally:
            self._rate.take(-unused_bytes)
            ticket.turn.refund(unused_bytes)

    def _end_turn(self, ticket: Ticket) -> None:
        self._cancel_timer(ticket)
        self._queue.release(ticket.turn)

    def _cancel_timer(self, ticket: Ticket) -> None:
        if (timer := self._lingering.pop(ticket, None)) is not None:
            timer.cancel()

    async def _sample(self, backpressure: ReadBackpressure) -> None:
        """Adapts the number of turns, window after window, for as long as any are in use."""
        had_reads = self._queue.peak_held > 0
        await backpressure.sample(self._queue)
        if had_reads and self._sampling is not None:
            self._sampling.wake()


def _loop_time_s() -> float:
    return asyncio.get_running_loop().time()
