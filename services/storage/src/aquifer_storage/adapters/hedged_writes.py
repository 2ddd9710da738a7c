"""Hedges the writes that a producer waits for: a late write is sent again, on any store.

The first response wins, and the other request *loses*. Each hedge costs a token, of which each
write earns a fraction.
"""

from collections import defaultdict
from functools import partial
from typing import Final

from aquifer_core.concurrency.transfers import Transfer, Transfers

from aquifer_storage.adapters.interruption import MAY_ARRIVE_LATE
from aquifer_storage.adapters.s3.hedging import MIN_DELAY_S, Hedger, ResponseTimer
from aquifer_storage.domain.ports import ObjectStore, Written
from aquifer_storage.domain.store_speed import Samples

_SMALLEST_CLASS_BYTES: Final = 512 << 10
_ENOUGH_SAMPLES: Final = 5
_UNMEASURED_DELAY_S: Final = 1.0
_RESERVE_TOKENS: Final = 4.0


class _WriteHedger(Hedger):
    """Hedges after twice the median latency.

    Each token that is missing from the reserve doubles that time. Ordinary jitter therefore cannot
    use up the budget that a stalled write needs.
    """

    _EVENT = "hedged PUT"

    def __init__(self, ratio: float) -> None:
        super().__init__(Samples(), ratio, tokens=_RESERVE_TOKENS if ratio else 0.0)

    def _delay_s(self) -> float:
        if len(self._latency_s) < _ENOUGH_SAMPLES:
            return _UNMEASURED_DELAY_S
        scarcity: float = 2 ** max(0.0, _RESERVE_TOKENS - self._tokens)
        return max(MIN_DELAY_S, 2 * self._latency_s.quantile(0.5)) * scarcity


class HedgedWrites:
    """Implements `domain.ports.PromptWriter`.

    Each size class of writes has its own hedger, so a write is late only in comparison with others
    of about its size. It is not sent again if it is late only because it shares a slow link with
    other writes.

    A write that is cancelled, or has lost, stops sending at once. If the store has all of it by
    then, the object may still appear.
    """

    def __init__(self, objects: ObjectStore, ratio: float) -> None:
        """`ratio` is the fraction of writes that may be sent again; 0 disables that."""
        self._objects = objects
        self._hedgers: defaultdict[int, Hedger] = defaultdict(partial(_WriteHedger, ratio))
        self._transfers = Transfers()

    async def create(self, key: str, data: bytes) -> Written:
        """Writes an object unless it exists, and sends the write a second time if it seems stalled."""
        attempts: list[Transfer] = []  # The original write comes first, and then its hedge.

        async def write(timer: ResponseTimer) -> Written:
            # With `MAY_ARRIVE_LATE`, a cancelled request stops without awaiting its response.
            with timer, MAY_ARRIVE_LATE.set(True):
                async with self._transfers.run(len(data), None) as transfer:
                    attempts.append(transfer)
                    return await self._objects.create(key, data)

        # Class 0 has the writes below 512 KiB, class 1 those below 1 MiB, class 2 those below 2 MiB.
        hedger = self._hedgers[(len(data) // _SMALLEST_CLASS_BYTES).bit_length()]
        return await hedger.run(
            write, may_hedge=lambda: self._transfers.may_have_stalled(attempts[0])
        )

    async def close(self) -> None:
        """Waits for the requests that lost. The store stays open."""
        for hedger in list(self._hedgers.values()):
            await hedger.close()
