"""Round trips and parallel requests, which decide the speed with a distant store."""

import asyncio
from contextlib import AsyncExitStack, aclosing
from dataclasses import replace

import builders
import pytest
from aquifer_core.errors import CorruptSegmentError, RemoteStorageUnavailableError
from aquifer_core.segment import IndexType
from aquifer_storage.domain.options import MIB, StorageOptions
from aquifer_storage.domain.remote_storage import RemoteStorage
from aquifer_storage.domain.store_speed import StoreSpeed
from contract.remote_storage_manager import copied, joined
from fixtures.faulty_s3 import Fault
from fixtures.polling import eventually

OPTIONS = StorageOptions(
    chunk_size_bytes=4_000,
    read_size_bytes=40_000,
    read_ahead_bytes=320_000,
    manifest_bundle_max_bytes=0,
)


@pytest.fixture
async def open_storage(objects):
    async with AsyncExitStack() as stack:

        def opened(*, connections=32, bytes_per_s=85e6, **options):
            speed = StoreSpeed(connections)
            speed.latency_s.add(0.04)
            speed.uploaded(MIB, MIB / bytes_per_s)
            storage = RemoteStorage(
                objects, options=replace(OPTIONS, **options), writer_version="1", speed=speed
            )
            stack.push_async_callback(storage.close)
            return storage

        yield opened


class Gate:
    """Holds the requests of one operation, or the first `count` of them, until opened."""

    def __init__(self, objects, operation, count=1000):
        self.held, self.opened = [], asyncio.Event()

        async def hold(found, key):
            if found == operation and len(self.held) < count:
                self.held.append(key)
                await self.opened.wait()

        objects.before = hold


async def consecutive(storage, count):
    partition, offset, found = builders.topic_id_partition(), 0, []
    for _ in range(count):
        segment = builders.segment(partition=partition, start_offset=offset, size_bytes=100_000)
        found.append((await copied(storage, segment), segment.log))
        offset = segment.metadata.end_offset + 1
    return found


async def test_kafkas_first_seek_takes_two_round_trips(open_storage, objects):
    storage, segment = open_storage(), builders.segment(size_bytes=200_000)
    metadata = await copied(storage, segment)
    gate = Gate(objects, "get")
    index = asyncio.create_task(storage.fetch_index(metadata, IndexType.OFFSET))
    await eventually(lambda: len(gate.held) == 2)
    gate.opened.set()
    assert await index == segment.data.offset_index
    assert await storage.fetch_index(metadata, IndexType.TIMESTAMP) == segment.data.time_index

    gate = Gate(objects, "read")
    async with aclosing(storage.fetch_log_segment(metadata, 50_000)) as pieces:
        first = asyncio.create_task(anext(pieces))
        await eventually(lambda: len(gate.held) >= 2)
        gate.opened.set()
        assert segment.log[50_000:].startswith(await first)
    assert objects.count("get") == 2
    assert objects.count("read") <= 3


async def test_a_corrupt_prefetched_index_is_neither_served_nor_cached(open_storage, tmp_path):
    storage, segment = open_storage(), builders.segment()
    metadata = await copied(storage, segment)
    (path,) = tmp_path.rglob("*.indexes")
    intact = path.read_bytes()
    path.write_bytes(b"x" + intact[1:])
    with pytest.raises(CorruptSegmentError):
        await storage.fetch_index(metadata, IndexType.OFFSET)
    path.write_bytes(intact)
    assert await storage.fetch_index(metadata, IndexType.OFFSET) == segment.data.offset_index


async def test_read_ahead_finds_the_next_segment_without_a_hint(open_storage, objects):
    storage = open_storage()
    (first, _), (second, log) = await consecutive(storage, 2)
    await joined(storage.fetch_log_segment(first, 0))
    await eventually(lambda: objects.count("get", f"{second.segment_id.id}.indexes"))
    gets = objects.count("get")
    await storage.fetch_index(second, IndexType.OFFSET)
    assert await joined(storage.fetch_log_segment(second, 0)) == log
    assert objects.count("get") == gets


async def test_a_failed_search_does_not_fail_the_read(open_storage, objects):
    storage, refused = open_storage(), []
    [(metadata, log)] = await consecutive(storage, 1)

    async def refuse(operation, key):
        if operation == "list_objects":
            refused.append(key)
            raise RemoteStorageUnavailableError("denied")

    objects.before = refuse
    assert await joined(storage.fetch_log_segment(metadata, 0)) == log
    await eventually(lambda: len(refused) == 1)


async def test_segments_that_other_replicas_serve_are_not_prefetched(open_storage, objects):
    storage = open_storage(read_ahead_bytes=60_000)
    segments = await consecutive(storage, 6)
    for metadata, log in segments[::2]:
        assert await joined(storage.fetch_log_segment(metadata, 0)) == log
    for metadata, _ in segments[3::2]:
        assert not any(
            objects.count(each, f"{metadata.segment_id.id}.{name}")
            for each, name in (("read", "log"), ("get", "manifest"))
        )


async def test_a_seek_overtakes_stalled_read_ahead(open_storage, objects):
    storage, segment = open_storage(connections=8), builders.segment(size_bytes=400_000)
    metadata = await copied(storage, segment)
    gate = Gate(objects, "read", count=4)
    reader = asyncio.create_task(joined(storage.fetch_log_segment(metadata, 0, 399_999)))
    await eventually(lambda: len(gate.held) == 4)
    assert objects.count("read") == 0  # half of the connections stay free
    for start in (70_000, 350_000):
        found = await joined(storage.fetch_log_segment(metadata, start, start + 4_999))
        assert found == segment.log[start : start + 5_000]
    gate.opened.set()
    assert await reader == segment.log[:400_000]


@pytest.mark.parametrize(
    ("options", "parts"),
    [
        ({"bytes_per_s": 1e9}, 2),
        ({}, 7),
        ({"parallel_parts": 3}, 3),
        ({"upload_budget_bytes": 450_000}, 4),
    ],
)
async def test_parts_in_flight_follow_the_speed_within_the_budget(
    open_storage, objects, options, parts
):
    storage = open_storage(part_size_bytes=100_000, single_put_max_bytes=0, **options)
    segment, gate = builders.segment(size_bytes=1_000_000), Gate(objects, "put_part")
    copy = asyncio.create_task(copied(storage, segment))
    await eventually(lambda: len(gate.held) >= parts)
    await asyncio.wait([copy], timeout=0.1)
    assert len(gate.held) == parts
    gate.opened.set()
    assert await joined(storage.fetch_log_segment(await copy, 0)) == segment.log


@pytest.mark.parametrize("is_streamed", [False, True])
async def test_a_hanging_get_is_hedged_and_returns_its_connection(
    behind_proxy, faulty_s3, is_streamed
):
    store = behind_proxy(hedge_ratio=1, connections=2, read_timeout_s=600, retry_timeout_s=0)
    await store.put("key", b"abcdef")
    for _ in range(2):
        faulty_s3.fail("get_object", fault=Fault(hang=True), times=1)
        read = joined(store.read("key", 1, [2, 2])) if is_streamed else store.get("key", 1, 4)
        assert await read == b"bcde"
        faulty_s3.heal()
