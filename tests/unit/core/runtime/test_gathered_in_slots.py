"""Callers that wait for a slot share a request."""

import asyncio

import pytest
from aquifer_core.runtime.gathered import RequestBatcher
from fixtures.polling import eventually


class Doubler:
    """Its only slot is a lock, which `waiting` takes."""

    def __init__(self):
        self.sent, self.lock = [], asyncio.Lock()
        self.batcher = RequestBatcher(self.send, most_together=3, slot=lambda: self.lock)

    async def send(self, items):
        self.sent.append(items)
        if None in items:
            raise ValueError("refused")
        return [2 * item for item in items]

    async def waiting(self, *items):
        await self.lock.acquire()
        calls = [asyncio.create_task(self.batcher.answer(item)) for item in items]
        await asyncio.sleep(0)
        return calls


async def test_a_lone_item_is_sent_at_once_and_waiting_ones_in_bounded_batches():
    doubler = Doubler()
    assert await doubler.batcher.answer(7) == 14
    calls = await doubler.waiting(1, 2, 2, 3, 4)
    doubler.lock.release()
    assert await asyncio.gather(*calls) == [2, 4, 4, 6, 8]
    assert doubler.sent == [[7], [1, 2, 2], [3, 4]]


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
    batcher = RequestBatcher(
        doubler.send, most_together=3, slot=lambda: doubler.lock, gather_s=lambda: 0.001
    )
    assert await asyncio.gather(*map(batcher.answer, range(4))) == [0, 2, 4, 6]
    assert doubler.sent == [[0, 1, 2], [3]]


async def test_calls_use_every_slot_and_a_batch_outlives_a_leader_that_is_cancelled_in_its_call():
    sent, slots, released = [], asyncio.Semaphore(2), asyncio.Event()

    async def send(items):
        sent.append(items)
        await released.wait()
        return items

    batcher = RequestBatcher(send, most_together=2, slot=lambda: slots)
    leader, *others = [asyncio.create_task(batcher.answer(item)) for item in range(4)]
    await eventually(lambda: sent == [[0, 1], [2, 3]])
    leader.cancel()
    await eventually(lambda: sent[2:] == [[1]])
    released.set()
    assert await asyncio.gather(*others) == [1, 2, 3]
