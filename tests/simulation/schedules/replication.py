"""Replication with held messages, crashes and throttles."""

import asyncio

import pytest
from fixtures.polling import eventually

from simulation.schedules.stage import client_batch, now_s, schedule, schedules

RACK_AWARE = "org.apache.kafka.common.replica.RackAwareReplicaSelector"
TWO_IN_SYNC = {"min.insync.replicas": "2"}


def _of_producer(producer_id):
    return client_batch(producer_id=producer_id, epoch=0, sequence=0)


def _producers(stage, node_id):
    """Returns the producer id of each batch in a replica's files, by its offset."""
    return {each.base_offset: each.producer_id for each in stage.batches(node_id)}


async def _depose(stage, node_id, successor):
    await stage.expire(node_id)
    await eventually(lambda: stage.partition(successor).is_leader)


async def _fill(stage):
    """Writes 200 kB, and returns the time after that."""
    for _ in range(20):
        await stage.produce(1, client_batch(value=bytes(9930)))
    return now_s()


@schedules((None,), (1,), (3,))
async def inherited_record_survives_the_crash_of_all_replicas_and_one_lost_disk(stage, wiped):
    faults, kept = stage.faults, _of_producer(7)
    await stage.start(1, 2, 3)
    await stage.create((1, 2, 3), TWO_IN_SYNC)
    faults.held |= {(1, 2), (2, 1), (2, 3), (3, 2)}
    assert await stage.produce(1, kept, timeout_s=0.5) is None
    await _depose(stage, 1, successor=2)
    assert await stage.produce(2, _of_producer(8), timeout_s=0.1) is None
    stage.crash(2)
    await _depose(stage, 2, successor=3)
    faults.fenced.clear()
    await eventually(lambda: len(stage.partition(3).info.isr) == 2)
    # The retry is a duplicate, so broker 3 acknowledges it without writing in its own epoch.
    assert await stage.produce(3, kept) == 0

    for node_id in (1, 3):
        stage.crash(node_id, loses_disk=node_id == wiped)
    faults.held.clear()
    await stage.start(2, 1, 3)
    await stage.until_isr(1, 2, 3)
    assert [_producers(stage, each) for each in (1, 2, 3)] == [{0: 7}] * 3


@schedule
async def idle_partitions_are_left_out_of_fetches_and_stay_in_sync(stage):
    fetches = stage.faults.fetches
    await stage.start(1, 2)
    await stage.create((1, 2), {}, partitions=5)
    await asyncio.sleep(10)
    fetches.clear()
    await asyncio.sleep(10)
    assert 15 <= len(fetches) <= 21, len(fetches)
    assert not any(request["topics"] for request in fetches)
    assert await stage.produce(1, client_batch()) == 0
    assert stage.partition(1).info.partition_epoch == 0


@schedule
async def resumed_partition_does_not_wait_for_the_long_poll_in_flight(stage):
    await stage.start(1, 2, replica_fetch_wait_max_ms="1400")
    await stage.create((1,), {}, partitions=2)
    await stage.metadata.reassign({("t", 1): (1, 2)})
    await asyncio.sleep(10)
    stage.faults.fetches.clear()
    await eventually(lambda: stage.faults.fetches)
    await stage.metadata.reassign({("t", 0): (1, 2)})
    await stage.until_isr(1, 2, timeout_s=1)


@schedules(
    ("leader", "0:1", True),
    ("follower", "1:1,0:2", True),
    ("follower", "*", True),
    ("leader", "0:2", False),
)
async def throttle_limits_listed_replicas_until_they_are_in_sync(stage, side, replicas, is_limited):
    await stage.start(1, 2, **{f"{side}_replication_throttled_rate": "10000"})
    await stage.create((1,), {f"{side}.replication.throttled.replicas": replicas})
    started_s = await _fill(stage)
    await stage.metadata.reassign({("t", 0): (1, 2)})
    await stage.until_isr(1, 2)
    assert now_s() - started_s == pytest.approx(20 if is_limited else 0, abs=3), now_s() - started_s
    await asyncio.sleep(2)
    for _ in range(3):
        assert await stage.produce(1, client_batch(value=bytes(100_000)), timeout_s=1)


@schedules((1,), (2,))
async def reassignment_throttle_limits_new_replicas_but_not_returning_ones(stage, limited):
    limit = {"aquifer_reassignment_throttled_rate": "10000"}
    await stage.start(limited, **limit)
    await stage.start(3 - limited)
    await stage.create((1,), {})
    started_s = await _fill(stage)
    await stage.metadata.reassign({("t", 0): (1, 2)})
    await stage.until_isr(1, 2)
    assert now_s() - started_s == pytest.approx(20, abs=3), now_s() - started_s

    stage.crash(2)
    started_s = await _fill(stage)
    await stage.start(2, **limit)
    await stage.until_isr(1, 2)
    assert now_s() - started_s == pytest.approx(0, abs=3), now_s() - started_s


@schedules(({}, 1), ({"replica.selector.class": RACK_AWARE}, 2))
async def only_a_follower_with_consumers_hears_of_each_high_watermark(stage, settings, per_append):
    fetches = stage.faults.fetches
    await stage.start(1, 2, **settings)
    await stage.create((1, 2), {})
    await asyncio.sleep(10)
    fetches.clear()
    for offset in range(50):
        assert await stage.produce(1, client_batch()) == offset
        await asyncio.sleep(0.06)
    assert len(fetches) == pytest.approx(50 * per_append, abs=3), len(fetches)
    await asyncio.sleep(0.1)
    assert stage.log(2).high_watermark == 50
