"""`aquifer-standalone demo-diskless`: the same records as a tiered, a leader-based and a coordinated topic.

The brokers run in three simulated zones. Each topic has a second, *probe* topic of the same kind,
on which latency is measured.
"""

import asyncio
import time
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Final
from uuid import uuid4

from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from aquifer_standalone.demo.costs import ASSUMPTIONS, Measurement, comparison
from aquifer_standalone.demo.dataset import MIB, Line, default_bytes, load_lines, repeated
from aquifer_standalone.demo.failover import kill_leader, replace_all_brokers
from aquifer_standalone.demo.steps import CLIENT_S, compare, console, data_folder, set_topic_config
from aquifer_standalone.demo.tiers import ManagerTierWatch
from aquifer_standalone.demo.traffic import Outcome, consume, probe_latencies_s, produce
from aquifer_standalone.process import ProcessState
from aquifer_standalone.stack import StackSettings
from aquifer_standalone.zones.stack import STORE_DELAY_S, ZonedStack, zone_client

_LEADER_BASED: Final = "leader-based"
_COORDINATED: Final = "coordinated"
_TOPICS: Final = {
    "tiered": {"remote.storage.enable": "true"},
    _LEADER_BASED: {"diskless.enable": "true", "diskless.mode": "leader"},
    _COORDINATED: {"diskless.enable": "true", "diskless.mode": "coordinator"},
}
_PROBE: Final = "{}-latency"
_ZONES: Final = 3
_PARTITIONS: Final = 6
_DRAIN_S: Final = 300.0
# Connection errors are expected while a broker is down, so librdkafka's log is off.
_CLIENT: Final = {**zone_client(0), "log_level": "0"}
# Throughput is the data in flight per upload, so diskless topics need full batches.
_BULK: Final = {**_CLIENT, "batch.size": "1000000", "linger.ms": "100"}


async def run_diskless_demo(
    source: Path | None, data_dir: Path | None, megabytes: int | None
) -> int:
    """Runs the demo on fresh servers. Returns 0 if every record was read back unchanged, otherwise 1.

    Args:
        source: a file with the lines to produce; None for the Python standard library's sources.
        data_dir: where to keep the data afterwards; None for a temporary folder.
        megabytes: minimum amount per topic, in MiB; None chooses by the size of the records.
    """
    lines = await asyncio.to_thread(load_lines, source)
    min_bytes = default_bytes(lines) // 2 if megabytes is None else megabytes * MIB
    with data_folder(data_dir) as folder:
        settings = StackSettings(
            data_dir=folder,
            brokers=_ZONES,
            # Short WAL epochs and manager intervals get WAL files deleted while the demo waits.
            metadata={"AQUIFER_METADATA_CLUSTER__WAL_EPOCH_MS": "6000"},
            # The embedded store is slow with uncompressed text; on a busy machine, parallel copies of it time out.
            storage={"AQUIFER_STORAGE_COPYING__CODEC": "zstd"},
            manager={
                "AQUIFER_MANAGER_THREAD_POOL_SIZE": "2",
                "AQUIFER_MANAGER_TASK_INTERVAL_MS": "5000",
                "AQUIFER_MANAGER_WAL_INTERVAL_MS": "3000",
                "AQUIFER_MANAGER_WAL_SCAN_INTERVAL_MS": "20000",
            },
        )
        async with ZonedStack(settings, meter_brokers=True, meter_clients=True) as stack:
            settings.backends.record(folder)
            console.rule(
                "[bold]Aquifer: tiered, leader-based and coordinated topics in three zones"
            )
            console.print(
                f"replication factor 3, acks=all, clients in zone 1, {STORE_DELAY_S * 1000:.0f} "
                "ms added to store requests"
            )
            ok = await _story(stack, lines, min_bytes)
    console.rule("[bold green]all digests match and the WAL is empty" if ok else "[bold red]FAILED")
    return 0 if ok else 1


async def _story(stack: ZonedStack, lines: list[Line], min_bytes: int) -> bool:
    """Runs the demo's steps, and returns whether every read matched what was produced.

    The steps are:

    1. Produce to each kind of topic and read it back, measuring latency and traffic.
    2. Kill one broker, and read again.
    3. Tier the leader-based topic until its WAL files are gone, and read again.
    4. Replace all brokers with empty ones. Read the coordinated topic before and after tiering it.
    5. Print the costs.
    """
    await asyncio.to_thread(_create_topics, stack.bootstrap)
    base_ms = time.time_ns() // 1_000_000
    ok = True
    measured: dict[str, Measurement] = {}
    for topic in _TOPICS:
        with console.status(f"producing to {topic}"):
            latencies_s = await asyncio.to_thread(
                probe_latencies_s, stack.bootstrap, _PROBE.format(topic), _PARTITIONS, _CLIENT
            )
            before = stack.traffic()
            produced = await asyncio.to_thread(
                produce,
                stack.bootstrap,
                topic,
                repeated(lines, min_bytes),
                partitions=_PARTITIONS,
                base_ms=base_ms,
                progress=lambda _: None,
                client=_BULK,
            )
        ok &= await _reads_back(stack.bootstrap, topic, produced, "after producing")
        traffic = stack.traffic() - before
        if topic != _COORDINATED:
            # This topic does not use the coordinator, so it is not charged for the idle
            # coordinator's traffic or for the uploads of the journal's mirror.
            del traffic["coordinator"], traffic["mirror"]
        measured[topic] = Measurement(produced=produced, traffic=traffic, latencies_s=latencies_s)
    ok &= await _survives_one_broker(stack, measured)
    ok &= await _drains(stack, stack.bootstrap, _LEADER_BASED, measured[_LEADER_BASED].produced)
    # The new brokers are stateless, so only the coordinated topic is online from here on. The old
    # brokers' data stays on disk, in case the user keeps the data folder.
    newcomers = await replace_all_brokers(stack, _COORDINATED)
    produced = measured[_COORDINATED].produced
    ok &= await _reads_back(newcomers, _COORDINATED, produced, "from the new brokers")
    ok &= await _drains(stack, newcomers, _COORDINATED, produced)
    console.print(comparison(measured))
    console.print(ASSUMPTIONS)
    return ok


async def _survives_one_broker(stack: ZonedStack, measured: Mapping[str, Measurement]) -> bool:
    """Kills a leader, and returns whether the tiered and leader-based topics can still be read back.

    The killed broker is restarted afterwards.
    """
    async with ManagerTierWatch.open(stack, _LEADER_BASED, _PARTITIONS) as tiers:
        survivors = await kill_leader(stack, _LEADER_BASED, tiers)
    ok = True
    for topic in ("tiered", _LEADER_BASED):
        ok &= await _reads_back(survivors, topic, measured[topic].produced, "with one broker down")
    for process in stack.supervisor.status():
        if process.state is ProcessState.STOPPED:
            await stack.supervisor.child(process.name).start()
            console.print(f"restarted {process.name}")
    return ok


def _create_topics(bootstrap: str) -> None:
    admin = AdminClient({"bootstrap.servers": bootstrap, **_CLIENT})
    topics = [
        NewTopic(name, _PARTITIONS, _ZONES, config={"min.insync.replicas": "2", **config})
        for topic, config in _TOPICS.items()
        for name in (topic, _PROBE.format(topic))
    ]
    for created in admin.create_topics(topics).values():
        created.result(CLIENT_S)


async def _reads_back(bootstrap: str, topic: str, produced: Outcome, when: str) -> bool:
    """Consumes a topic from the start, and returns whether it equals `produced`. `when` goes into the heading."""
    console.print(f"[bold]{topic}[/], read {when}:")
    ends = produced.end_offsets
    consumed = await asyncio.to_thread(
        consume, bootstrap, topic, uuid4().hex, ends, progress=lambda _: None, client=_CLIENT
    )
    return compare(produced, consumed)


async def _drains(stack: ZonedStack, bootstrap: str, topic: str, produced: Outcome) -> bool:
    """Tiers a diskless topic, and returns whether it can be read back without its WAL files.

    It changes the configs of the topic and of its probe topic, so that their segments roll at once
    instead of after ten minutes. It then waits until all their WAL files are deleted.
    """
    wal_keys = partial(stack.wal_keys, coordinated=topic == _COORDINATED)
    file_count = len(await asyncio.to_thread(wal_keys))
    started_s = time.monotonic()
    config = {"segment.ms": "1000", "local.retention.bytes": "1"}
    for name in (topic, _PROBE.format(topic)):
        await asyncio.to_thread(set_topic_config, bootstrap, name, config)
    with console.status("tiering segments and deleting WAL files"):
        while remaining := await asyncio.to_thread(wal_keys):
            if time.monotonic() - started_s > _DRAIN_S:
                raise TimeoutError(f"{len(remaining)} WAL files remain after {_DRAIN_S:.0f} s")
            await asyncio.sleep(2)
    console.print(
        f"[bold]WAL drained[/]: segments tiered and {file_count} files deleted in {time.monotonic() - started_s:.1f} s"
    )
    return await _reads_back(bootstrap, topic, produced, "without WAL files")
