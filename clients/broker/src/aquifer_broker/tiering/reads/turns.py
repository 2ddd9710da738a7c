"""Shares the rate that a source allows its read replicas among a broker's consumers."""

import asyncio
import itertools
import math
from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Protocol

from aquifer_core.errors import ErrorReason, QuotaExceededError
from aquifer_rpc.server.replica_limits import replica_pause_s

_LIMITED_FOR_S: Final = 30.0
_MOVING_FOR_S: Final = 5.0
# With one, a read that hangs would stop all others.
_MIN_RUNNING: Final = 2


class _Sized(Protocol):
    @property
    def size_bytes(self) -> int: ...


class _Queued(NamedTuple):
    """A read that waits for its turn. `turn` becomes False if it is dropped instead."""

    arrival: int
    max_bytes: int
    is_wanted: Callable[[], bool]
    turn: asyncio.Future[bool]


@dataclass(slots=True)
class _Reader:
    """A reader's queued reads, and the bytes that it has been given."""

    given_bytes: int
    queue: list[_Queued] = field(default_factory=list)
    reads: int = 0
    moving_until_s: float = -math.inf

    def drop_unwanted(self, now_s: float) -> None:
        """Drops the reads that no consumer asks for any more."""
        for read in self.queue:
            if not (read.turn.done() or read.is_wanted()):
                read.turn.set_result(False)
                self.moving_until_s = now_s + _MOVING_FOR_S

    def pop(self, now_s: float) -> _Queued | None:
        """Takes the oldest read, or the newest if the reader is moving on to other partitions.

        librdkafka begins each fetch with the next partition. If not all fit into a response, it
        soon stops asking for the oldest.
        """
        self.queue = sorted(read for read in self.queue if not read.turn.done())
        return self.queue.pop(-1 if now_s < self.moving_until_s else 0) if self.queue else None


class ReadTurns:
    """Queues reads while the source's limit refuses some.

    Without refusals, every read starts at once.

    The next turn goes to the reader that has been given the fewest bytes (start-time fair queuing).
    The number of running reads falls with each refusal and grows slowly with successes, so the
    source always has one waiting.
    """

    def __init__(self) -> None:
        self._readers: dict[Hashable, _Reader] = {}
        self._arrivals = itertools.count()
        self._front_bytes = 0
        self._running = 0
        self._max_running = math.inf
        self._limited_until_s = -math.inf

    @property
    def is_limited(self) -> bool:
        """Whether the source has refused a read in the last 30 s."""
        return asyncio.get_running_loop().time() < self._limited_until_s

    async def run[T: _Sized](
        self,
        key: Hashable,
        max_bytes: int,
        read: Callable[[], Awaitable[T]],
        is_wanted: Callable[[], bool],
    ) -> T:
        """Runs a read of the reader `key` in its turn, and again after each refusal.

        Raises:
            QuotaExceededError: It is no longer wanted; also what the read raises.
        """
        reader = self._readers.setdefault(key, _Reader(self._front_bytes))
        if not reader.reads:
            # An idle reader saves nothing up.
            reader.given_bytes = max(reader.given_bytes, self._front_bytes)
        reader.reads += 1
        arrival = next(self._arrivals)
        try:
            while True:
                turn = asyncio.get_running_loop().create_future()
                await self._turn(reader, _Queued(arrival, max_bytes, is_wanted, turn))
                used_bytes = 0
                try:
                    result = await read()
                except QuotaExceededError as error:
                    if (pause_s := replica_pause_s(error)) is None:
                        raise
                    self._refused()
                    await asyncio.sleep(pause_s)
                else:
                    used_bytes = result.size_bytes
                    self._max_running += 1 / self._max_running
                    return result
                finally:
                    self._end_turn(reader, max_bytes - used_bytes)
        finally:
            reader.reads -= 1
            self._give_turns()

    async def _turn(self, reader: _Reader, read: _Queued) -> None:
        reader.queue.append(read)
        self._give_turns()
        try:
            is_given = await read.turn
        except asyncio.CancelledError:
            if not read.turn.cancelled() and read.turn.result():
                self._end_turn(reader, read.max_bytes)
            raise
        if not is_given:
            raise QuotaExceededError(
                "no consumer waits for the read", reason=ErrorReason.FETCH_QUOTA
            )

    def _end_turn(self, reader: _Reader, unused_bytes: int) -> None:
        self._running -= 1
        reader.given_bytes -= unused_bytes

    def _refused(self) -> None:
        self._max_running = max(_MIN_RUNNING, min(self._max_running, self._running) - 1)
        self._limited_until_s = asyncio.get_running_loop().time() + _LIMITED_FOR_S

    def _give_turns(self) -> None:
        is_limited, now_s = self.is_limited, asyncio.get_running_loop().time()
        if not is_limited:
            self._max_running = math.inf
        while self._running + 1 <= self._max_running:
            waiting = (reader for reader in self._readers.values() if reader.queue)
            if (first := min(waiting, key=lambda reader: reader.given_bytes, default=None)) is None:
                break
            if is_limited:
                first.drop_unwanted(now_s)
            if (read := first.pop(now_s)) is not None:
                self._front_bytes = max(self._front_bytes, first.given_bytes)
                first.given_bytes += read.max_bytes
                self._running += 1
                read.turn.set_result(True)
        for key, reader in tuple(self._readers.items()):
            if not is_limited:
                # What was read without a limit took nothing from others.
                reader.given_bytes = self._front_bytes
            if not reader.reads and reader.given_bytes <= self._front_bytes:
                del self._readers[key]
