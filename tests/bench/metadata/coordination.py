"""The cost of offset commits and small transactions on one stateless broker, and on one broker of
Apache Kafka.

CPU times are those of all processes but the store. PostgreSQL has fsync on. Default consumers
commit every five seconds, so a core of the metadata service carries five times the commits that it
stores in a second.
"""

import asyncio
import statistics
import tempfile
from contextlib import asynccontextmanager, closing
from pathlib import Path

from aquifer_standalone.kafka.cluster import KafkaCluster, KafkaSettings
from aquifer_standalone.kafka.installation import KafkaUnavailableError, install
from aquifer_standalone.stack import STATELESS, Stack, StackSettings
from aquifer_standalone.supervisor import Supervisor
from bench.kafka.sides import cpu_s_of
from bench.load import create_topic
from confluent_kafka import Consumer, Producer, TopicPartition
from fixtures.clients import operations
from fixtures.clients.crowd import crowd
from fixtures.clients.operations import PARTITIONS, TOPIC
from rich.console import Console

_SECONDS, _AUTO_COMMIT_S = 10, 5
_PARTS = ("broker-1", "coordinator", "metadata", "postgres")
_LOADS = {
    "commit_1": (operations.commits, 1),
    "commit_20": (operations.commits, 20),
    "commit_500": (operations.commits, 500),
    "commit_2000": (operations.commits, 2_000),
    "transaction_50": (operations.transactions, 50),
    "transaction_500": (operations.transactions, 500),
}


async def measure():
    figures = await _measure_cluster(_stateless_broker)
    figures["default_consumers_per_metadata_core"] = (
        1000 * _AUTO_COMMIT_S / figures["commit_2000_metadata_cpu_ms"]
    )
    try:
        kafka = await _measure_cluster(_apache_kafka)
    except KafkaUnavailableError as error:
        Console(stderr=True).print(f"Apache Kafka is left out: {error}")
        return figures
    return figures | {f"kafka_{name}": value for name, value in kafka.items()}


@asynccontextmanager
async def _stateless_broker(folder):
    # Kafka's default, and that for a store whose requests cost money.
    broker = {"log.retention.check.interval.ms": "300000", "diskless.wal.puts.per.second": "4"}
    settings = StackSettings(
        data_dir=folder, store_fsync=False, brokers=1, broker=STATELESS | broker
    )
    async with Stack(settings) as stack:
        running = stack.supervisor.status()
        yield stack.bootstrap, {each.name: each.pid for each in running if each.name != "s3"}


@asynccontextmanager
async def _apache_kafka(folder):
    cluster = KafkaCluster(KafkaSettings(installation=await install(), brokers=1), folder)
    async with Supervisor(cluster.specs(), data_dir=folder) as supervisor:
        yield cluster.bootstrap, {each.name: each.pid for each in supervisor.status()}


async def _measure_cluster(start):
    with tempfile.TemporaryDirectory(prefix="aquifer-bench-") as name:
        (folder := Path(name)).chmod(0o755)
        async with start(folder) as (bootstrap, pids):
            return await measure_broker(bootstrap, pids)


def _create_internal_topics(bootstrap):
    """Apache Kafka creates them when a client first looks for a coordinator, which the light clients do not."""
    settings = {"bootstrap.servers": bootstrap, "log_level": 0}
    Producer(settings | {"transactional.id": "first"}).init_transactions(60)
    with closing(Consumer(settings | {"group.id": "first"})) as consumer:
        consumer.committed([TopicPartition(TOPIC, 0)], 60)


async def measure_broker(bootstrap, pids):
    await asyncio.to_thread(create_topic, bootstrap, TOPIC, PARTITIONS, {})
    port, figures = int(bootstrap.rpartition(":")[2]), {}
    await asyncio.to_thread(_create_internal_topics, bootstrap)
    for name, (operation, count) in _LOADS.items():
        # This warms up, and makes the first writes.
        await crowd(operation, port, count, _SECONDS / 2)
        before_s = {process: cpu_s_of(pid) for process, pid in pids.items()}
        outcome = await crowd(operation, port, count, _SECONDS)
        used_ms = {
            process: 1000 * (cpu_s_of(pid) - before_s[process]) / len(outcome.times_s)
            for process, pid in pids.items()
        }
        figures |= {
            f"{name}_per_s": len(outcome.times_s) / _SECONDS,
            f"{name}_errors": outcome.errors.total(),
            f"{name}_p50_ms": 1000 * statistics.median(outcome.times_s),
            f"{name}_cpu_ms": sum(used_ms.values()),
            **{f"{name}_{process}_cpu_ms": used_ms[process] for process in used_ms.keys() & _PARTS},
        }
    return figures
