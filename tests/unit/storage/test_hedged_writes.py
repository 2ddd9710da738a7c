"""A late write is sent again, within a budget that jitter cannot use up."""

import asyncio
from types import SimpleNamespace

import pytest
from aquifer_storage.adapters.hedged_writes import HedgedWrites
from aquifer_storage.domain.ports import Written
from fixtures.polling import eventually


class Store:
    """The first request for a key in `late` takes that many seconds."""

    def __init__(self):
        self.late = {}
        self.requests = 0

    async def create(self, key, data):
        self.requests += 1
        await asyncio.sleep(self.late.pop(key, 0))
        return Written.YES


async def measured(ratio):
    writes = HedgedWrites(store := Store(), ratio)
    for _ in range(110):
        await writes.create("quick", b"1")
    store.requests = 0
    return store, writes


async def test_a_stalled_write_is_sent_again_even_after_many_late_ones():
    store, writes = await measured(0.04)
    for _ in range(12):
        store.late["jitter"] = 0.07
        await writes.create("jitter", b"1")
    store.late["stalled"] = 3600
    assert await writes.create("stalled", b"1")
    await writes.close()


@pytest.mark.parametrize(("ratio", "most"), [(0.04, 114), (0, 100)])
async def test_a_store_that_slows_down_as_a_whole_gets_few_more_requests(ratio, most):
    store, writes = await measured(ratio)
    store.late = dict.fromkeys(map(str, range(100)), 0.2)
    await asyncio.gather(*(writes.create(key, b"1") for key in list(store.late)))
    await writes.close()
    assert store.requests <= most


async def test_a_large_write_is_not_compared_with_small_ones():
    store, writes = await measured(0.04)
    store.late["large"] = 0.1
    await writes.create("large", bytes(8 << 20))
    await writes.close()
    assert store.requests == 1


@pytest.mark.parametrize(("is_overtaken", "hedges"), [(False, 1), (True, 4)])
async def test_large_writes_that_share_a_slow_link_are_not_all_sent_again(is_overtaken, hedges):
    """While none ends, the oldest finds out whether they have stalled."""
    data, keys, released = bytes(1 << 20), [], asyncio.Event()

    async def create(key, _data):
        keys.append(key)
        if key != "quick":
            await released.wait()
        return Written.YES

    writes = HedgedWrites(SimpleNamespace(create=create), 1)
    for _ in range(10):
        await writes.create("quick", data)
    slow = asyncio.gather(*(writes.create(key, data) for key in "abcd"))
    await eventually(lambda: keys.count("a") == 2)
    await asyncio.sleep(0.1)
    if is_overtaken:
        await writes.create("quick", data)
        await eventually(lambda: all(keys.count(key) == 2 for key in "abcd"))
    released.set()
    await slow
    await writes.close()
    assert len(keys) - keys.count("quick") == 4 + hedges
