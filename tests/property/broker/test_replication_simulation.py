"""Replication in virtual time, with held messages, crashes and throttles."""

import asyncio

import pytest
from fixtures.broker.logs import client_batch
from fixtures.broker.replication_simulation import simulate
from fixtures.polling import eventually

RACK_AWARE = "org.apache.kafka.common.replica.RackAwareReplicaSelector"


@pytest.mark.parametrize("wiped", [None, 1, 3])
def test_inherited_record_survives_the_crash_of_all_replicas_and_one_lost_disk(tmp_path, wiped):
    async def scenario(cluster):
        async def depose(node_id, successor):
            await cluster.metadata.expire(node_id)
            await eventually(lambda: cluster.brokers[successor].partition.is_leader)

        await cluster.start(1, 2, 3)
        await cluster.create((1, 2, 3), {"min.insync.replicas": "2"})
        kept, diverged = (client_batch(producer_id=each, epoch=0, sequence=0) for each in (7, 8))
        cluster.held = {(1, 2), (2, 1), (2, 3), (3, 2)}
        assert await cluster.produce(1, kept, timeout_s=0.5) is None
        await depose(1, successor=2)
        assert await cluster.produce(2, diverged, timeout_s=0.1) is None
        await cluster.crash(2)
        await depose(2, successor=3)
        await cluster.metadata.register_broker(cluster.brokers[1].info)
        await eventually(lambda: len(cluster.brokers[3].partition.info.isr) == 2)
        # The retry is a duplicate, so broker 3 acknowledges it without writing in its own epoch.
        assert await cluster.produce(3, kept) == 0

        for node_id in (1, 3):
            await cluster.crash(node_id, "disk" if node_id == wiped else None)
        cluster.held.clear()
        await cluster.start(2, 1, 3)
        await eventually(lambda: len(cluster.state.isr) == 3)
        assert [each.batches() for each in cluster.brokers.values()] == [{0: (7, 0)}] * 3

    simulate(tmp_path, 0, scenario)


def test_idle_partitions_are_left_out_of_fetches_and_stay_in_sync(tmp_path):
    async def scenario(cluster):
        await cluster.start(1, 2)
        await cluster.create((1, 2), {}, partitions=5)
        await asyncio.sleep(10)
        cluster.fetches.clear()
        await asyncio.sleep(10)
        assert 15 <= len(cluster.fetches) <= 21
        assert not any(request.topics for request in cluster.fetches)
        assert await cluster.produce(1, client_batch()) == 0
        assert cluster.state.partition_epoch == 0

    simulate(tmp_path, 0, scenario)


def test_resumed_partition_does_not_wait_for_the_long_poll_in_flight(tmp_path):
    async def scenario(cluster):
        await cluster.start(1, 2, replica_fetch_wait_max_ms="1400")
        await cluster.create((1,), {}, partitions=2)
        await cluster.metadata.reassign({("t", 1): (1, 2)})
        await asyncio.sleep(10)
        cluster.fetches.clear()
        await eventually(lambda: cluster.fetches)
        await cluster.metadata.reassign({("t", 0): (1, 2)})
        await eventually(lambda: cluster.state.isr == (1, 2), timeout_s=1)

    simulate(tmp_path, 0, scenario)


@pytest.mark.parametrize(
    ("side", "replicas", "is_throttled"),
    [
        ("leader", "0:1", True),
        ("follower", "1:1,0:2", True),
        ("follower", "*", True),
        ("leader", "0:2", False),
    ],
)
def test_throttle_limits_listed_replicas_until_they_are_in_sync(
    tmp_path, side, replicas, is_throttled
):
    async def scenario(cluster):
        now_s = asyncio.get_running_loop().time
        await cluster.start(1, 2, **{f"{side}_replication_throttled_rate": "10000"})
        await cluster.create((1,), {f"{side}.replication.throttled.replicas": replicas})
        for _ in range(200):
            await cluster.produce(1, client_batch(value=bytes(930)))
        started_s = now_s()
        await cluster.metadata.reassign({("t", 0): (1, 2)})
        await eventually(lambda: cluster.state.isr == (1, 2))
        assert now_s() - started_s == pytest.approx(20 if is_throttled else 0, abs=3)
        await asyncio.sleep(2)
        for _ in range(3):
            assert await cluster.produce(1, client_batch(value=bytes(100_000)), timeout_s=1)

    simulate(tmp_path, 0, scenario)


@pytest.mark.parametrize("limited", [1, 2], ids=["leader", "follower"])
def test_reassignment_throttle_limits_new_replicas_but_not_returning_ones(tmp_path, limited):
    async def scenario(cluster):
        now_s = asyncio.get_running_loop().time
        limit = {"aquifer_reassignment_throttled_rate": "10000"}

        async def fill():
            for _ in range(200):
                await cluster.produce(1, client_batch(value=bytes(930)))
            return now_s()

        await cluster.start(limited, **limit)
        await cluster.start(3 - limited)
        await cluster.create((1,), {})
        started_s = await fill()
        await cluster.metadata.reassign({("t", 0): (1, 2)})
        await eventually(lambda: cluster.state.isr == (1, 2))
        assert now_s() - started_s == pytest.approx(20, abs=3)

        await cluster.crash(2)
        started_s = await fill()
        await cluster.start(2, **limit)
        await eventually(lambda: cluster.state.isr == (1, 2))
        assert now_s() - started_s == pytest.approx(0, abs=3)

    simulate(tmp_path, 0, scenario)


@pytest.mark.parametrize(
    ("settings", "fetches_per_append"),
    [({}, 1), ({"replica.selector.class": RACK_AWARE}, 2)],
    ids=["without consumers", "with consumers"],
)
def test_only_a_follower_with_consumers_hears_of_each_high_watermark(
    tmp_path, settings, fetches_per_append
):
    async def scenario(cluster):
        await cluster.start(1, 2, **settings)
        await cluster.create((1, 2), {})
        await asyncio.sleep(10)
        cluster.fetches.clear()
        for offset in range(50):
            assert await cluster.produce(1, client_batch()) == offset
            await asyncio.sleep(0.06)
        assert len(cluster.fetches) == pytest.approx(50 * fetches_per_append, abs=3)
        await asyncio.sleep(0.1)
        assert cluster.brokers[2].partition.log.high_watermark == 50

    simulate(tmp_path, 0, scenario)
