"""Backoff, token bucket and weighted semaphore."""

import asyncio
from functools import partial

import pytest
from aquifer_core.runtime.backoff import Backoff
from aquifer_core.runtime.limits import LOW_PRIORITY, TokenBucket, WeightedSemaphore


def test_backoff_doubles_up_to_its_maximum():
    backoff = Backoff.between(1, 5, jitter=0)
    assert [backoff.delay_s(n) for n in (1, 2, 3, 4, 10**6)] == [1, 2, 4, 5, 5]
    assert all(2.5 <= Backoff.between(1, 5).delay_s(9) <= 5 for _ in range(100))


def test_token_bucket_repays_debt_and_caps_savings():
    now_s = 0
    bucket = TokenBucket(100, now_s=lambda: now_s)
    bucket.take(299)
    assert bucket.delay_s() == 2
    now_s = 1000
    assert bucket.delay_s() == 0
    bucket.take(199)
    bucket.set_rate(50)
    assert bucket.delay_s() == 2


def test_semaphore_serves_keys_round_robin_and_low_priority_last():
    semaphore, served = WeightedSemaphore(1), []
    assert semaphore.try_acquire(5)
    for number, key in enumerate([LOW_PRIORITY, "a", "a", "b"]):
        assert not semaphore.request(1, partial(served.append, number), key)
    semaphore.resize(9)
    assert served == [1, 3, 2, 0]


@pytest.mark.parametrize("granted_first", [False, True])
async def test_cancelled_waiter_holds_nothing_and_unblocks_the_queue(granted_first):
    semaphore = WeightedSemaphore(10)
    await semaphore.acquire(5)
    async with asyncio.TaskGroup() as tasks:
        large = tasks.create_task(semaphore.acquire(10))
        tasks.create_task(semaphore.acquire(1))
        await asyncio.sleep(0)
        assert semaphore.waiting == 2
        if granted_first:
            semaphore.release(5)
        large.cancel()
    assert (semaphore.used, semaphore.waiting) == (1 if granted_first else 6, 0)
