"""Kafka Streams with exactly_once_v2 on diskless topics."""

import asyncio
import signal

import pytest
from aquifer_standalone.stack import Stack, StackSettings
from fixtures.apache_kafka.counting_stream import counting_stream
from history.workloads import Workload


@pytest.mark.wide
@pytest.mark.timeout(600)
async def test_counts_are_exact_across_a_broker_kill(streams_command, tmp_path):
    """DL-48: the changelog is a classic topic, so every transaction spans both kinds."""
    stack_settings = StackSettings(
        data_dir=tmp_path / "cluster",
        store_fsync=False,
        brokers=3,
        coordinators=0,
        fsync=False,
        broker={"group.initial.rebalance.delay.ms": "0"},
    )

    async with Stack(stack_settings) as cluster:
        topics = [
            Workload(name, diskless_enable="true", diskless_mode="leader")
            for name in ("input", "output")
        ]
        for topic in topics:
            await asyncio.to_thread(topic.create, cluster.bootstrap)
        producer = topics[0].producer(cluster.bootstrap)
        async with counting_stream(streams_command, cluster.bootstrap, producer, tmp_path) as run:
            await run.until_counted(1)
            # It coordinates the group and leads a partition of every topic.
            broker = cluster.supervisor.child("broker-2")
            broker.signal(signal.SIGKILL)
            await broker.stop()
            await run.until_counted(10)
            await run.finish()
        run.assert_exact(await asyncio.to_thread(topics[1].read_all, cluster.bootstrap))
