"""When an upload is repeated under its file's second name, in virtual time."""

import asyncio
from itertools import count

import pytest
from aquifer_broker.diskless.uploads import WalUploads
from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import UnavailableError
from fixtures.broker.producer_models import now_s
from fixtures.virtual_loop import run_virtually

NEVER = 3600


class Store:
    """A request takes `first_s` or `repeat_s` by its name, and fails after that time if it is negative."""

    def __init__(self):
        self.first_s = self.repeat_s = 0.04
        self.requests, self.stored, self.running = [], [], []
        self.tasks = TaskOwner()
        self.uploads = WalUploads(self, self.tasks, lambda file, _: self.stored.append(file))
        self._sequences = count()

    async def put(self, file, _sections):
        self.requests.append(file)
        duration_s = self.first_s if file == file.original else self.repeat_s
        await asyncio.sleep(abs(duration_s))
        if duration_s < 0:
            raise UnavailableError("the store is down")

    async def upload(self):
        self.running = []
        file = WalFileId(1, 1, 1, next(self._sequences))
        return await self.uploads.put(file, [], 10, self.running)


def with_store(scenario):
    async def run():
        store = Store()
        try:
            return await scenario(store)
        finally:
            await store.tasks.close()

    return run_virtually(run())


@pytest.mark.parametrize(
    ("first_s", "repeat_s", "is_repeat", "waited_s", "files"),
    [
        (0.9, 0.04, False, 0.9, 1),
        (NEVER, 0.04, True, 1.04, 1),
        (5, 0.04, True, 1.04, 2),
        (2, 5, False, 2, 2),
        (3, -0.5, False, 3, 1),
        (-2, 4, True, 5, 1),
    ],
)
def test_the_name_that_is_stored_first_is_used(first_s, repeat_s, is_repeat, waited_s, files):
    async def scenario(store):
        store.first_s, store.repeat_s, started_s = first_s, repeat_s, now_s()
        name = await store.upload()
        assert now_s() - started_s == pytest.approx(waited_s, abs=0.01)
        assert store.stored == [name]
        assert (name != name.original) == is_repeat
        await asyncio.gather(*store.running)
        assert len(set(store.stored)) == files

    with_store(scenario)


@pytest.mark.parametrize(
    ("first_s", "repeat_s", "error", "waited_s", "requests"),
    [
        (-0.1, 0.04, UnavailableError, 0.1, 1),
        (-2, -2, UnavailableError, 3, 2),
        (NEVER, NEVER, TimeoutError, 10, 2),
    ],
)
def test_an_upload_fails_only_if_no_name_is_stored(first_s, repeat_s, error, waited_s, requests):
    async def scenario(store):
        store.first_s, store.repeat_s, started_s = first_s, repeat_s, now_s()
        with pytest.raises(error):
            await store.upload()
        assert now_s() - started_s == pytest.approx(waited_s, abs=0.01)
        assert (store.stored, store.running, len(store.requests)) == ([], [], requests)

    with_store(scenario)


def test_a_store_that_hangs_gets_few_more_requests():
    async def scenario(store):
        store.first_s = store.repeat_s = NEVER
        for _ in range(100):
            with pytest.raises(TimeoutError):
                await store.upload()
        return len(store.requests)

    assert 105 <= with_store(scenario) <= 109


def test_a_store_that_is_always_slow_keeps_the_budget_for_a_stall():
    async def scenario(store):
        store.first_s = store.repeat_s = 1.5
        for _ in range(50):
            await store.upload()
        assert len(store.requests) == 51
        store.first_s = NEVER
        name = await store.upload()
        assert name == name.repeat

    with_store(scenario)
