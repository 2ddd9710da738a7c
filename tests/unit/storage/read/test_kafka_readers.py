"""Requests and bytes that Apache Kafka's way of reading costs at a distant store."""

import asyncio

import pytest
from aquifer_storage.domain.options import MIB, StorageOptions
from aquifer_storage.domain.read.read_ahead import ReadAhead
from aquifer_storage.domain.store_speed import StoreSpeed
from fixtures.storage.distant_segments import BATCH_BYTES, FAR, NEAR, DistantSegments, KafkaReader
from fixtures.virtual_loop import run_virtually

READER_THREADS = 10
PARTITIONS_PER_FETCH = 50


def run(scenario, link=FAR):
    async def with_segments():
        segments = DistantSegments(link)
        try:
            return await scenario(segments)
        finally:
            await segments.chunks.close()

    return run_virtually(with_segments())


@pytest.mark.parametrize("batches", [6, 12])
def test_readers_of_64_partitions_download_each_chunk_about_once(batches):
    async def consume(segments):
        # The plugin has memory for the last bytes of seven readers in eight.
        readers = [
            KafkaReader(segments, segments.add(batches), forgets=number % 8 == 0)
            for number in range(64)
        ]
        threads, processor = asyncio.Semaphore(READER_THREADS), asyncio.Lock()

        async def fetch(reader):
            async with threads:
                await reader.fetch()
                async with processor:
                    await asyncio.sleep(0.01)

        while readers:
            served, waiting = readers[:PARTITIONS_PER_FETCH], readers[PARTITIONS_PER_FETCH:]
            await asyncio.gather(*map(fetch, served))
            readers = [reader for reader in waiting + served if not reader.is_done]
        return segments.gets

    gets = run(consume)
    assert sum(gets) <= 1.1 * 64 * batches * BATCH_BYTES
    assert len(gets) <= 0.7 * 64 * batches


def test_a_repeated_seek_loads_its_next_fetch_in_the_same_round_trip():
    async def seek_twice(segments):
        metadata, found = segments.add(100), []
        for _ in range(2):
            reader = KafkaReader(segments, metadata, 50)
            await reader.fetch()
            with_the_seek = list(segments.gets)
            await reader.fetch()
            assert segments.gets == with_the_seek
            found.append(with_the_seek)
            await asyncio.sleep(1)
            segments.chunks.forget(metadata)
            segments.gets.clear()
        return found

    first, repeated = run(seek_twice)
    assert first == repeated == [BATCH_BYTES, BATCH_BYTES, 4 * BATCH_BYTES]


def test_read_ahead_soon_follows_a_store_that_has_become_slower():
    async def consume(segments):
        for link, batches in ((NEAR, 300), (FAR, 150)):
            segments.link = link
            reader = KafkaReader(segments, segments.add(300))
            segments.gets.clear()
            for _ in range(batches):
                await reader.fetch()
                await asyncio.sleep(0.005)
        return sum(segments.gets) - 150 * BATCH_BYTES

    assert run(consume, NEAR) > 72 * MIB


@pytest.mark.parametrize(("may_continue", "is_read_ahead"), [(False, False), (True, True)])
def test_only_a_range_that_may_continue_is_read_ahead(may_continue, is_read_ahead):
    async def read(segments):
        metadata = segments.add(200)
        for start in range(0, 40 * BATCH_BYTES, BATCH_BYTES):
            pieces = segments.reader.fetch_log_segment(
                metadata, start, start + BATCH_BYTES - 1, may_continue=may_continue
            )
            assert sum([len(piece) async for piece in pieces]) == BATCH_BYTES
        return sum(segments.gets) - 40 * BATCH_BYTES

    assert (run(read) > 24 * MIB) == is_read_ahead


def test_a_seek_at_a_near_store_and_the_fetch_after_it_share_a_request():
    async def seek(segments):
        metadata, start = segments.add(100), 50 * BATCH_BYTES
        for end in (start + MIB, start + BATCH_BYTES + MIB):
            pieces = segments.reader.fetch_log_segment(metadata, start, end - 1, may_continue=True)
            start += sum([len(piece) async for piece in pieces])
        return segments.gets

    assert run(seek, NEAR) == [3 * BATCH_BYTES]


@pytest.mark.parametrize(
    ("latencies_ms", "is_far"), [([3, 30, 30, 30, 30], False), ([30] * 5, True)]
)
def test_a_busy_store_is_distant_only_if_no_response_is_fast(latencies_ms, is_far):
    speed = StoreSpeed()
    for latency_ms in latencies_ms * 10:
        speed.latency_s.add(latency_ms / 1000)
    assert ReadAhead(StorageOptions(), speed).is_far == is_far
