"""The queue in which remote reads wait for their turns.

A *turn* is a read's permission to run, and a *reader* is a client's connection. A waiting read is
*abandoned* if no fetch wants it any more.
"""

import asyncio
import itertools
import math
from bisect import insort
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from cachetools import LRUCache

_MAX_READERS: Final = 1000
"""The most readers whose bytes are remembered. A forgotten one counts as new."""
_NEWEST_FIRST_FOR_S: Final = 5.0


@dataclass(slots=True, eq=False)
class _Reader:
    """The bytes that a reader has been given, and its waiting reads, oldest first.

    Until the loop time `newest_first_until_s`, its newest read runs first.
    """

    given_bytes: int = 0
    waiters: list[_Waiter] = field(default_factory=list)
    newest_first_until_s: float = -math.inf

    def pop_next(self) -> Turn | None:
        """Drops the abandoned reads, and then wakes the next read and returns its turn, if there is one.

        The next read is normally the oldest. If the reader has recently abandoned reads, it is the
        newest, because the oldest is likely to be abandoned too. That happens with librdkafka when
        not all partitions fit into a response, since it begins each fetch with the next partition.
        """
        now_s = asyncio.get_running_loop().time()
        for waiter in [waiter for waiter in self.waiters if waiter.is_abandoned()]:
            self.waiters.remove(waiter)
            waiter.decided.set()
            self.newest_first_until_s = now_s + _NEWEST_FIRST_FOR_S
        if not self.waiters:
            return None
        waiter = self.waiters.pop(-1 if now_s < self.newest_first_until_s else 0)
        waiter.decided.set()
        return waiter.turn


@dataclass(slots=True, eq=False, kw_only=True)
class Turn:
    """One read's place in the queue, and its permission to run while `is_held`."""

    reader: _Reader
    arrival: int
    size_bytes: int
    is_held: bool = False

    def refund(self, unused_bytes: int) -> None:
        """Credits the reader with the bytes that it was given with this turn and did not get."""
        self.reader.given_bytes -= unused_bytes


class _Waiter(NamedTuple):
    turn: Turn
    is_abandoned: Callable[[], bool]
    decided: asyncio.Event


class FairQueue:
    """Gives out a limited number of turns, so that all waiting readers get the same bytes.

    The next turn goes to the waiting reader that has been given the fewest bytes, however many
    partitions it reads and however large its reads are (start-time fair queuing). `_front_bytes` is
    the byte count at which the latest turn was given. A reader that begins to wait has its own
    count raised to `_front_bytes`. Otherwise a reader that was idle would have the lowest count for
    a long time, and get every turn.

    Attributes:
        held: The number of turns that are held.
        peak_held: The most turns that were held at once since `reset_peak`.
    """

    def __init__(self, max_turns: Callable[[], float]) -> None:
        """`max_turns` returns the current limit, at least 1. Lowering it takes no turn away."""
        self._max_turns = max_turns
        self._readers: LRUCache[Hashable, _Reader] = LRUCache(_MAX_READERS)
        self._waiting_readers: list[_Reader] = []
        self._arrivals = itertools.count()
        self._front_bytes = 0
        self.held = 0
        self.peak_held = 0

    @property
    def waiting(self) -> int:
        """The number of reads that wait for a turn."""
        return sum(len(reader.waiters) for reader in self._waiting_readers)

    def reset_peak(self) -> None:
        """Starts a new period for `peak_held`."""
        self.peak_held = self.held

    def new_turn(self, reader: Hashable, size_bytes: int) -> Turn:
        """Returns the turn of a new read of at most this size. It is not held yet."""
        state = self._readers.setdefault(reader, _Reader())
        return Turn(reader=state, arrival=next(self._arrivals), size_bytes=size_bytes)

    async def take(self, turn: Turn, is_abandoned: Callable[[], bool] = lambda: False) -> bool:
        """Waits until `turn` is held, and returns True; or returns False if the read was abandoned.

        If the turn is held already, it is given back and queued again, in its original place among
        the reader's reads. A cancelled call holds nothing.
        """
        self._give_back(turn)
        reader, waiter = turn.reader, _Waiter(turn, is_abandoned, asyncio.Event())
        if not reader.waiters:
            reader.given_bytes = max(reader.given_bytes, self._front_bytes)
            self._waiting_readers.append(reader)
        insort(reader.waiters, waiter, key=lambda waiter: waiter.turn.arrival)
        self.give_turns()
        try:
            await waiter.decided.wait()
        except asyncio.CancelledError:
            if not waiter.decided.is_set():
                reader.waiters.remove(waiter)
                self._unlist_if_idle(reader)
            self.release(turn)
            raise
        return turn.is_held

    def release(self, turn: Turn) -> None:
        """Passes a turn on, if it is held."""
        self._give_back(turn)
        self.give_turns()

    def give_turns(self) -> None:
        """Wakes as many waiting reads as the limit allows. Call it after raising the limit."""
        while self._waiting_readers and self.held + 1 <= self._max_turns():
            reader = min(self._waiting_readers, key=lambda reader: reader.given_bytes)
            turn = reader.pop_next()
            self._unlist_if_idle(reader)
            if turn is not None:
                self._front_bytes = max(self._front_bytes, reader.given_bytes)
                reader.given_bytes += turn.size_bytes
                turn.is_held = True
                self.held += 1
                self.peak_held = max(self.peak_held, self.held)

    def _give_back(self, turn: Turn) -> None:
        if turn.is_held:
            turn.is_held = False
            self.held -= 1

    def _unlist_if_idle(self, reader: _Reader) -> None:
        if not reader.waiters:
            self._waiting_readers.remove(reader)
