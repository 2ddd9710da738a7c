"""Three broker nodes beside three brokers of Apache Kafka: three replicas, acks=all, equal timeouts.

The clusters run one after the other, so neither takes processor time from the other.
AQUIFER_BENCH_SCALE below 1 shrinks the run for a smoke test.
"""

import asyncio
import os
import signal
import statistics
import tempfile
import time
from contextlib import asynccontextmanager
from pathlib import Path

import psutil
from aquifer_standalone.kafka.cluster import KafkaCluster, KafkaSettings, name_of
from aquifer_standalone.kafka.installation import KafkaUnavailableError, install
from aquifer_standalone.stack import Stack, StackSettings
from aquifer_standalone.supervisor import Supervisor
from bench import load
from confluent_kafka import KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic
from fixtures.polling import eventually_sync
from rich.console import Console

_SCALE = float(os.environ.get("AQUIFER_BENCH_SCALE", "1"))
_BROKERS = (1, 2, 3)
_SESSION_MS = 3000
_PARTITIONS = 6
_ROUNDS = 3
_WARM_UP_ROUNDS = 10
_DEADLINE_S = 180
_SHARED = {
    "replica.lag.time.max.ms": "30000",
    "min.insync.replicas": "2",
    "auto.leader.rebalance.enable": "false",
}
_RATIOS = {
    "produce_over_kafka": "produce_mb_s",
    "produce_mixed_over_kafka": "produce_mixed_mb_s",
    "failover_over_kafka": "failover_s",
    "memory_over_kafka": "memory_mb",
}


async def measure():
    ours = await _measure_cluster(_broker_nodes)
    try:
        kafka = await _measure_cluster(_apache_kafka)
    except KafkaUnavailableError as error:
        Console(stderr=True).print(f"Apache Kafka is left out: {error}")
        return ours
    return {
        **ours,
        **{f"kafka_{name}": value for name, value in kafka.items()},
        **{ratio: ours[name] / kafka[name] for ratio, name in _RATIOS.items()},
    }


@asynccontextmanager
async def _broker_nodes(folder):
    metadata = {"AQUIFER_METADATA_CLUSTER__BROKER_LEASE_MS": str(_SESSION_MS)}
    # Kafka's default; the standalone stack shortens it.
    broker = {**_SHARED, "log.retention.check.interval.ms": "300000"}
    async with Stack(
        StackSettings(data_dir=folder, store_fsync=False, metadata=metadata, broker=broker)
    ) as stack:
        yield stack.bootstrap, {each: stack.supervisor.child(f"broker-{each}") for each in _BROKERS}


@asynccontextmanager
async def _apache_kafka(folder):
    properties = {
        **_SHARED,
        "broker.session.timeout.ms": str(_SESSION_MS),
        "broker.heartbeat.interval.ms": str(_SESSION_MS // 3),
    }
    cluster = KafkaCluster(
        KafkaSettings(installation=await install(), brokers=len(_BROKERS), properties=properties),
        folder,
    )
    async with Supervisor(cluster.specs(), data_dir=folder) as supervisor:
        yield cluster.bootstrap, {each: supervisor.child(name_of(each)) for each in _BROKERS}


async def _measure_cluster(start):
    with tempfile.TemporaryDirectory(prefix="aquifer-bench-") as folder:
        async with start(Path(folder)) as (bootstrap, brokers):
            figures = await asyncio.to_thread(_under_load, bootstrap, brokers)
            rounds = range(_scaled(_ROUNDS))
            figures["failover_s"] = statistics.median(
                [await _failover_s(bootstrap, brokers, f"failover-{each}") for each in rounds]
            )
            present = _PARTITIONS + len(rounds)
            for total in (100, 1000):
                figures[f"idle_cpu_percent_{total}p"] = await asyncio.to_thread(
                    _idle_cpu_percent, bootstrap, brokers, f"idle-{total}", _scaled(total - present)
                )
                present = total
            # A clean stop would spend its time flushing a thousand logs that are about to be deleted.
            await asyncio.gather(*map(_kill, brokers.values()))
            return figures


def _under_load(bootstrap, brokers):
    _create(bootstrap, NewTopic("load", _PARTITIONS, len(_BROKERS)))
    processes = [psutil.Process(each.pid) for each in brokers.values()]
    round_bytes = _scaled(100_000_000)

    def rate(rounds, *, mixed=False):
        rates = []
        for _ in range(rounds):
            # Otherwise a round pays for the writeback of earlier ones.
            os.sync()
            rates.append(load.produce(bootstrap, "load", _PARTITIONS, round_bytes, mixed=mixed))
        return statistics.median(rates)

    def cpu_s():
        return sum(sum(each.cpu_times()[:2]) for each in processes)

    rate(_WARM_UP_ROUNDS)
    brokers_s, client_s = cpu_s(), time.process_time()
    gib = _ROUNDS * round_bytes / 2**30
    throughput = {
        "produce_mb_s": rate(_ROUNDS),
        "brokers_cpu_s_per_gib": (cpu_s() - brokers_s) / gib,
        "client_cpu_s_per_gib": (time.process_time() - client_s) / gib,
        "produce_mixed_mb_s": rate(_ROUNDS, mixed=True),
    }
    producer = _producer(bootstrap)
    latencies = [
        _send_s(producer, "load", [number % _PARTITIONS]) for number in range(_scaled(1000))
    ]
    percentiles = statistics.quantiles(latencies[len(latencies) // 2 :], n=100, method="inclusive")
    return {
        **throughput,
        "produce_ms_p50": percentiles[49] * 1000,
        "produce_ms_p99": percentiles[98] * 1000,
        "memory_mb": statistics.median(each.memory_info().rss for each in processes) / 1e6,
    }


async def _failover_s(bootstrap, brokers, topic):
    """From SIGKILL of a leader to the next acknowledgement. Node 1, Kafka's controller, is spared."""
    await asyncio.to_thread(_create, bootstrap, NewTopic(topic, 1, replica_assignment=[[3, 2, 1]]))
    # Frequent refreshes measure the cluster instead of the client's backoff.
    producer = _producer(bootstrap, refresh_ms=100)
    await asyncio.to_thread(_send_s, producer, topic, [0])
    assert producer.list_topics(topic, _DEADLINE_S).topics[topic].partitions[0].leader == 3
    started = time.perf_counter()
    await _kill(brokers[3])
    await asyncio.to_thread(_send_s, producer, topic, [0])
    elapsed_s = time.perf_counter() - started
    await brokers[3].start()
    return elapsed_s


def _idle_cpu_percent(bootstrap, brokers, topic, partitions):
    """Of one core, for the median broker, after every new partition has replicated a record."""
    _create(bootstrap, NewTopic(topic, partitions, len(_BROKERS)))
    _send_s(_producer(bootstrap), topic, range(partitions))
    _until_in_sync(bootstrap, topic)
    time.sleep(_scaled(5))
    processes = [psutil.Process(each.pid) for each in brokers.values()]
    for process in processes:
        process.cpu_percent()
    time.sleep(_scaled(5))
    return statistics.median(process.cpu_percent() for process in processes)


async def _kill(child):
    child.signal(signal.SIGKILL)
    await child.stop()


def _create(bootstrap, topic):
    admin = _until_in_sync(bootstrap)
    admin.create_topics([topic])[topic.topic].result(_DEADLINE_S)
    _until_in_sync(bootstrap, topic.topic)


def _until_in_sync(bootstrap, *expected):
    admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})

    def in_sync():
        cluster = admin.list_topics(timeout=10)
        sizes = {
            len(each.isrs)
            for topic in cluster.topics.values()
            for each in topic.partitions.values()
        }
        return cluster.topics.keys() >= set(expected) and sizes | {len(cluster.brokers)} == {
            len(_BROKERS)
        }

    eventually_sync(in_sync, timeout_s=_DEADLINE_S, interval_s=0.3)
    return admin


def _producer(bootstrap, refresh_ms=300_000):
    return Producer(
        {
            "bootstrap.servers": bootstrap,
            "acks": "all",
            "linger.ms": 0,
            "socket.nagle.disable": True,
            "retry.backoff.max.ms": 100,
            "topic.metadata.refresh.interval.ms": refresh_ms,
            "log_level": 0,
        }
    )


def _send_s(producer, topic, partitions):
    """Seconds until one record in each partition is acknowledged."""
    errors = []
    started = time.perf_counter()
    for number in partitions:
        producer.produce(
            topic,
            bytes(load.RECORD_BYTES),
            partition=number,
            on_delivery=lambda error, _: errors.append(error),
        )
    if producer.flush(_DEADLINE_S) or any(errors):
        raise KafkaException(f"{topic}: not acknowledged: {set(errors)}")
    return time.perf_counter() - started


def _scaled(count):
    return max(1, round(count * _SCALE))
