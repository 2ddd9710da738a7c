"""Callers that wait for a slot share a request."""

import asyncio

import pytest
from aquifer_core.concurrency.batcher import Batcher


class Doubler:
    """Its only slot is taken until `release` is called."""

    def __init__(self):
        self.sent, self.lock = [], asyncio.Lock()
        self.batcher = Batcher(self.send, lambda: self.lock, max_items=3)

    async def send(self, items):
        self.sent.append(items)
        if None in items:
            raise ValueError("refused")
        return {item: 2 * item for item in items}

    async def waiting(self, *items):
        await self.lock.acquire()
        calls = [asyncio.create_task(self.batcher.submit(item)) for item in items]
        await asyncio.sleep(0)
        return calls


async def test_a_lone_item_is_sent_at_once_and_waiting_ones_in_bounded_batches():
    doubler = Doubler()
    assert await doubler.batcher.submit(7) == 14
    calls = await doubler.waiting(1, 2, 2, 3, 4)
    doubler.lock.release()
    assert await asyncio.gather(*calls) == [2, 4, 4, 6, 8]
    assert doubler.sent == [[7], [1, 2], [3, 4]]


@pytest.mark.parametrize("cancelled", range(3))
async def test_a_cancelled_caller_takes_only_its_own_item_with_it(cancelled):
    doubler = Doubler()
    calls = await doubler.waiting(0, 1, 2)
    calls[cancelled].cancel()
    await asyncio.wait([calls.pop(cancelled)])
    await asyncio.sleep(0)
    doubler.lock.release()
    others = [item for item in range(3) if item != cancelled]
    assert await asyncio.gather(*calls) == [2 * item for item in others]
    assert doubler.sent == [others]


async def test_a_failure_reaches_every_caller_of_its_batch_and_no_other():
    doubler = Doubler()
    calls = await doubler.waiting(1, None, 2, 3)
    doubler.lock.release()
    *failures, last = await asyncio.gather(*calls, return_exceptions=True)
    assert ([type(failure) for failure in failures], last) == ([ValueError] * 3, 6)


async def test_a_batch_that_gathers_takes_later_items_although_a_slot_is_free():
    doubler = Doubler()
    batcher = Batcher(doubler.send, lambda: doubler.lock, max_items=3, gather_s=lambda: 0.001)
    assert await asyncio.gather(*map(batcher.submit, range(4))) == [0, 2, 4, 6]
    assert sorted(doubler.sent) == [[0, 1, 2], [3]]
