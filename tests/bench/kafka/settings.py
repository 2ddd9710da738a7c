"""Apache Kafka with the plugin and a distant store, once with Kafka's defaults and once with the
settings that we print.

* backfill: tiering is enabled on 1,000 partitions with a segment of 200 KB each;
* thousand: one consumer reads those from the bucket;
* replay: four consumers read 60 partitions of 4 MB at the same time.

The second also has 32 threads for copies. The consumers are librdkafka. They go on after an error,
which is counted.
"""

import asyncio
import time

from aquifer_admin.health.kafka_limits import ADVISED
from aquifer_rpc.kafka_reports import COPIERS
from bench import load
from bench.far.relay import FAR, Relay
from bench.kafka.plugin import running_sides
from confluent_kafka import Consumer, TopicPartition

_READ_S = 60
_RETENTION_CHECK = {
    "log.retention.check.interval.ms": "2000",
    "remote.log.manager.task.interval.ms": "5000",
}
"""The usual 500 ms of the benchmarks would keep a core busy with so many partitions."""


async def measure():
    found = {}
    for name, properties in (("default", dict.fromkeys(ADVISED)), ("advised", {COPIERS: "32"})):
        found |= {f"{name}_{key}": value for key, value in (await measure_with(properties)).items()}
    return found


async def measure_with(properties):
    relay = Relay()
    properties = {**_RETENTION_CHECK, **properties}
    async with running_sides(relay, names=["kafka"], properties=properties) as (_, sides):
        if not sides:
            return {}
        [side] = sides
        relay.use(FAR)
        ends, _ = await _tiered(side, "replay", 60, 4_000_000)
        figures = await _read(side, "replay", ends, consumers=4)
        ends, figures["backfill_s"] = await _tiered(side, "thousand", 1000, 200_000)
        return figures | await _read(side, "thousand", ends, consumers=1)


async def _tiered(side, topic, partitions, partition_bytes):
    """Returns the end offsets, and the time from enabling tiering until all is copied."""
    await asyncio.to_thread(load.create_topic, side.bootstrap, topic, partitions, {})
    total_bytes = partitions * partition_bytes
    await asyncio.to_thread(load.produce, side.bootstrap, topic, partitions, total_bytes)
    started = time.perf_counter()
    # Local retention also rolls the active segments.
    config = {"remote.storage.enable": "true", "local.retention.ms": "1"}
    await asyncio.to_thread(load.set_topic_config, side.bootstrap, topic, config)
    ends = await side.copied(topic, partitions, poll_s=1)
    seconds = time.perf_counter() - started
    await side.dropped(topic, ends)
    return ends, seconds


async def _read(side, topic, ends, consumers):
    started = time.perf_counter()
    reads = [asyncio.to_thread(_consume, side.bootstrap, topic, ends) for _ in range(consumers)]
    records, errors = map(sum, zip(*await asyncio.gather(*reads), strict=True))
    rate = records * load.RECORD_BYTES / 1e6 / (time.perf_counter() - started)
    return {f"{topic}_mb_s": rate, f"{topic}_errors": errors}


def _consume(bootstrap, topic, ends):
    """Returns the records and errors that a consumer gets until it has all, or for a minute."""
    config = {"group.id": "bench", "fetch.queue.backoff.ms": 10, "log_level": 0}
    consumer = Consumer({"bootstrap.servers": bootstrap, **config})
    consumer.assign([TopicPartition(topic, number, 0) for number in ends])
    records, errors, total, deadline = 0, 0, sum(ends.values()), time.monotonic() + _READ_S
    try:
        while records < total and time.monotonic() < deadline:
            messages = consumer.consume(2000, 0.1)
            failed = sum(message.error() is not None for message in messages)
            records, errors = records + len(messages) - failed, errors + failed
    finally:
        consumer.close()
    return records, errors
