"""How long a new, empty, stateless broker takes to serve coordinated partitions, from the start of its process."""

import asyncio
import statistics
import tempfile
import time
from datetime import timedelta
from pathlib import Path

from aquifer_broker.protocol.versions import ApiKey
from aquifer_standalone.stack import STATELESS, Stack, StackSettings
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually

PARTITIONS = 1_000
_ROUNDS = 3
_DEADLINE_S = 120


async def measure() -> dict[str, float]:
    """Medians. Each partition has a record that is not tiered, and the previous broker has stopped."""
    with tempfile.TemporaryDirectory() as folder:
        settings = StackSettings(
            data_dir=Path(folder), store_fsync=False, brokers=1, broker=STATELESS
        )
        async with Stack(settings) as stack:
            await asyncio.to_thread(_fill, stack.bootstrap)
            rounds = [await _replace(stack) for _ in range(_ROUNDS)]
    return {name: statistics.median(each[name] for each in rounds) for name in rounds[0]}


def _fill(bootstrap: str) -> None:
    client = {"bootstrap.servers": bootstrap, "log_level": 0}
    admin = AdminClient(client)
    admin.create_topics([NewTopic("t", PARTITIONS)])["t"].result(_DEADLINE_S)
    producer = Producer(client | {"enable.idempotence": False})
    for partition in range(PARTITIONS):
        producer.produce("t", bytes(1_000), partition=partition)
    assert not producer.flush(_DEADLINE_S)


async def _replace(stack: Stack) -> dict[str, float]:
    await stack.remove_broker(*stack.brokers)
    # Lets the services finish with the departure.
    await asyncio.sleep(5)
    started_s = time.monotonic()
    await stack.add_broker()
    ready_s = time.monotonic() - started_s
    unread = set(range(PARTITIONS))
    async with KafkaWire(int(stack.bootstrap.rpartition(":")[2])) as wire:

        async def all_are_read() -> bool:
            wanted = [
                {"partition": n, "fetch_offset": 0, "partition_max_bytes": 1 << 20} for n in unread
            ]
            request = {
                "max_wait": timedelta(milliseconds=500),
                "min_bytes": 1,
                "topics": [{"topic": "t", "partitions": wanted}],
                "forgotten_topics_data": [],
            }
            [topic] = (await wire.ask(ApiKey.FETCH, 12, request)).responses
            unread.difference_update(
                each.partition_index for each in topic.partitions if each.records
            )
            return not unread

        await eventually(all_are_read, _DEADLINE_S, 0.1)
    return {"ready_s": ready_s, "all_read_s": time.monotonic() - started_s}
