"""Overload slows a cluster with default settings down, and never stops it.

In each test, clients that do not wait for their answers offer ten times the highest rate that the
cluster has served. Small machines saturate the broker first, so the other stages are made the
bottleneck by narrowing them. `-s` shows the rates.
"""

import asyncio
import signal
from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import replace
from urllib.parse import urlsplit

import psutil
import pytest
from aquifer_standalone.stack import STATELESS, Stack, StackSettings
from bench.load import create_topic
from fixtures.clients import operations
from fixtures.clients.crowd import crowd, flood
from fixtures.clients.operations import PARTITIONS, TOPIC
from fixtures.kafka_wire import KafkaWire
from fixtures.network import TcpProxy
from fixtures.polling import eventually
from fixtures.stack.admin_command import AdminCommand
from kio.schema.errors import ErrorCode

EXCESS, SECONDS, RECOVERY_S, MOST_MB = 10, 50, 30, 700
LOST_LEASES = ("lease_lost", "broker_leases_expired", "shard_lost", "broker_withdr", "Traceback")
SERVICES = ("broker-1", "metadata", "coordinator", "storage", "manager")


class Cluster:
    def __init__(self, stack, store, database):
        self.stack, self.store, self.database = stack, store, database
        self.port = int(stack.bootstrap.rpartition(":")[2])
        self.command = AdminCommand(
            **{name: stack.address(name) for name in ("metadata", "manager", "storage")}
        )

    async def findings(self):
        found = (await self.command.run("status", "--json")).document["findings"]
        # The first has the last minute's load, and the second is about the tests' PostgreSQL.
        return [
            each
            for each in found
            if each["code"] not in ("coordinator_busy", "database_not_durable")
        ]

    def process(self, name):
        return self.stack.supervisor.child(name)

    @asynccontextmanager
    async def starved(self, name):
        """Gives a process 30 ms of each 200 ms, as a container's CPU limit does."""
        process = psutil.Process(self.process(name).pid)

        async def throttle():
            while True:
                process.send_signal(signal.SIGSTOP)
                await asyncio.sleep(0.17)
                process.send_signal(signal.SIGCONT)
                await asyncio.sleep(0.03)

        throttling = asyncio.create_task(throttle())
        try:
            yield
        finally:
            throttling.cancel()
            process.send_signal(signal.SIGCONT)

    async def overload(self, operation, count):
        """Offers ten times the capacity, and returns the stages that `status` names in the second half of that time."""
        offered = asyncio.create_task(flood(operation, self.port, count, SECONDS, excess=EXCESS))
        await asyncio.sleep(SECONDS / 2)
        findings, peak_mb = [], Counter()
        while not offered.done():
            findings += await self.findings()
            peak_mb |= {
                name: psutil.Process(self.process(name).pid).memory_info().rss >> 20
                for name in SERVICES
            }
            await asyncio.wait([offered], timeout=5)
        outcome = offered.result()
        print(  # noqa: T201
            f"offered {outcome.offered_per_s:.0f}/s, served {outcome.served_per_s:.0f}/s,",
            f"refused {dict(outcome.errors)}, MB {dict(peak_mb)}",
        )
        # A tenth of the last operations may still be due.
        assert outcome.offered_per_s > 0.9 * EXCESS * outcome.served_per_s > 0
        assert all(ErrorCode[name].retriable for name in outcome.errors), outcome.errors
        assert max(peak_mb.values()) < MOST_MB, peak_mb
        assert {finding["code"] for finding in findings} <= {"bottleneck"}, findings
        return {finding["subject"] for finding in findings}

    async def assert_recovers(self):
        async def is_normal():
            assert not await self.findings()
            for operation in (operations.commits, operations.small_batches):
                outcome = await crowd(operation, self.port, 1, 2)
                assert outcome.times_s
                assert not outcome.errors
            return True

        await eventually(is_normal, timeout_s=RECOVERY_S, interval_s=1)
        for name in SERVICES:
            lines = self.process(name).log_file.read_text().splitlines()
            assert not [line for line in lines if any(sign in line for sign in LOST_LEASES)], name
            assert not self.process(name).restarts


@pytest.fixture
async def cluster(tmp_path):
    tmp_path.chmod(0o755)
    # The rate of uploads is the default for a store that charges for them.
    broker = STATELESS | {
        "log.retention.check.interval.ms": "300000",
        "diskless.wal.puts.per.second": "4",
    }
    stack = Stack(
        StackSettings(data_dir=tmp_path, brokers=1, broker=broker, fsync=False, store_fsync=False)
    )
    store_port, database_port = (
        int(stack.s3.target.endpoint.rpartition(":")[2]),
        urlsplit(stack.postgres.dsn).port,
    )
    async with TcpProxy(store_port) as store, TcpProxy(database_port) as database:
        dsn = stack.postgres.dsn.replace(f":{database_port}/", f":{database.port}/")
        for name, variables in (
            ("storage", {"AQUIFER_STORAGE_S3__ENDPOINT": store.address}),
            ("metadata", {"AQUIFER_METADATA_DATABASE__DSN": dsn}),
        ):
            child = stack.supervisor.child(name)
            child.spec = replace(child.spec, env={**child.spec.env, **variables})
        async with stack:
            await asyncio.to_thread(create_topic, stack.bootstrap, TOPIC, PARTITIONS, {})
            yield Cluster(stack, store, database)


@pytest.mark.parametrize(
    ("operation", "count"),
    [
        (operations.commits, 10_000),
        (operations.metadata_requests, 10_000),
        (operations.transactions, 3_000),
        (operations.producer_ids, 3_000),
        (operations.group_changes, 3_000),
        (operations.share_acknowledgements, 100),
    ],
    ids=lambda value: getattr(value, "__name__", None),
)
async def test_no_kind_of_request_stops_the_cluster(cluster, operation, count):
    if operation is operations.share_acknowledgements:
        await crowd(operations.small_batches, cluster.port, 500, 10)
        async with KafkaWire(cluster.port) as wire:
            await operations.share_from_the_start(wire, count)
    # The clients, the broker and the services may fill a small machine together before one of them is saturated.
    assert await cluster.overload(operation, count) <= {"broker", "metadata"}
    await cluster.assert_recovers()


@pytest.mark.parametrize(
    ("service", "operation", "count"),
    [
        ("metadata", operations.commits, 3_000),
        ("coordinator", operations.small_batches, 1_000),
        ("storage", operations.large_batches, 300),
    ],
    ids=lambda value: getattr(value, "__name__", None),
)
async def test_status_names_a_service_that_is_short_of_cpu(cluster, service, operation, count):
    # A group's first commit also needs a cluster manifest.
    await crowd(operation, cluster.port, count, 8)
    async with cluster.starved(service):
        assert await cluster.overload(operation, count) - {"broker"} == {service}
    await cluster.assert_recovers()


async def test_status_names_a_saturated_broker(cluster):
    assert await cluster.overload(operations.small_batches, 5_000) == {"broker"}
    await cluster.assert_recovers()


async def test_status_names_a_narrow_link_to_the_store(cluster):
    cluster.store.limit(256 << 10)
    assert await cluster.overload(operations.large_batches, 300) == {"object store"}
    cluster.store.limit(None)
    await cluster.assert_recovers()


async def test_status_names_a_slow_database(cluster):
    cluster.database.delay(30)
    assert await cluster.overload(operations.commits, 5_000) - {"broker"} == {"database"}
    cluster.database.delay(0)
    await cluster.assert_recovers()
