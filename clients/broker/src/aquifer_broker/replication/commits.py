"""Waiting for the appends of one request to be committed (Kafka's DelayedProduce)."""

import asyncio
from collections.abc import Callable

from kio.schema.errors import ErrorCode

from aquifer_broker.hosting.replica import Replica


class PendingCommits:
    """Appends with acks=all that share a deadline. Each gets exactly one outcome by the time `wait` returns."""

    __slots__ = ("_deadline_s", "_done", "_pending")

    def __init__(self, timeout_s: float) -> None:
        self._deadline_s = asyncio.get_running_loop().time() + timeout_s
        self._pending: dict[Callable[[ErrorCode], None], Replica] = {}
        self._done: asyncio.Future[None] | None = None

    def __len__(self) -> int:
        return len(self._pending)

    def add(
        self,
        partition: Replica,
        last_offset: int,
        leader_epoch: int,
        on_outcome: Callable[[ErrorCode], None],
    ) -> None:
        """Tracks an append that ends at `last_offset` and was made in `leader_epoch`.

        `on_outcome` is called once, with the error code to give to the producer.
        """

        def complete(outcome: ErrorCode) -> None:
            del self._pending[complete]
            on_outcome(outcome)
            # After the last outcome, wake `wait` if it is waiting.
            if not self._pending and self._done is not None and not self._done.done():
                self._done.set_result(None)

        self._pending[complete] = partition
        partition.on_commit(last_offset, leader_epoch, complete)

    async def wait(self) -> None:
        """Waits for all outcomes; at the deadline the missing ones are REQUEST_TIMED_OUT."""
        if not self._pending:
            return
        loop = asyncio.get_running_loop()
        self._done = loop.create_future()
        timer = loop.call_at(self._deadline_s, self._expire)
        try:
            await self._done
        finally:
            timer.cancel()
            self._expire()

    def _expire(self) -> None:
        for complete, partition in tuple(self._pending.items()):
            partition.cancel_on_commit(complete)
            complete(ErrorCode.request_timed_out)
