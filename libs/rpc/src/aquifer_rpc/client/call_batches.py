"""Combines concurrent writes into batches, sends each batch as one call, and runs few calls at a time."""

import asyncio
import contextvars
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NamedTuple

from aquifer_core.bounds.services import BATCHED_WRITES
from aquifer_core.runtime.recent_waits import RecentWaits
from google.protobuf.message import Message

from aquifer_rpc.client.call_limit import waited_too_long

MAX_WAIT_S: Final = 5.0
_MAX_CALLS: Final = 4
_MIN_WRITES: Final = 32
_MAX_BYTES: Final = 256 << 10
_OVERLAP_S: Final = 0.02
"""The least time between the starts of overlapping calls. A shorter one would mostly make batches smaller."""
_MIN_TIMER_S: Final = 0.001


class _Waiting[W, R](NamedTuple):
    write: W
    arrived_s: float
    context: contextvars.Context
    result: asyncio.Future[R]


class CallBatches[W: Message, R]:
    """Sends a write at once if no call is running, and otherwise batches it with the other waiting writes.

    No write is ever sent twice.

    Unlike in a `RequestBatcher`, each call has a task of its own, so that a caller who gives up
    does not interrupt the other callers' writes.

    Attributes:
        waits: The recent times from a write's arrival to its result.
    """

    def __init__(
        self, send: Callable[[Sequence[W]], Awaitable[Sequence[R]]], *, slow_s: float = 1.5
    ) -> None:
        """Creates an empty queue.

        Args:
            send: Sends one batch within a deadline, and returns the results in order. If it raises
                an error, every write of the batch fails with that error.
            slow_s: After a call that takes longer than this, batches shrink. An overloaded server
                would otherwise finish no call in time.
        """
        self._slow_s = slow_s
        # The current limit on the writes in one batch, which `_call` adjusts after each call.
        self._max_writes = BATCHED_WRITES.most // 4
        self.waits: Final = RecentWaits()
        self._send = send
        self._waiting: deque[_Waiting[W, R]] = deque()
        self._calls: set[asyncio.Task[None]] = set()
        self._last_started_s = 0.0
        # The timer that starts the next call, while that call is delayed behind a running one.
        self._timer: asyncio.TimerHandle | None = None

    def submit(self, write: W) -> asyncio.Future[R]:
        """Queues a write, and returns the future of its result.

        The write is never sent if the future is cancelled first, or if the write waits in the queue
        for longer than `MAX_WAIT_S`.
        """
        result: asyncio.Future[R] = asyncio.get_running_loop().create_future()
        self._waiting.append(_Waiting(write, time.monotonic(), contextvars.copy_context(), result))
        if not self._timer:
            self._start_if_due()
        return result

    def _start_if_due(self) -> None:
        """Starts a call if writes are waiting and fewer than `_MAX_CALLS` calls are running.

        While another call runs, a timer delays the new call until `_OVERLAP_S` after the last
        start.
        """
        if self._timer:
            self._timer.cancel()
            self._timer = None
        if not self._waiting or len(self._calls) >= _MAX_CALLS:
            return
        loop, now_s = asyncio.get_running_loop(), time.monotonic()
        left_s = self._last_started_s + _OVERLAP_S - now_s
        if self._calls and left_s > 0:
            self._timer = loop.call_later(max(left_s, _MIN_TIMER_S), self._start_if_due)
            return
        self._last_started_s = now_s
        # The call belongs to the trace of its first write.
        call = loop.create_task(self._call(), context=self._waiting[0].context)
        self._calls.add(call)
        call.add_done_callback(self._on_call_ended)

    def _on_call_ended(self, call: asyncio.Task[None]) -> None:
        self._calls.discard(call)
        self._start_if_due()

    async def _call(self) -> None:
        """Sends the next batch, and passes each write's result or error to its future.

        Afterwards, the limit on a batch's size shrinks if the call was slow, and grows if a full
        batch was sent in time.
        """
        batch = self._take()
        self._start_if_due()  # The writes that did not fit into this batch need another call.
        if not batch:
            return
        sent_s = time.monotonic()
        try:
            results = await self._send([queued.write for queued in batch])
            for queued, result in zip(batch, results, strict=True):
                if not queued.result.done():
                    queued.result.set_result(result)
        except Exception as error:
            for queued in batch:
                if not queued.result.done():
                    queued.result.set_exception(error)
        finally:
            for queued in batch:
                queued.result.cancel()  # It has no effect unless this task was cancelled.
        now_s = time.monotonic()
        self.waits.note(now_s - batch[0].arrived_s)
        if now_s - sent_s > self._slow_s:
            self._max_writes = max(_MIN_WRITES, min(self._max_writes, len(batch) // 2))
        elif len(batch) >= self._max_writes:
            self._max_writes = min(BATCHED_WRITES.most, self._max_writes * 5 // 4)

    def _take(self) -> list[_Waiting[W, R]]:
        """Removes the next batch from the queue and returns it.

        Writes that were cancelled are dropped, and writes that have waited over `MAX_WAIT_S` fail.
        """
        batch: list[_Waiting[W, R]] = []
        size_bytes, earliest_arrival_s = 0, time.monotonic() - MAX_WAIT_S
        while self._waiting and len(batch) < self._max_writes and size_bytes < _MAX_BYTES:
            queued = self._waiting.popleft()
            if queued.result.done():  # The caller has cancelled it.
                continue
            if queued.arrived_s < earliest_arrival_s:
                queued.result.set_exception(waited_too_long(MAX_WAIT_S))
            else:
                batch.append(queued)
                size_bytes += queued.write.ByteSize()
        return batch
