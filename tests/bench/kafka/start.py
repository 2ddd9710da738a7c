"""How soon a restarted broker with 5,000 tiered partitions serves cold reads: with the plugin's
metadata manager, and with Kafka's own.

Each side really copies one segment of each partition. After a restart, a client reads 100
partitions from the bucket, and repeats each read until it succeeds. AQUIFER_BENCH_PARTITIONS sets
another size.
"""

import asyncio
import os
import tempfile
import time
from collections.abc import Mapping, Sequence
from datetime import timedelta
from pathlib import Path
from typing import Final

from aquifer_broker.protocol.versions import ApiKey
from aquifer_standalone.kafka.cluster import KafkaSettings, name_of
from aquifer_standalone.kafka.installation import install
from aquifer_standalone.kafka.plugin import plugin_jar
from aquifer_standalone.stack import Stack, StackSettings
from bench import load
from bench.rounds import round_count, round_ratios, with_range
from confluent_kafka import Producer
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually
from kio.schema.errors import ErrorCode

_PARTITIONS_OF_TOPIC: Final = 100
_SAMPLE: Final = 100
_CONNECTIONS: Final = 4
_DEADLINE_S: Final = 1200.0
_RETRY_S: Final = 0.1
_FETCH_VERSION: Final = 12
_JVM: Final = ("-Xms1g", "-Xmx1g", "-XX:+UseSerialGC")
_BROKER: Final = {"log.retention.check.interval.ms": "5000", "log.initial.task.delay.ms": "1000"}
_TOPIC: Final = {"local.retention.ms": "1", "segment.index.bytes": "4096"}
_KAFKAS_OWN: Final = {
    "remote.log.metadata.manager.class.name": (
        "org.apache.kafka.server.log.remote.metadata.storage.TopicBasedRemoteLogMetadataManager"
    ),
    "remote.log.metadata.manager.class.path": None,
    "remote.log.metadata.manager.listener.name": "PLAINTEXT",
    "rlmm.config.aquifer.metadata.endpoints": None,
    "rlmm.config.remote.log.metadata.topic.replication.factor": "1",
    "rlmm.config.remote.log.metadata.topic.min.isr": "1",
}

_Partition = tuple[str, int]


async def measure() -> Mapping[str, float]:
    """`ready` counts from when the broker leads its partitions, and `process` from the start of its JVM."""
    count = int(os.environ.get("AQUIFER_BENCH_PARTITIONS", "5000"))
    plugin, own = await _side("plugin", {}, count), await _side("own", _KAFKAS_OWN, count)
    rounds = [ours | theirs for ours, theirs in zip(plugin, own, strict=True)]
    figures = round_ratios(
        rounds,
        [
            (f"{span}_over_own", f"{span}_plugin_s", f"{span}_own_s")
            for span in ("ready", "process")
        ],
    )
    for name in rounds[0]:
        figures |= with_range(name, [found[name] for found in rounds])
    return figures | {"partitions": count}


async def _side(
    name: str, properties: Mapping[str, str | None], count: int
) -> list[dict[str, float]]:
    kafka = KafkaSettings(
        installation=await install(),
        plugin=await plugin_jar(),
        properties={**_BROKER, **properties},
        jvm=_JVM,
    )
    partitions = [
        (f"topic-{number // _PARTITIONS_OF_TOPIC}", number % _PARTITIONS_OF_TOPIC)
        for number in range(count)
    ]
    # A step that is prime to the size of a topic spreads the sample over partition numbers too.
    sample = list(dict.fromkeys(partitions[number * 499 % count] for number in range(_SAMPLE)))
    with tempfile.TemporaryDirectory(prefix="aquifer-bench-") as folder:
        settings = StackSettings(
            data_dir=Path(folder), store_fsync=False, brokers=0, kafka=kafka, fsync=False
        )
        async with Stack(settings) as stack:
            await _tier(stack, partitions)
            rounds = []
            for _ in range(round_count()):
                leads_s, ready_s = await _restart(stack, sample)
                rounds.append({f"process_{name}_s": ready_s, f"ready_{name}_s": ready_s - leads_s})
            await stack.supervisor.child(name_of(1)).kill()
    return rounds


async def _tier(stack: Stack, partitions: Sequence[_Partition]) -> None:
    """Leaves offset 0 of each partition only in the bucket.

    Kafka rolls the segment because it is past local retention.
    """
    topics = list(dict.fromkeys(topic for topic, _ in partitions))
    for topic in topics:
        await asyncio.to_thread(load.create_topic, stack.bootstrap, topic, _PARTITIONS_OF_TOPIC, {})
    await asyncio.to_thread(_produce, stack.bootstrap, partitions)
    tiered = _TOPIC | {"remote.storage.enable": "true"}
    for topic in topics:
        await asyncio.to_thread(load.set_topic_config, stack.bootstrap, topic, tiered)
    [log_dir] = stack.kafka.log_dirs(1)
    local = [log_dir / f"{topic}-{number}" / f"{0:020}.log" for topic, number in partitions]
    await eventually(lambda: not any(map(Path.exists, local)), timeout_s=_DEADLINE_S, interval_s=1)


def _produce(bootstrap: str, partitions: Sequence[_Partition]) -> None:
    failures = []
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True})
    for topic, number in partitions:
        producer.produce(
            topic, b"cold", partition=number, on_delivery=lambda error, _: failures.append(error)
        )
    if producer.flush(_DEADLINE_S) or any(failures):
        raise RuntimeError(f"records were not produced: {list(filter(None, failures))[:1]}")


async def _restart(stack: Stack, sample: Sequence[_Partition]) -> tuple[float, float]:
    """The times from the start of the process until it leads a partition, and until all of the sample was read."""
    broker, port = stack.supervisor.child(name_of(1)), int(stack.bootstrap.rpartition(":")[2])
    await broker.stop()
    started = time.monotonic()
    async with asyncio.timeout(_DEADLINE_S), asyncio.TaskGroup() as group:
        group.create_task(broker.start())
        await _fetch_all(port, sample[:1], offset=1)
        leads_s = time.monotonic() - started
        shares = (sample[number::_CONNECTIONS] for number in range(_CONNECTIONS))
        await asyncio.gather(*(_fetch_all(port, share, offset=0) for share in shares))
        return leads_s, time.monotonic() - started


async def _fetch_all(port: int, partitions: Sequence[_Partition], *, offset: int) -> None:
    """Fetches from each partition until that succeeds. Offset 0 is cold, and 1 is the log's end."""
    waiting = list(partitions)
    while waiting:
        try:
            async with KafkaWire(port) as wire:
                while waiting:
                    if await _is_served(wire, waiting[-1], offset):
                        waiting.pop()
                    else:
                        await asyncio.sleep(_RETRY_S)
        except (
            OSError,
            EOFError,
        ):  # also a timeout, while the broker accepts connections but does not serve them
            await asyncio.sleep(_RETRY_S)


async def _is_served(wire: KafkaWire, partition: _Partition, offset: int) -> bool:
    topic, number = partition
    asked = {"partition": number, "fetch_offset": offset, "partition_max_bytes": 1 << 20}
    request = {
        "replica_id": -1,
        "max_wait": timedelta(0),
        "min_bytes": 1,
        "topics": [{"topic": topic, "partitions": [asked]}],
        "forgotten_topics_data": [],
    }
    answer = (await wire.ask(ApiKey.FETCH, _FETCH_VERSION, request)).responses[0].partitions[0]
    return answer.error_code == ErrorCode.none and (offset > 0 or bool(answer.records))
