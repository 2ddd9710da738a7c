"""What a log tells operators about its growth and its next roll."""

import pytest
from aquifer_broker.log.config import LogConfig
from aquifer_core.config.definitions import LONG_MAX
from fixtures.broker.logs import NOW_MS, client_batch


async def append(log, timestamp_ms=NOW_MS, records=1, value=b"v"):
    await log.append(client_batch(records, value=value, timestamp_ms=timestamp_ms), leader_epoch=0)


async def test_an_append_rolls_the_segment_at_the_reported_time(workshop):
    log = await workshop.open(LogConfig(segment_ms=60_000, segment_jitter_ms=30_000))
    assert log.usage.active_segment(None) is None
    await append(log)
    roll_after_ms = log.usage.active_segment(None).roll_after_ms
    await append(log, roll_after_ms)
    assert log.segment_count == 1
    await append(log, roll_after_ms + 1)
    assert log.segment_count == 2
    assert log.usage.growth() == (NOW_MS, 0, log.size_bytes)


@pytest.mark.parametrize("policy", [frozenset({"delete"}), frozenset()])
async def test_an_idle_segment_rolls_at_the_reported_time(workshop, policy):
    log = await workshop.open(
        LogConfig(remote_storage_enable=True, local_retention_ms=5000, cleanup_policy=policy)
    )
    await append(log)
    log.set_high_watermark(1)
    for late_ms, segments in ((0, 1), (1, 2)):
        workshop.clock.now = log.usage.active_segment(None).idle_roll_at_ms + late_ms
        await log.apply_local_retention()
        assert log.segment_count == segments


async def test_no_idle_roll_is_reported_while_expiration_is_paused(workshop):
    log = await workshop.open(LogConfig(retention_ms=5000, aquifer_expiration_paused=True))
    await append(log)
    assert log.usage.active_segment(None).idle_roll_at_ms is None


async def test_endless_limits_fit_a_message(workshop):
    log = await workshop.open(LogConfig(segment_ms=LONG_MAX, retention_ms=LONG_MAX))
    await append(log)
    active = log.usage.active_segment(None)
    assert (active.roll_after_ms, active.idle_roll_at_ms) == (LONG_MAX, LONG_MAX)


async def test_the_index_tells_the_size_of_large_batches_only(workshop):
    log = await workshop.open(LogConfig())
    for records, expected in ((1, 0), (10, 10)):
        await log.roll_active()
        for _ in range(20):
            await append(log, records=records, value=b"v" * 1000)
        assert log.usage.records_per_batch() == expected
