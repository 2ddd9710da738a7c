"""Transactions per second on three broker nodes and on three brokers of Apache Kafka.

Each transaction writes one record to each of three partitions with three replicas, through librdkafka.
Coordinator state has one copy on both sides; PostgreSQL fsyncs it and Kafka does not.
AQUIFER_BENCH_SCALE below 1 shrinks the run for a smoke test.
"""

import asyncio
import statistics
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from aquifer_standalone.kafka.installation import KafkaUnavailableError
from bench import load
from bench.replication import _apache_kafka, _broker_nodes, _create, _scaled
from confluent_kafka import Producer
from confluent_kafka.admin import NewTopic
from rich.console import Console

_PARTITIONS = 3
_PRODUCERS = (8, 1)
_DEADLINE_S = 120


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
        **{f"{name}_over_kafka": ours[name] / value for name, value in kafka.items()},
    }


async def _measure_cluster(start):
    with tempfile.TemporaryDirectory(prefix="aquifer-bench-") as folder:
        async with start(Path(folder)) as (bootstrap, _):
            return await asyncio.to_thread(_rates, bootstrap)


def _rates(bootstrap):
    _create(bootstrap, NewTopic("load", _PARTITIONS, 3))
    producers = [_producer(bootstrap, number) for number in range(max(_PRODUCERS))]
    # Warms up the JVM.
    _rate(producers, _scaled(20))
    return {
        f"commits_s_{count}_producers": statistics.median(
            _rate(producers[:count], _scaled(3)) for _ in range(_scaled(3))
        )
        for count in _PRODUCERS
    }


def _producer(bootstrap, number):
    producer = Producer(
        {
            "bootstrap.servers": bootstrap,
            "transactional.id": f"bench-{number}",
            "linger.ms": 0,
            # The default of 100 ms would dominate Kafka's figure.
            "retry.backoff.ms": 5,
            "socket.nagle.disable": True,
            "log_level": 0,
        }
    )
    producer.init_transactions(_DEADLINE_S)
    return producer


def _rate(producers, duration_s):
    started = time.perf_counter()

    def run(producer):
        commits = 0
        while time.perf_counter() - started < duration_s:
            producer.begin_transaction()
            for number in range(_PARTITIONS):
                producer.produce("load", bytes(load.RECORD_BYTES), partition=number)
            producer.commit_transaction(_DEADLINE_S)
            commits += 1
        return commits

    with ThreadPoolExecutor(len(producers)) as threads:
        return sum(threads.map(run, producers)) / (time.perf_counter() - started)
