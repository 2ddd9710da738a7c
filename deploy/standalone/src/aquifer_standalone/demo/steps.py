"""The steps that the demos share, with their output.

An `Outcome` has the digest of each partition's records as a client produced or consumed them, and
the time taken.
"""

import asyncio
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from aquifer_admin.terminal.escaping import EscapingConsole
from aquifer_rpc.process.paths import exists
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
from confluent_kafka.cimpl import NewTopic
from rich.progress import (
    BarColumn,
    DownloadColumn,
    Progress,
    TextColumn,
    TimeElapsedColumn,
    TransferSpeedColumn,
)

from aquifer_standalone.demo.dataset import MIB, Line, repeated
from aquifer_standalone.demo.tiers import TierWatch, tiers_table
from aquifer_standalone.demo.traffic import Outcome, consume, produce

CLIENT_S: Final = 30.0
_ERRORS: Final = 3
"""librdkafka's log level; hides warnings about transient errors."""
_DEADLINE_S: Final = 180.0
_MIN_WIDTH: Final = 120
_MIN_SEGMENTS: Final = 3
_MAX_SEGMENT_MIB: Final = 8
_LOCAL_RETENTION: Final = {"local.retention.bytes": "1"}

console = EscapingConsole()
if not console.is_terminal:
    console = EscapingConsole(width=_MIN_WIDTH)


@contextmanager
def data_folder(given: Path | None) -> Iterator[Path]:
    """The user's folder, or a temporary one.

    Raises:
        ValueError: the user's folder already holds a cluster.
    """
    if given is None:
        with tempfile.TemporaryDirectory(prefix="aquifer-") as name:
            yield Path(name)
    elif any(exists(given / name) for name in ("postgres", "backends.json")):
        raise ValueError(f"{given} already holds a cluster; give the demo a new --data folder")
    else:
        yield given


def plan_sizes(wanted_bytes: int, partitions: int) -> tuple[int, int]:
    """The bytes to produce and a `segment.bytes` with which every partition rolls several times."""
    segments = partitions * _MIN_SEGMENTS
    total_bytes = max(wanted_bytes, segments * MIB)
    return total_bytes, min(total_bytes // segments // MIB, _MAX_SEGMENT_MIB) * MIB


def create_topic(
    bootstrap: str, topic: str, partitions: int, *, replicas: int, segment_bytes: int
) -> None:
    """Creates a tiered topic and prints its configuration."""
    config = {
        "remote.storage.enable": "true",
        "segment.bytes": str(segment_bytes),
        "retention.ms": "-1",
        "min.insync.replicas": str(min(2, replicas)),
    }
    admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": _ERRORS})
    new = NewTopic(topic, partitions, replicas, config=config)
    for future in admin.create_topics([new], request_timeout=CLIENT_S).values():
        future.result(CLIENT_S)
    console.print(f"topic [bold]{topic}[/]: {partitions} partitions, replication factor {replicas}")
    console.print(f"  {short_config(config)}")


def set_topic_config(bootstrap: str, topic: str, config: dict[str, str]) -> None:
    """Sets configs of a topic."""
    entries = [
        ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET)
        for key, value in config.items()
    ]
    resource = ConfigResource(ConfigResource.Type.TOPIC, topic, incremental_configs=entries)
    admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": _ERRORS})
    for future in admin.incremental_alter_configs([resource]).values():
        future.result(CLIENT_S)


def short_config(config: dict[str, str]) -> str:
    """Configs in one line."""
    return " ".join(f"{key}={value}" for key, value in config.items())


async def produce_lines(
    bootstrap: str, topic: str, lines: list[Line], *, partitions: int, base_ms: int, min_bytes: int
) -> Outcome:
    """Produce the lines repeatedly up to the given size, and print the rate."""
    with _bar() as bar:
        task = bar.add_task("produce (librdkafka, idempotent)", total=min_bytes)
        outcome = await asyncio.to_thread(
            produce,
            bootstrap,
            topic,
            repeated(lines, min_bytes),
            partitions=partitions,
            base_ms=base_ms,
            progress=lambda sent_bytes: bar.update(
                task, completed=sent_bytes, total=max(sent_bytes, min_bytes)
            ),
        )
    console.print(figures("produced", outcome))
    return outcome


async def consume_all(
    bootstrap: str, topic: str, produced: Outcome, cold_below: dict[int, int], group: str = "demo"
) -> Outcome:
    """Consumes everything in `produced` from offset 0, prints the rate, and returns what was consumed.

    `cold_below` has each partition's first local offset. The records below it are counted as read
    from the object store.
    """
    with _bar() as bar:
        task = bar.add_task("consume from offset 0 (consumer group)", total=produced.size_bytes)
        outcome = await asyncio.to_thread(
            consume,
            bootstrap,
            topic,
            f"{group}-{os.getpid()}",
            produced.end_offsets,
            cold_below=cold_below,
            progress=lambda read_bytes: bar.update(task, completed=read_bytes),
        )
    console.print(figures("consumed", outcome))
    return outcome


def figures(verb: str, outcome: Outcome, client: str = "Python") -> str:
    """Amount and rate in one line."""
    return (
        f"{verb} {outcome.records:,} records, {outcome.size_bytes / 1e6:,.0f} MB of keys and values"
        f" in {outcome.seconds:.1f} s: [bold]{outcome.mb_per_s:,.0f} MB/s[/],"
        f" {outcome.records / outcome.seconds:,.0f} records/s through {client}"
    )


async def show_copying(tiers: TierWatch, produced: Outcome) -> None:
    """Shows a progress bar until every rolled segment is remote, and then prints the size of each tier."""
    ends = produced.end_offsets
    with _bar() as bar:
        task = bar.add_task("copy to the object store")
        async for states in tiers.until(
            lambda states: all(
                s.log_end_offset == ends[s.partition] and not s.copy_lag_bytes for s in states
            ),
            timeout_s=_DEADLINE_S,
        ):
            remote = sum(s.remote_bytes for s in states)
            lag = sum(s.copy_lag_bytes for s in states)
            bar.update(task, completed=remote, total=remote + lag)
    console.print(
        tiers_table("All rolled segments are remote, and still local", await tiers.read())
    )


async def show_local_retention(bootstrap: str, topic: str, tiers: TierWatch) -> dict[int, int]:
    """Lowers the topic's local retention, and waits until the brokers delete their tiered segments.

    It prints the size of each tier, and returns each partition's first local offset.
    """
    await asyncio.to_thread(set_topic_config, bootstrap, topic, _LOCAL_RETENTION)
    with console.status("local retention deletes the copied segments"):
        async for _ in tiers.until(
            lambda states: all(s.local_log_start_offset > s.highest_remote_offset for s in states),
            timeout_s=_DEADLINE_S,
        ):
            pass
    after = await tiers.read()
    console.print(tiers_table(f"After {short_config(_LOCAL_RETENTION)}", after))
    return {state.partition: state.local_log_start_offset for state in after}


def compare(produced: Outcome, consumed: Outcome) -> bool:
    """Prints and returns whether the consumed records equal the produced ones."""
    same = True
    for number, digest in produced.digests.items():
        other = consumed.digests[number]
        equal = digest.hexdigest() == other.hexdigest()
        same &= equal
        verdict = "[green]equal" if equal else f"[red]DIFFERENT: {other.hexdigest()[:16]}"
        console.print(
            f"  partition {number}: {digest.records:,} records, offset, timestamp, key and value"
            f" digest {digest.hexdigest()[:16]} {verdict}"
        )
    return same


def say_where_bytes_came_from(consumed: Outcome) -> None:
    """Prints how many of the consumed bytes came from each tier."""
    cold, total = consumed.cold_bytes, consumed.size_bytes
    console.print(
        f"read from the object store: {cold / 1e6:,.0f} MB ({cold / total:.0%}),"
        f" from broker disks: {(total - cold) / 1e6:,.0f} MB"
    )


def _bar() -> Progress:
    return Progress(
        TextColumn("{task.description:<40}"),
        BarColumn(),
        DownloadColumn(),
        TransferSpeedColumn(),
        TimeElapsedColumn(),
        console=console,
        transient=True,
    )
