"""Apache Kafka with the plugin; beside it Aquifer's broker node, and Kafka with a peer of the
plugin.

The same load, the same settings of Kafka, the same client, the same store, one run. Without the
peer's jars its figures are left out (see bench.kafka.peer).
"""

import os
import signal
import tempfile
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final

from aquifer_admin.health.kafka_limits import ADVISED
from aquifer_standalone.kafka.cluster import KafkaSettings, name_of
from aquifer_standalone.kafka.installation import KafkaUnavailableError, install
from aquifer_standalone.kafka.plugin import plugin_jar
from aquifer_standalone.stack import Stack, StackSettings
from aquifer_standalone.supervisor import Supervisor
from bench.kafka.peer import peer_cluster, peer_jars
from bench.kafka.rounds import Found, measure_sides, median, ratio
from bench.kafka.sides import Side
from rich.console import Console

_INTERVAL_MS: Final = "500"
_QUICK: Final = {
    "remote.log.manager.task.interval.ms": _INTERVAL_MS,
    "log.retention.check.interval.ms": _INTERVAL_MS,
    "log.initial.task.delay.ms": _INTERVAL_MS,
    "log.segment.delete.delay.ms": "1000",
}
_JVM: Final = ("-Xms1g", "-Xmx1g", "-XX:+UseSerialGC", "-XX:+AlwaysPreTouch")
"""Kafka's default heap size."""
_FIGURES: Final = (
    "produce_mb_s",
    "local_consume_mb_s",
    "copy_mb_s",
    "cold_consume_mb_s",
    "first_byte_ms_p50",
    "copy_cpu_s_per_gib",
    "cold_cpu_s_per_gib",
)
_OF_PEER: Final = {
    "copy_peer_mb_s": "copy_mb_s",
    "cold_peer_mb_s": "cold_consume_mb_s",
    "first_byte_peer_ms_p50": "first_byte_ms_p50",
    "copy_peer_cpu_s_per_gib": "copy_cpu_s_per_gib",
    "cold_peer_cpu_s_per_gib": "cold_cpu_s_per_gib",
}
_OVER_PEER: Final = {
    "copy_over_peer": "copy_mb_s",
    "cold_over_peer": "cold_consume_mb_s",
    "first_byte_over_peer": "first_byte_ms_p50",
    "cold_cpu_over_peer": "cold_cpu_s_per_gib",
}
_OVER_KAFKA: Final = {
    "broker.hot_produce_over_kafka": "produce_mb_s",
    "broker.hot_consume_over_kafka": "local_consume_mb_s",
    "broker.cold_consume_over_kafka": "cold_consume_mb_s",
}


async def measure() -> Mapping[str, float]:
    async with running_sides() as (_, sides):
        return _figures(await measure_sides(sides)) if sides else {}


@asynccontextmanager
async def running_sides(relay=None, peer_properties=None, *, names=None, properties=None):
    """Yield the stack and the sides that can run here, all reaching the store through the relay if given."""
    common = {**ADVISED, **_QUICK, **(properties or {})}
    try:
        kafka = KafkaSettings(
            installation=await install(), plugin=await plugin_jar(), properties=common, jvm=_JVM
        )
    except KafkaUnavailableError as error:
        Console(stderr=True).print(f"kafka is left out: {error}")
        yield None, []
        return
    names = names or os.environ.get("AQUIFER_BENCH_SIDES", "kafka,peer,broker").split(",")
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="aquifer-bench-")))
        suite = Stack(
            StackSettings(
                data_dir=folder / "suite",
                store_fsync=False,
                brokers=int("broker" in names),
                kafka=kafka if "kafka" in names else None,
                manager={"AQUIFER_MANAGER_TASK_INTERVAL_MS": _INTERVAL_MS},
                storage={"AQUIFER_STORAGE_S3__ENDPOINT": relay.address} if relay else {},
            )
        )
        target = suite.s3.target
        if relay:
            stack.enter_context(relay.forwarding_to(int(target.endpoint.rpartition(":")[2])))
            target = replace(target, endpoint=relay.address)
        await stack.enter_async_context(suite)
        sides = [_plugin(suite)] if "kafka" in names else []
        if "peer" in names:
            peer = replace(kafka, properties={**common, **(peer_properties or {})})
            sides += await stack.enter_async_context(_peer(suite, peer, target, folder / "peer"))
        if "broker" in names:
            sides.append(_broker(suite))
        yield suite, sides
        # A clean stop would flush logs that are about to be deleted.
        for child in (child for side in sides for child in side.processes):
            if child.spec.name in (name_of(1), "broker-1"):
                child.signal(signal.SIGKILL)
                await child.stop()


def _plugin(suite: Stack) -> Side:
    assert suite.kafka is not None
    names = ["storage", "metadata", "postgres", "s3", name_of(1)]
    [log_dir] = suite.kafka.log_dirs(1)
    return Side(
        name="kafka",
        bootstrap=suite.kafka.bootstrap,
        log_dir=log_dir,
        processes=[suite.supervisor.child(name) for name in names],
    )


def _broker(suite: Stack) -> Side:
    names = ["storage", "metadata", "postgres", "s3", "manager", "broker-1"]
    return Side(
        name="broker",
        bootstrap=suite.bootstrap,
        log_dir=suite.log_dir(1),
        processes=[suite.supervisor.child(name) for name in names],
    )


@asynccontextmanager
async def _peer(
    suite: Stack, kafka: KafkaSettings, target, root: Path
) -> AsyncIterator[Sequence[Side]]:
    """The peer's side, or None if its jars are missing."""
    try:
        jars = peer_jars()
    except KafkaUnavailableError as error:
        Console(stderr=True).print(f"kafka's peer is left out: {error}", soft_wrap=True)
        yield ()
        return
    cluster = peer_cluster(kafka, target, root, jars)
    [log_dir] = cluster.log_dirs(1)
    async with Supervisor(cluster.specs(), data_dir=root) as running:
        processes = [running.child(name_of(1)), suite.supervisor.child("s3")]
        yield [Side(name="peer", bootstrap=cluster.bootstrap, log_dir=log_dir, processes=processes)]


def _figures(found: Mapping[str, Sequence[Found]]) -> dict[str, float]:
    kafka, broker, peer = found["kafka"], found.get("broker"), found.get("peer")
    figures = {figure: median(kafka, figure) for figure in _FIGURES}
    local = figures["local_consume_mb_s"]
    figures["copy_over_local_consume"] = figures["copy_mb_s"] / local
    figures["cold_over_local_consume"] = figures["cold_consume_mb_s"] / local
    if broker is not None:
        for shown, figure in _OVER_KAFKA.items():
            figures |= ratio(shown, broker, kafka, figure)
    if peer is not None:
        figures |= {shown: median(peer, figure) for shown, figure in _OF_PEER.items()}
        for shown, figure in _OVER_PEER.items():
            figures |= ratio(shown, kafka, peer, figure)
    return figures
