"""A coordinated topic on stateless brokers, with every service as a process."""

import asyncio
import os
import signal

import pytest
from aquifer_standalone.readiness import grpc_serving
from aquifer_standalone.stack import STATELESS, Stack
from confluent_kafka.admin import AdminClient, NewTopic
from fixtures.broker.unit import running_unit
from fixtures.clients.kafka_traffic import Pusher, assert_same, consume, produce, records_of
from fixtures.polling import eventually
from fixtures.stack.suite import quick_settings

PARTITIONS = range(3)
RECORDS = 50
DEADLINE_S = 120


async def in_each_partition(work):
    return await asyncio.gather(*(asyncio.to_thread(work, each) for each in PARTITIONS))


async def write(stack, seed):
    def work(partition):
        records = records_of(RECORDS, seed=seed + partition)
        return produce(stack.bootstrap, "t", records, partition=partition, enable_idempotence=True)

    return await in_each_partition(work)


async def listed_brokers(stack):
    admin = AdminClient({"bootstrap.servers": stack.bootstrap, "log_level": 0})
    brokers = (await asyncio.to_thread(admin.list_topics, timeout=30)).brokers.values()
    return sorted(f"{each.host}:{each.port}" for each in brokers)


@pytest.mark.timeout(600)
async def test_acknowledged_records_outlive_all_brokers_and_the_coordinator(tmp_path):
    """DL-66."""
    settings = quick_settings(tmp_path, brokers=2, coordinators=2, broker=STATELESS)
    async with Stack(settings) as stack:
        admin = AdminClient({"bootstrap.servers": stack.bootstrap, "log_level": 0})
        config = {"diskless.enable": "true", "diskless.mode": "coordinator"}
        new = NewTopic("t", len(PARTITIONS), 3, config=config)
        await asyncio.wrap_future(admin.create_topics([new])["t"])
        before = await write(stack, seed=0)
        owner = await eventually(stack.active_coordinator, DEADLINE_S)

        await asyncio.gather(
            stack.supervisor.child(owner).kill(),
            stack.replace_brokers(1, kill=True),
            stack.remove_broker(2, kill=True),
            stack.add_broker(),
        )
        assert stack.brokers == [1, 3]
        assert not stack.log_dir(2).exists()

        async def has_taken_over():
            assert await listed_brokers(stack) == sorted(stack.bootstrap.split(","))
            return await stack.active_coordinator() not in (owner, None)

        await eventually(has_taken_over, DEADLINE_S, 0.5)
        after = await write(stack, seed=10)
        read = await in_each_partition(
            lambda partition: consume(stack.bootstrap, "t", 2 * RECORDS, partition=partition)
        )
    for partition in PARTITIONS:
        acked = before[partition] + after[partition]
        assert [each.offset for each in acked] == list(range(2 * RECORDS))
        assert_same(read[partition], acked)


@pytest.mark.wide
@pytest.mark.timeout(600)
async def test_a_unit_is_healthy_only_with_all_workers_and_replaces_a_killed_one(tmp_path):
    async with Stack(quick_settings(tmp_path, coordinators=1, broker=STATELESS)) as stack:
        await stack.stop_broker(1)
        async with running_unit(tmp_path / "broker-1.properties", tmp_path / "unit") as unit:
            bootstrap = unit.addresses[0]
            admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})

            async def brokers_when_healthy():
                assert await grpc_serving(unit.health)
                brokers = (await asyncio.to_thread(admin.list_topics, timeout=30)).brokers.values()
                assert (
                    sorted(f"{broker.host}:{broker.port}" for broker in brokers) == unit.addresses
                )
                return {f"{broker.host}:{broker.port}": broker.id for broker in brokers}

            async def is_unhealthy():
                return not await grpc_serving(unit.health)

            def push(pushers, seed):
                for partition, pusher in enumerate(pushers):
                    for record in records_of(RECORDS, seed=seed + partition):
                        pusher.push(record)

            def flush(pushers):
                for pusher in pushers:
                    pusher.flush()

            before = await eventually(brokers_when_healthy, DEADLINE_S, 0.2)
            await asyncio.wrap_future(admin.create_topics([NewTopic("t", 2)])["t"])
            with (
                Pusher(bootstrap, "t", 0, enable_idempotence=True) as first,
                Pusher(bootstrap, "t", 1, enable_idempotence=True) as second,
            ):
                pushers = (first, second)
                push(pushers, seed=0)
                await asyncio.to_thread(flush, pushers)
                topic = (await asyncio.to_thread(admin.list_topics, "t", timeout=30)).topics["t"]
                assert {info.leader for info in topic.partitions.values()} == {*before.values()}

                # The paused parent replaces no worker, so the unit stays incomplete until this has seen it.
                pids = unit.pids()
                unit.process.send_signal(signal.SIGSTOP)
                push(pushers, seed=10)
                os.kill(pids[1], signal.SIGKILL)
                await eventually(is_unhealthy, DEADLINE_S, 0.2)
                unit.process.send_signal(signal.SIGCONT)
                after = await eventually(brokers_when_healthy, DEADLINE_S, 0.2)
                push(pushers, seed=20)
                await asyncio.to_thread(flush, pushers)
            assert [after[address] == before[address] for address in unit.addresses] == [
                True,
                False,
            ]
            assert unit.pids()[0] == pids[0]
            for partition, pusher in enumerate(pushers):
                assert [record.offset for record in pusher.acked] == list(range(3 * RECORDS))
                read = await asyncio.to_thread(
                    consume, bootstrap, "t", 3 * RECORDS, partition=partition
                )
                assert_same(read, pusher.acked)

            unit.process.send_signal(signal.SIGTERM)
            assert await unit.process.wait() == 0
            assert sorted(line["worker"] for line in unit.logged("broker_stopped")) == [0, 1]
            assert not list(unit.scratch.iterdir())
