"""The same load on several sides in turn: each produces, reads locally, copies, drops the local
part and reads it cold.
"""

import asyncio
import os
import statistics
import time
from collections.abc import Mapping, Sequence
from typing import Final

from bench import load
from bench.kafka.sides import Side
from bench.rounds import round_count, with_range
from confluent_kafka import Consumer, TopicPartition

TOTAL_BYTES: Final = 256 * 1024 * 1024
SEGMENT_BYTES: Final = 32 * 1024 * 1024
PARTITIONS: Final = 4
WARM_UP_ROUNDS: Final = 2
FIRST_BYTES: Final = 41
_GIB: Final = 1024**3
_DEADLINE_S: Final = 300.0

Found = Mapping[str, float]


async def measure_sides(sides: Sequence[Side]) -> dict[str, list[Found]]:
    """Figures of every round of every side, by its name.

    The order of sides rotates between rounds. Every side first gets uncounted warm-up rounds,
    which the JVM needs, also for seeks.
    """
    found: dict[str, list[Found]] = {side.name: [] for side in sides}
    for number in range(WARM_UP_ROUNDS + round_count()):
        for side in sides if number % 2 else reversed(sides):
            figures = await _round(side, f"{side.name}-{number}", TOTAL_BYTES)
            first = await _first_bytes(side, f"{side.name}-first-{number}")
            if number >= WARM_UP_ROUNDS:
                found[side.name].append({**figures, **first})
    return found


def median(rounds: Sequence[Found], figure: str) -> float:
    """The median of a figure over the rounds that have it."""
    return statistics.median(each[figure] for each in rounds if figure in each)


def ratio(name: str, over: Sequence[Found], under: Sequence[Found], figure: str) -> Found:
    """The median and the range of the per-round ratios between two sides."""
    found = [a[figure] / b[figure] for a, b in zip(over, under, strict=True) if figure in a]
    return with_range(name, found)


async def _round(side: Side, topic: str, total_bytes: int) -> Found:
    figures = {"produce_mb_s": await _produced(side, topic, total_bytes)}
    count = total_bytes // load.RECORD_BYTES
    ends = {number: (count - number - 1) // PARTITIONS + 1 for number in range(PARTITIONS)}
    local = await asyncio.to_thread(load.consume, side.bootstrap, topic, ends)
    starts, of_copy = await tiered(side, topic)
    cpu_s = side.cpu_s()
    cold = await asyncio.to_thread(load.consume, side.bootstrap, topic, starts)
    cpu_s = side.cpu_s() - cpu_s
    return {
        **figures,
        **of_copy,
        "local_consume_mb_s": local,
        "cold_consume_mb_s": cold,
        "cold_cpu_s_per_gib": cpu_s * _GIB / _bytes(starts),
    }


async def _first_bytes(side: Side, topic: str) -> Found:
    """Uses an unread topic, so that the caches are cold."""
    await _produced(side, topic, TOTAL_BYTES)
    starts, _ = await tiered(side, topic)
    first = await asyncio.to_thread(_first_bytes_ms, side.bootstrap, topic, starts)
    return {"first_byte_ms_p50": statistics.median(first)}


async def _produced(side: Side, topic: str, total_bytes: int) -> float:
    config = {"segment.bytes": str(SEGMENT_BYTES)}
    await asyncio.to_thread(load.create_topic, side.bootstrap, topic, PARTITIONS, config)
    return await asyncio.to_thread(load.produce, side.bootstrap, topic, PARTITIONS, total_bytes)


async def tiered(
    side: Side, topic: str, partitions: int = PARTITIONS
) -> tuple[dict[int, int], Found]:
    """Enables tiering, waits until all rolled segments are remote, then until they are only there.

    Returns: partition -> first local offset, and the figures of the copy.
    """
    await asyncio.to_thread(os.sync)  # or writeback would slow whichever side comes next
    started, cpu_s = time.perf_counter(), side.cpu_s()
    await _set(side, topic, "remote.storage.enable", "true")
    starts = await side.copied(topic, partitions)
    seconds, cpu_s = time.perf_counter() - started, side.cpu_s() - cpu_s
    await _set(side, topic, "local.retention.bytes", "1")
    await side.dropped(topic, starts)
    await asyncio.to_thread(os.sync)
    return starts, {
        "copy_mb_s": _bytes(starts) / 1e6 / seconds,
        "copy_cpu_s_per_gib": cpu_s * _GIB / _bytes(starts),
    }


async def _set(side: Side, topic: str, key: str, value: str) -> None:
    await asyncio.to_thread(load.set_topic_config, side.bootstrap, topic, {key: value})


def _bytes(ends: Mapping[int, int]) -> int:
    """Bytes of the values below these offsets."""
    return sum(ends.values()) * load.RECORD_BYTES


def _first_bytes_ms(bootstrap: str, topic: str, starts: Mapping[int, int]) -> list[float]:
    """Time from asking for a cold offset to its record, for offsets spread over the log; the first is not counted.

    Go backwards, so that read-ahead never covers the next offset.
    """
    partitions = [(number, number % len(starts)) for number in reversed(range(FIRST_BYTES))]
    return seeks_ms(bootstrap, topic, [(p, starts[p] * n // FIRST_BYTES) for n, p in partitions])


def seeks_ms(bootstrap: str, topic: str, positions: Sequence[tuple[int, int]]) -> list[float]:
    """Back-to-back seeks of one consumer, but the first. Each also waits for the fetch that is in flight."""
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "bench"})
    found = []
    try:
        for partition, offset in positions:
            begun = time.perf_counter()
            consumer.assign([TopicPartition(topic, partition, offset)])
            deadline = begun + _DEADLINE_S
            while (message := consumer.poll(1.0)) is None or message.error() is not None:
                if time.perf_counter() > deadline:
                    raise TimeoutError(f"offset {offset} of {topic}-{partition} did not come")
            found.append(1000 * (time.perf_counter() - begun))
    finally:
        consumer.close()
    return found[1:]
