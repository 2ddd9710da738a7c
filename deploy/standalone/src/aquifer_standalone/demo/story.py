"""`aquifer-standalone demo`: tier a replicated topic, kill a leader and read everything back."""

import asyncio
import time
from pathlib import Path
from typing import Final

from confluent_kafka import Consumer, TopicPartition

from aquifer_standalone.backends import Backends, Store
from aquifer_standalone.demo import steps
from aquifer_standalone.demo.dataset import MIB, Line, default_bytes, load_lines, timestamp_ms
from aquifer_standalone.demo.failover import kill_leader, show_metadata_topic
from aquifer_standalone.demo.tiers import ManagerTierWatch, TierWatch
from aquifer_standalone.demo.trace_view import cold_fetch_trace, trace_tree
from aquifer_standalone.stack import Stack, StackSettings
from aquifer_standalone.trace_collector import TraceCollector

TOPIC: Final = "python-sources"
PARTITIONS: Final = 6
_BROKERS: Final = 3


async def run_demo(
    source: Path | None,
    data_dir: Path | None,
    megabytes: int | None,
    store: Store = Store.EMBEDDED,
    *,
    metadata_topic: bool = False,
) -> int:
    """Runs the demo on fresh servers.

    Args:
        source: lines to tier; None for the Python standard library's sources.
        data_dir: where to keep the data afterwards; None for a temporary folder.
        megabytes: minimum amount to tier, in MiB; None chooses by the size of the records.
        store: the object store to start.
        metadata_topic: keep segment metadata in `__remote_log_metadata` instead of PostgreSQL.

    Returns:
        0 if every record was read back unchanged, otherwise 1.
    """
    lines = await asyncio.to_thread(load_lines, source)
    wanted_bytes = default_bytes(lines) if megabytes is None else megabytes * MIB
    with steps.data_folder(data_dir) as folder:
        async with TraceCollector() as collector:
            started = time.monotonic()
            settings = StackSettings(
                data_dir=folder,
                brokers=_BROKERS,
                coordinators=0,
                backends=Backends(store=store),
                metadata_topic=metadata_topic,
                otlp_endpoint=collector.endpoint,
                manager={"AQUIFER_MANAGER_TASK_INTERVAL_MS": "1000"},
            )
            async with Stack(settings) as stack:
                settings.backends.record(folder)
                count = len(stack.supervisor.status())
                steps.console.rule("[bold]Aquifer: a Kafka log out to object storage and back")
                steps.console.print(
                    f"{count} processes ready in {time.monotonic() - started:.1f} s"
                )
                if metadata_topic:
                    await show_metadata_topic(stack)
                async with ManagerTierWatch.open(stack, TOPIC, PARTITIONS) as tiers:
                    return await _story(stack, tiers, collector, lines, wanted_bytes)


async def _story(
    stack: Stack, tiers: TierWatch, collector: TraceCollector, lines: list[Line], wanted_bytes: int
) -> int:
    """Produces and tiers a topic, kills a leader, and reads everything back. Returns the exit code."""
    base_ms = time.time_ns() // 1_000_000
    min_bytes, segment_bytes = steps.plan_sizes(wanted_bytes, PARTITIONS)
    await asyncio.to_thread(
        steps.create_topic,
        stack.bootstrap,
        TOPIC,
        PARTITIONS,
        replicas=_BROKERS,
        segment_bytes=segment_bytes,
    )
    produced = await steps.produce_lines(
        stack.bootstrap, TOPIC, lines, partitions=PARTITIONS, base_ms=base_ms, min_bytes=min_bytes
    )
    await steps.show_copying(tiers, produced)
    await steps.show_local_retention(stack.bootstrap, TOPIC, tiers)
    bootstrap = await kill_leader(stack, TOPIC, tiers)
    local_starts = {state.partition: state.local_log_start_offset for state in await tiers.read()}
    consumed = await steps.consume_all(bootstrap, TOPIC, produced, local_starts)
    same = steps.compare(produced, consumed)
    steps.say_where_bytes_came_from(consumed)
    lookup_ok = await asyncio.to_thread(_lookup, bootstrap, base_ms, local_starts)
    steps.console.print(trace_tree(await cold_fetch_trace(collector)))
    ok = same and lookup_ok
    steps.console.rule("[bold green]everything came back as it was" if ok else "[bold red]FAILED")
    return 0 if ok else 1


def _lookup(bootstrap: str, base_ms: int, local_starts: dict[int, int]) -> bool:
    """Looks up a remote record by its timestamp, and returns whether the broker's answer is right.

    `local_starts` has each partition's first local offset. The records below it are only remote.
    The lookup uses the partition with the most such records, and the timestamp of the middle one.
    Neighbouring records share a timestamp, so the right answer is the first offset that has it.
    """
    partition = max(local_starts, key=lambda number: local_starts[number])
    local_start = local_starts[partition]
    middle = local_start // 2
    at_ms = timestamp_ms(base_ms, middle)
    expected = next(n for n in range(middle + 1) if timestamp_ms(base_ms, n) == at_ms)
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "demo-lookup"})
    try:
        asked = [TopicPartition(TOPIC, partition, at_ms)]
        answer = consumer.offsets_for_times(asked, timeout=steps.CLIENT_S)[0]
    finally:
        consumer.close()
    right = answer.offset == expected
    steps.console.print(
        f"offset of timestamp {at_ms} in the cold part of partition {partition}: {answer.offset:,}"
        + (" [green]right" if right else f" [red]WRONG, expected {expected:,}")
    )
    return right
