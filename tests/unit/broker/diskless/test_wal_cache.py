"""The cache of WAL bytes, and the downloads that fill it."""

import asyncio
import random
import shutil
from itertools import accumulate

import pytest
from aquifer_broker.diskless.reads import cache as cache_module
from aquifer_broker.diskless.reads.cache import WalCache
from aquifer_broker.diskless.reads.downloads import WalDownloads
from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import CorruptDataError
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.journal.placeholder import Coordinates
from fixtures.broker.logs import client_batch
from fixtures.polling import eventually


class Store:
    """`reads` has the position and size of each."""

    def __init__(self):
        self.files, self.reads = {}, []

    def add(self, count, *, epoch=1, value_bytes=1000):
        file = WalFileId(epoch, 1, 1, len(self.files))
        batches = [client_batch(value=random.randbytes(value_bytes)) for _ in range(count)]
        self.files[file] = bytearray().join(batches)
        positions = accumulate(map(len, batches), initial=0)
        return [
            Coordinates(file, position, len(each), RecordBatch(each).crc)
            for position, each in zip(positions, batches, strict=False)
        ]

    def bytes_of(self, first, last=None):
        last = last or first
        return bytes(self.files[first.file][first.position : last.position + last.size_bytes])

    async def read(self, file, position, size):
        self.reads.append((position, size))
        await asyncio.sleep(0)
        return bytes(self.files[file][position : position + size])


@pytest.fixture
def store():
    return Store()


@pytest.fixture
def cache(tmp_path, monkeypatch):
    monkeypatch.setattr(cache_module, "_MEMORY_BYTES", 100_000)
    return WalCache(tmp_path / "cache", 400_000)


@pytest.fixture
async def downloads(store, cache):
    tasks = TaskOwner()
    yield WalDownloads(store, cache, tasks)
    await tasks.close()


def on_disk(cache):
    return sum(each.stat().st_size for each in cache.directory.glob("*"))


async def results_of(downloads, wanted):
    requested = {each: downloads.request(each, None) for each in wanted}
    await asyncio.wait({each.task for each in requested.values()})
    return [download.results[each] for each, download in requested.items()]


@pytest.mark.parametrize("seed", range(3))
async def test_overlapping_ranges_read_right_within_both_bounds(store, cache, seed):
    rng, files = random.Random(seed), [store.add(20) for _ in range(30)]
    for _ in range(300):
        batches = rng.choice(files)
        first, last = sorted(rng.choices(range(20), k=2))
        cache.put(*batches[first][:2], store.bytes_of(batches[first], batches[last]))
        for number, each in enumerate(batches):
            found = await cache.load(each)
            assert found is not None or not first <= number <= last
            assert found is None or bytes(found) == store.bytes_of(each)
            assert cache.has(*each[:3]) == (found is not None)
        assert cache._memory_bytes <= 100_000
    assert 300_000 < on_disk(cache) == cache.size_bytes <= 400_000


@pytest.mark.parametrize("damage", ["flipped", "truncated", "deleted"])
async def test_damage_on_the_disk_is_a_miss(store, cache, damage):
    batches = store.add(100)
    cache.put(batches[0].file, 0, store.bytes_of(batches[0], batches[-1]))
    [path] = cache.directory.iterdir()
    assert bytes(await cache.load(batches[0])) == store.bytes_of(batches[0])
    if damage == "deleted":
        shutil.rmtree(cache.directory)
    else:
        path.write_bytes(b"" if damage == "truncated" else path.read_bytes()[:500] + bytes(10_000))
    cache.retain(0, 0)
    assert await cache.load(batches[0]) is None
    assert not cache.has(*batches[0][:3])


async def test_files_that_no_log_needs_go_unless_they_can_still_be_committed(store, cache):
    spilled, old, new = store.add(100, epoch=1), store.add(1, epoch=2), store.add(1, epoch=3)
    for each in (spilled, old, new):
        cache.put(each[0].file, 0, store.bytes_of(each[0], each[-1]))
    cache.retain(1, 9)
    assert [cache.has(*each[0][:3]) for each in (spilled, old, new)] == [True, True, True]
    cache.retain(9, 2)
    assert [cache.has(*each[0][:3]) for each in (spilled, old, new)] == [False, False, True]
    assert on_disk(cache) == 0


async def test_nearby_batches_share_a_request_and_distant_ones_do_not(store, downloads):
    batches = store.add(80)
    wanted = [batches[each] for each in (79, 0, 5, 1)]
    assert list(map(bytes, await results_of(downloads, wanted))) == list(
        map(store.bytes_of, wanted)
    )
    size = batches[0].size_bytes
    assert store.reads == [(0, 6 * size), (79 * size, size)]


async def test_a_home_reads_a_file_once_for_all_its_partitions(store, cache, downloads):
    batches = store.add(60)
    for each in reversed(batches[10:50]):
        downloads.expect(*each[:3])
    await results_of(downloads, batches[20:21])
    assert [cache.has(*each[:3]) for each in batches] == [10 <= n < 50 for n in range(60)]
    assert len(store.reads) == 1


async def test_new_commits_are_downloaded_ahead_unless_they_were_uploaded_here(
    store, cache, downloads
):
    own, other = store.add(3), store.add(3)
    cache.put(own[0].file, 0, store.bytes_of(own[0], own[-1]))
    for each in own + other:
        downloads.expect_soon(*each[:3])
    await eventually(lambda: all(cache.has(*each[:3]) for each in other))
    assert len(store.reads) == 1


@pytest.mark.parametrize("at", [8, 16, 100], ids=["length", "magic", "record"])
async def test_a_damaged_batch_fails_alone_and_is_not_cached(store, cache, downloads, at):
    batches = store.add(3)
    store.files[batches[1].file][batches[1].position + at] ^= 1
    first, damaged, last = await results_of(downloads, batches)
    assert [bytes(first), bytes(last)] == [store.bytes_of(batches[each]) for each in (0, 2)]
    assert isinstance(damaged, CorruptDataError)
    assert downloads.failure_of(batches[1]) is damaged
    assert [cache.has(*each[:3]) for each in batches] == [True, False, True]
