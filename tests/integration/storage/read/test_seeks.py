"""A seek as Apache Kafka makes it, on a near store: a lookup in the offset index, and a read from there."""

from contextlib import aclosing

import builders
import pytest
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_core.formats.indexes.offset_index import OffsetIndex
from aquifer_storage.domain.options import StorageOptions
from aquifer_storage.domain.remote_storage import RemoteStorage
from aquifer_storage.domain.store_speed import StoreSpeed
from contract.remote_storage_manager import copied

CHUNK_BYTES = 8_000


@pytest.fixture
async def storage(objects):
    speed = StoreSpeed(32)
    speed.latency_s.expected = lambda fraction=0.5: 0.001
    options = StorageOptions(chunk_size_bytes=CHUNK_BYTES, manifest_bundle_max_bytes=0)
    opened = RemoteStorage(objects, options=options, writer_version="1", speed=speed)
    yield opened
    await opened.close()


@pytest.mark.parametrize("seed", range(3))
async def test_a_lookup_never_passes_its_batch_and_is_never_earlier_than_kafkas(storage, seed):
    segment = builders.segment(size_bytes=200_000, seed=seed)
    metadata = await copied(storage, segment)
    stored = OffsetIndex(segment.data.offset_index, metadata.start_offset)
    index = OffsetIndex(await storage.fetch_seek_index(metadata), metadata.start_offset)
    offsets = [index[slot].offset for slot in range(len(index))]
    assert offsets == sorted(set(offsets))

    position = gains = 0
    for batch in iter_batches(segment.log):
        for offset in range(batch.base_offset, batch.last_offset + 1):
            found, usual = index.lookup(offset).position, stored.lookup(offset).position
            assert usual <= found <= position
            gains += usual < found
        position += batch.size_bytes
    assert gains


async def test_a_short_read_downloads_little_beyond_its_end(storage, objects):
    segment = builders.segment(size_bytes=200_000)
    metadata = await copied(storage, segment)
    await storage.fetch_seek_index(metadata)
    ranges, read = [], objects.read

    def counted(key, start, sizes, *rest, **named):
        ranges.append(sum(sizes))
        return read(key, start, sizes, *rest, **named)

    objects.read = counted
    pieces = storage.fetch_log_segment(metadata, 100_000, 100_999, may_continue=True)
    async with aclosing(pieces):
        assert b"".join([piece async for piece in pieces]) == segment.log[100_000:101_000]
    (size_bytes,) = ranges
    assert size_bytes < 3 * CHUNK_BYTES
