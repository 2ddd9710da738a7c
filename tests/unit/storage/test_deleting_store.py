"""Deletions wait for each other to share the store's bulk requests, but only while there are many."""

import asyncio

from aquifer_storage.domain.limits.work_limits import WorkLimits
from aquifer_storage.domain.maintenance.bulk_deleter import BulkDeleter
from aquifer_storage.domain.maintenance.deleting_store import DeletingStore


class Store:
    """Records the keys of each request, and is its own clock."""

    bulk_keys = 100

    def __init__(self):
        self.requests, self.now_s = [], 0

    def monotonic_s(self):
        return self.now_s

    async def delete(self, keys):
        await self.delete_in_bulk(keys)

    async def delete_in_bulk(self, keys):
        self.requests.append(list(keys))
        await asyncio.sleep(0)
        return keys


async def test_many_deletions_share_requests_although_connections_are_free():
    store, limits = Store(), WorkLimits()
    deleter = BulkDeleter(store, limits, max_requests=100)
    deleting = DeletingStore(store, limits, deleter, store, max_requests=100)

    async def delete(count):
        store.requests.clear()
        objects = [[f"{number}.manifest", f"{number}.log"] for number in range(count)]
        await asyncio.gather(*map(deleting.delete, objects))
        places = {key: place for place, keys in enumerate(store.requests) for key in keys}
        assert all(places[manifest] < places[log] for manifest, log in objects)
        return len(store.requests)

    assert await delete(1) == 2
    assert await delete(10) <= 20
    assert not deleting.gather_s()
    assert await delete(96) <= 20
    assert deleting.gather_s()
    store.now_s += 2
    assert not deleting.gather_s()
