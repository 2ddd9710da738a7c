"""`aquifer-standalone demo-kafka`: a real Apache Kafka broker tiers a log through the plugin.

The log is read back from Kafka, and then from a read replica, which serves only tiered records.
Finally a link, which copies a topic with its offsets, moves it to one of Aquifer's own brokers.
"""

import asyncio
import shlex
import sys
import time
from pathlib import Path
from typing import Final

from aquifer_core.ids import KafkaUuid
from confluent_kafka import TopicCollection
from confluent_kafka.admin import AdminClient

from aquifer_standalone.demo.dataset import MIB, Line, load_lines, repeated
from aquifer_standalone.demo.java_consumer import consume_with_java
from aquifer_standalone.demo.kafka_tiers import KafkaTierWatch
from aquifer_standalone.demo.steps import (
    CLIENT_S,
    compare,
    console,
    consume_all,
    create_topic,
    data_folder,
    figures,
    plan_sizes,
    produce_lines,
    say_where_bytes_came_from,
    show_copying,
    show_local_retention,
)
from aquifer_standalone.demo.trace_view import plugin_fetch_trace, trace_tree
from aquifer_standalone.demo.traffic import Outcome, digests_below
from aquifer_standalone.kafka.cluster import KafkaCluster, KafkaSettings, name_of
from aquifer_standalone.kafka.installation import install
from aquifer_standalone.kafka.plugin import plugin_jar
from aquifer_standalone.kafka.tools import KafkaTools
from aquifer_standalone.programs import run_program
from aquifer_standalone.read_replica import ReadReplica, ReplicaSettings
from aquifer_standalone.stack import STATELESS, Stack, StackSettings
from aquifer_standalone.trace_collector import TraceCollector

TOPIC: Final = "python-sources"
PARTITIONS: Final = 3
_QUICK: Final = {
    "remote.log.manager.task.interval.ms": "1000",
    "log.retention.check.interval.ms": "1000",
    "log.initial.task.delay.ms": "1000",
    "log.segment.delete.delay.ms": "1000",
}
_PROMOTION_S: Final = 600.0
_COMMAND_S: Final = _PROMOTION_S + 60


async def run_kafka_demo(data_dir: Path | None, megabytes: int, version: str) -> int:
    """Runs the demo on fresh servers.

    Args:
        data_dir: where to keep the data afterwards; None for a temporary folder.
        megabytes: minimum amount to tier, in MiB.
        version: release of Apache Kafka.

    Returns:
        0 if all clients read every record back unchanged, otherwise 1.

    Raises:
        KafkaUnavailableError: JDK 25 or Maven 3.10 is missing.
    """
    with console.status(f"fetching Apache Kafka {version} and building the plugin"):
        installation, plugin = await install(version), await plugin_jar()
    lines = await asyncio.to_thread(load_lines, None)
    with data_folder(data_dir) as folder:
        async with TraceCollector() as collector:
            started = time.monotonic()
            settings = StackSettings(
                data_dir=folder,
                # Aquifer's own broker stays stopped until `_move` moves the topic to it.
                brokers=1,
                stopped_brokers=(1,),
                broker=STATELESS,
                otlp_endpoint=collector.endpoint,
                kafka=KafkaSettings(installation=installation, plugin=plugin, properties=_QUICK),
            )
            async with Stack(settings) as stack:
                assert stack.kafka is not None
                count = len(stack.supervisor.status())
                console.rule(f"[bold]Apache Kafka {version} on Aquifer")
                console.print(f"{count} processes ready in {time.monotonic() - started:.1f} s")
                produced = await _story(stack, stack.kafka, lines, megabytes * MIB)
                console.print(trace_tree(await plugin_fetch_trace(collector)))
                ok = produced is not None and await _move(stack, stack.kafka, produced)
    console.rule("[bold green]everything came back as it was" if ok else "[bold red]FAILED")
    return 0 if ok else 1


async def _story(
    stack: Stack, cluster: KafkaCluster, lines: list[Line], wanted_bytes: int
) -> Outcome | None:
    """Produces and tiers a topic, and reads it back with librdkafka, with Java and from a read replica.

    Returns what was produced, or None if a client did not get it back or a segment failed its
    check.
    """
    base_ms = time.time_ns() // 1_000_000
    min_bytes, segment_bytes = plan_sizes(wanted_bytes, PARTITIONS)
    await asyncio.to_thread(
        create_topic, cluster.bootstrap, TOPIC, PARTITIONS, replicas=1, segment_bytes=segment_bytes
    )
    produced = await produce_lines(
        cluster.bootstrap, TOPIC, lines, partitions=PARTITIONS, base_ms=base_ms, min_bytes=min_bytes
    )
    ends = produced.end_offsets
    topic_id = await asyncio.to_thread(_topic_id, cluster.bootstrap)
    async with KafkaTierWatch.open(stack, TOPIC, topic_id, ends) as tiers:
        await show_copying(tiers, produced)
        local_starts = await show_local_retention(cluster.bootstrap, TOPIC, tiers)
    consumed = await consume_all(cluster.bootstrap, TOPIC, produced, local_starts)
    same = compare(produced, consumed)
    say_where_bytes_came_from(consumed)
    same &= await _consume_with_java(stack, cluster, produced, ends)
    if not (same and await _show_segments(stack)):
        return None
    # A read replica serves only the tiered records, which are those below each local log start.
    # Their expected digests are computed again from the input.
    tiered_digests = digests_below(repeated(lines, min_bytes), base_ms, local_starts)
    same = await _read_from_replica(
        stack, Outcome(digests=tiered_digests, seconds=produced.seconds)
    )
    return produced if same else None


async def _read_from_replica(stack: Stack, history: Outcome) -> bool:
    """Stops Kafka, and returns whether a read replica serves exactly the tiered records in `history`."""
    replica = ReadReplica(stack, ReplicaSettings())
    with console.status("stop Apache Kafka, and start a read replica"):
        await stack.supervisor.child(name_of(1)).stop()
        await replica.start()
    console.print("Apache Kafka is stopped; a read replica serves what it has tiered")
    same = compare(history, await consume_all(replica.bootstrap, TOPIC, history, {}))
    await replica.stop()
    return same


async def _move(stack: Stack, cluster: KafkaCluster, produced: Outcome) -> bool:
    """Moves the topic from Apache Kafka to a stateless broker, using `aquifer link` commands.

    It then stops Kafka, and returns whether the stateless broker serves all produced records.
    """
    console.rule("[bold]Move to Aquifer's brokers, with the same offsets")
    kafka = stack.supervisor.child(name_of(1))
    with console.status("start Apache Kafka again, and a stateless broker"):
        await asyncio.gather(kafka.start(), stack.start_broker(1))
    service_options = (
        "--metadata",
        stack.address("metadata"),
        "--storage",
        stack.address("storage"),
    )
    for arguments in (
        ("create", "kafka", "--source", cluster.bootstrap, "--topics", TOPIC),
        ("promote", "kafka", "--clients-stopped", "--wait", f"{_PROMOTION_S:.0f}s"),
        ("status", "kafka"),
        ("delete", "kafka"),
    ):
        if not await _aquifer("link", *arguments, *service_options):
            return False
    await kafka.stop()
    console.print("Apache Kafka is stopped; the topic is a coordinated one now, and takes writes")
    return compare(produced, await consume_all(stack.bootstrap, TOPIC, produced, {}, group="moved"))


async def _consume_with_java(
    stack: Stack, cluster: KafkaCluster, produced: Outcome, ends: dict[int, int]
) -> bool:
    """Reads the topic with Kafka's console consumer, and returns whether it equals `produced`."""
    tools = KafkaTools(cluster.settings.installation, cluster.bootstrap)
    scratch = stack.settings.data_dir / "console-consumer.out"
    with console.status("consume from offset 0 (Java console consumer)"):
        consumed = await consume_with_java(tools, TOPIC, ends, scratch)
    scratch.unlink()
    console.print(figures("consumed", consumed, "Java"))
    return compare(produced, consumed)


async def _show_segments(stack: Stack) -> bool:
    """List and verify the remote segments with the `aquifer` command."""
    service_options = (
        "--metadata",
        stack.address("metadata"),
        "--storage",
        stack.address("storage"),
    )
    listed = await _aquifer("segments", "list", TOPIC, "--partition", "0", *service_options)
    verified = await _aquifer("segments", "verify", "--topic", TOPIC, *service_options, quiet=True)
    console.print(
        "every checksum of every segment: " + ("[green]right[/]" if verified else "[red]WRONG[/]")
    )
    return listed and verified


async def _aquifer(*arguments: str, quiet: bool = False) -> bool:
    """Runs the `aquifer` command, and returns whether it succeeded. With `quiet`, only a failure is printed."""
    if not quiet:
        console.print(
            f"$ aquifer {shlex.join(arguments)}", style="bold", markup=False, soft_wrap=True
        )
    ended = await run_program(
        (sys.executable, "-m", "aquifer_admin", *arguments), timeout_s=_COMMAND_S
    )
    if not quiet or ended.exit_code:
        console.out_lines(ended.output.decode(errors="backslashreplace").rstrip())
    return ended.exit_code == 0


def _topic_id(bootstrap: str) -> KafkaUuid:
    admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 3})
    [future] = admin.describe_topics(TopicCollection([TOPIC]), request_timeout=CLIENT_S).values()
    # librdkafka uses a different base64 alphabet from Kafka.
    text = str(future.result(CLIENT_S).topic_id).translate(str.maketrans("+/", "-_"))
    return KafkaUuid.parse(text)
