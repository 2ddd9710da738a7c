"""Read-ahead windows follow the reader, the store's speed and the memory budget."""

import builders
import pytest
from aquifer_storage.domain.options import MIB, StorageOptions
from aquifer_storage.domain.read.read_ahead import ReadAhead
from aquifer_storage.domain.store_speed import StoreSpeed

PARTITION = builders.topic_id_partition()


def plans(chunks, *, latency_s=0.04, bytes_per_s=85e6, step_s=0.005, **options):
    speed = StoreSpeed()
    speed.latency_s.add(latency_s)
    speed.downloaded(MIB, MIB / bytes_per_s)
    ahead = ReadAhead(StorageOptions(**options), speed)
    return [
        ahead.plan(PARTITION, range(n, n + 1), chunk_bytes=MIB, wanted_bytes=0, now_s=step * step_s)
        for step, n in enumerate(chunks)
    ]


@pytest.mark.parametrize(
    ("latency_s", "bytes_per_s", "window_mib"),
    [(0.002, 1e9, 24), (0.1, 1e9, 60), (0.002, 150e6, 48), (0.04, 85e6, 96), (1, 1e6, 96)],
)
def test_the_window_grows_to_what_the_store_needs(latency_s, bytes_per_s, window_mib):
    found = plans(range(100), latency_s=latency_s, bytes_per_s=bytes_per_s)
    assert not any(plan.trigger_bytes for plan in found[:8])
    assert found[-1].limit_bytes == window_mib * MIB


def test_random_reads_are_seeks():
    assert all(plan.is_seek and not plan.trigger_bytes for plan in plans([9, 3, 7, 1]))


def test_a_reopened_stream_keeps_its_window():
    found = plans([*range(50), *range(46, 51)])
    assert sum(plan.is_seek for plan in found) == 1
    assert found[-1] == found[49]


@pytest.mark.parametrize("readers", [2, 16, 64])
def test_readers_share_half_the_cache(readers):
    found = plans([1000 * reader + n for n in range(50) for reader in range(readers)])
    assert 100 * MIB < sum(plan.limit_bytes for plan in found[-readers:]) <= 128 * MIB


def test_a_slow_reader_gets_a_small_window():
    assert 0 < plans(range(100), step_s=1)[-1].limit_bytes < 8 * MIB


def test_read_ahead_can_be_disabled():
    assert not any(plan.limit_bytes for plan in plans(range(50), read_ahead_bytes=0))
