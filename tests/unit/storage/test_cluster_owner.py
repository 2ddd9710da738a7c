"""Two databases of one cluster, each with a storage process, on one store."""

import asyncio
from dataclasses import replace

import pytest
from aquifer_core.cluster_metadata.recovery import RESTORE_VERSION_GAP
from aquifer_core.cluster_metadata.store_binding import OwnerState
from aquifer_core.errors import PreconditionError, UnavailableError
from aquifer_storage.adapters.filesystem import FilesystemObjectStore
from aquifer_storage.domain.ownership.cluster_owner import ClusterOwner
from aquifer_storage.domain.ownership.records import OwnerRecords
from aquifer_storage.domain.ownership.takeover import Takeover
from fixtures.polling import eventually

RESTORED = 2 * RESTORE_VERSION_GAP + 7


class Site:
    """A database, a clock of its own, and a storage process."""

    def __init__(self, records, *, running, version=7):
        self.state = OwnerState(cluster_id="c", version=version, running=running)
        self.now_s = 0.0
        self.process = ClusterOwner(records, self, self, interval_s=5, clusters=None)
        self.takeover = Takeover(records, self, owner=self.process)

    def monotonic_s(self):
        return self.now_s

    async def owner(self, topic_id=None):
        if self.state is None:
            raise UnavailableError("the database is down")
        return self.state


@pytest.fixture
async def records(tmp_path):
    store = FilesystemObjectStore(tmp_path)
    yield OwnerRecords(store, "")
    await store.close()


@pytest.fixture
async def live(records):
    site = Site(records, running=True)
    await site.process.refresh()
    return site


async def challenge(records, site):
    async def is_written():
        return (await records.read("c")).record.challenged

    waiting = asyncio.create_task(site.takeover.await_stopped("c"))
    await eventually(is_written)
    return waiting


async def test_an_idle_cluster_does_not_write(live, tmp_path):
    record = tmp_path / "_aquifer/owners/c.json"
    inode = record.stat().st_ino
    live.state = replace(live.state, version=8)
    await live.process.refresh()
    assert record.stat().st_ino == inode


async def test_a_copy_of_the_database_cannot_declare_the_cluster_stopped(records, live):
    copy = Site(records, running=True)
    await copy.process.refresh()
    copy.state = replace(copy.state, running=False)
    waiting = await challenge(records, copy)
    await live.process.refresh()
    with pytest.raises(PreconditionError, match="is running"):
        await waiting
    await live.process.require()


async def test_a_restart_of_storage_is_no_stop_but_its_successor_records_one(records, live):
    await live.process.close()
    assert (await records.read("c")).record.holder
    successor = Site(records, running=True)
    await successor.process.refresh()
    successor.state = None
    await successor.process.close()
    assert await Site(records, running=False).takeover.await_stopped("c") == 7


async def test_a_frozen_cluster_is_taken_over_and_deletes_nothing_when_it_wakes(records, live):
    new = Site(records, running=False)
    waiting = await challenge(records, new)

    def has_given_up():
        new.now_s += 15
        return waiting.done()

    await eventually(has_given_up)
    assert await waiting == 7
    new.state = replace(new.state, version=RESTORED)
    await new.takeover.claim("c", RESTORED)
    await new.process.require()

    live.now_s, live.state = 15, None
    with pytest.raises(PreconditionError, match="recovered into another database"):
        await live.process.require()
    with pytest.raises(PreconditionError, match="during this rebuild"):
        await Site(records, running=False).takeover.claim("c", RESTORED)


async def test_a_cluster_that_starts_during_a_rebuild_keeps_its_record(records, live):
    new = Site(records, running=True, version=RESTORED)
    with pytest.raises(PreconditionError, match="during this rebuild"):
        await new.takeover.claim("c", RESTORED)
    with pytest.raises(PreconditionError, match="without taking over"):
        await new.process.require()
    await live.process.refresh()
    await live.process.require()


async def test_a_corrupt_record_stops_writes(live, tmp_path):
    (tmp_path / "_aquifer/owners/c.json").write_text("{")
    await live.process.refresh()
    with pytest.raises(PreconditionError, match="delete that object"):
        await live.process.require()


@pytest.mark.parametrize(
    ("storage_claims", "has_stopped"), [(True, True), (True, False), (False, True)]
)
async def test_a_restore_without_a_claim_gets_only_a_stopped_cluster(
    records, live, storage_claims, has_stopped
):
    if has_stopped:
        live.state = replace(live.state, running=False)
        await live.process.refresh()
    restored = Site(records, running=False, version=RESTORED)
    restored.state = replace(restored.state, storage_claims=storage_claims)
    await restored.process.refresh()
    await live.process.refresh()
    is_taken_over = storage_claims and has_stopped
    assert (restored.process.fenced is None) == (live.process.fenced is not None) == is_taken_over
