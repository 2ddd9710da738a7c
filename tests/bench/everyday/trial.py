"""One load on a new cluster of one side: three brokers, three replicas and Java clients with default settings."""

import asyncio
import json
import os
import signal
import tempfile
import time
from collections import Counter
from contextlib import asynccontextmanager
from pathlib import Path
from typing import NamedTuple

import psutil
from aquifer_standalone.backends import Backends, Store
from aquifer_standalone.kafka.cluster import KafkaCluster, KafkaSettings
from aquifer_standalone.stack import Stack, StackSettings
from aquifer_standalone.supervisor import Supervisor
from aquifer_standalone.zones.stack import ZonedStack, zone_client
from bench.diskless import _wait_until_idle as wait_until_idle
from bench.everyday.warm_up import BROKER_PROPERTIES, warm_up_kafka
from bench.kafka.sides import cpu_s_of as cpu_s
from bench.load import create_topic
from bench.replication import _scaled as scaled


class Load(NamedTuple):
    partitions: int
    producers: int
    records_per_s: int
    """Of all producers together; 0 is unpaced."""
    segment_s: int = 600
    """`diskless.segment.ms`. A shorter one is measured before the first roll, and then while segments roll."""
    lighter_per_s: tuple[int, ...] = ()
    """Rates that follow on the same cluster. The names of their figures begin as in `200rps_`."""


LOADS = {
    "unpaced_30p": Load(30, 1, 0),
    "paced_30p": Load(30, 4, 2000, lighter_per_s=(200, 20)),
    "paced_1000p": Load(1000, 4, 2000),
    "rolling_1000p": Load(1000, 4, 2000, segment_s=120),
    "paced_10000p": Load(10_000, 4, 2000),
}
_DISKLESS = {
    "leader": {"diskless.enable": "true", "diskless.mode": "leader"},
    "coordinated": {"diskless.enable": "true", "diskless.mode": "coordinator"},
}
SIDES = ("kafka", "classic", *_DISKLESS, "minio")
"""The last is a coordinated topic on MinIO with no delay, where brokers upload at once."""

COORDINATED_LOADS = ("rolling_1000p", "paced_10000p")
"""The other sides do not run them."""

_BROKERS = 3
_PROTECTED = {"AQUIFER_METADATA_DATABASE__DURABLE": "true"}
"""A cluster in production has a standby, so its acknowledgements do not wait for the mirror."""
_TOPIC = "everyday"
_MEASURED_S = 10
_WARM_UP_S = 20
_ANSWER_S = 120
_PROGRAM = Path(__file__).with_name("DefaultClients.java")
_JVM = ("-Xmx1g", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")


async def measure_trial(installation, side, load, rounds):
    """For each round: throughput, latencies, errors, cores by role, and for a diskless side its uploads."""
    async with _cluster(installation, side, load) as (cluster, supervisor):
        config = {
            "min.insync.replicas": "2",
            **_DISKLESS.get("coordinated" if side == "minio" else side, {}),
        }
        await asyncio.to_thread(
            create_topic, cluster.bootstrap, _TOPIC, load.partitions, config, _BROKERS
        )
        await asyncio.to_thread(os.sync)  # or this trial would pay for the previous one's writes
        await asyncio.to_thread(wait_until_idle)

        def totals():
            puts = cluster.traffic()["PUT"] if side in _DISKLESS else None
            return time.monotonic(), _cpu_s_by_role(supervisor), puts

        client_id = zone_client(0)["client.id"] if side in _DISKLESS else "client"
        async with _clients(installation, cluster.bootstrap, client_id, load) as report:
            if side == "kafka":
                pids = [each.pid for each in supervisor.status()]
                await warm_up_kafka(cluster.bootstrap, _TOPIC, pids)
            await asyncio.sleep(scaled(_WARM_UP_S))
            await report()
            quiet, round_s = {}, _MEASURED_S
            if load.segment_s < Load._field_defaults["segment_s"]:
                # First segments are due from half their age on, and then roll at a steady rate.
                before = await _measure_round(report, totals, load.segment_s / 2 - _WARM_UP_S - 5)
                quiet = {"between_rolls_ack_ms_p99": before["ack_ms_p99"]}
                await asyncio.sleep(scaled(_MEASURED_S))
                await report()
                round_s = (load.segment_s / 2 + _MEASURED_S) / rounds
            found = [
                await _measure_round(report, totals, round_s) | _broker_memory(supervisor) | quiet
                for _ in range(rounds)
            ]
        for rate in load.lighter_per_s:
            lighter = load._replace(records_per_s=rate)
            async with _clients(installation, cluster.bootstrap, client_id, lighter) as report:
                await asyncio.sleep(scaled(_MEASURED_S / 2))
                await report()
                for figures in found:
                    measured = await _measure_round(report, totals, _MEASURED_S / 2)
                    figures |= {f"{rate}rps_{name}": value for name, value in measured.items()}
        return found


def _broker_memory(supervisor):
    brokers = [each for each in supervisor.status() if each.name.startswith(("broker", "kafka"))]
    return {"broker_mb": max(psutil.Process(each.pid).memory_info().rss for each in brokers) / 1e6}


async def _measure_round(report, totals, seconds):
    started_s, cpu_before, puts_before = totals()
    await asyncio.sleep(scaled(seconds))
    figures = await report()
    ended_s, cpu_after, puts_after = totals()
    seconds = ended_s - started_s
    cores = {role: (used - cpu_before[role]) / seconds for role, used in cpu_after.items()}
    figures |= {f"cores_{role}": value for role, value in cores.items()}
    figures["cores"] = sum(value for role, value in cores.items() if role != "s3")
    if puts_after is not None:
        figures["puts_per_s"] = (puts_after - puts_before) / seconds
        if figures["mb_s"]:
            figures["puts_per_gib"] = figures["puts_per_s"] / (figures["mb_s"] * 1e6 / 2**30)
    return figures


def _cpu_s_by_role(supervisor):
    used = Counter()
    for process in supervisor.status():
        used[process.name.partition("-")[0]] += cpu_s(process.pid)
    return used


@asynccontextmanager
async def _cluster(installation, side, load):
    with tempfile.TemporaryDirectory(prefix="aquifer-bench-") as name:
        folder = Path(name)
        if side == "kafka":
            settings = KafkaSettings(
                installation=installation, brokers=_BROKERS, properties=BROKER_PROPERTIES
            )
            cluster = KafkaCluster(settings, folder)
            running = supervisor = Supervisor(cluster.specs(), data_dir=folder)
        else:
            # Kafka's default; the standalone stack shortens it.
            broker = {"log.retention.check.interval.ms": "300000"}
            broker["diskless.segment.ms"] = str(load.segment_s * 1000)
            backends = Backends(store=Store.MINIO if side == "minio" else Store.EMBEDDED)
            await asyncio.to_thread(folder.chmod, 0o755)
            settings = StackSettings(
                data_dir=folder,
                store_fsync=False,
                brokers=_BROKERS,
                broker=broker,
                backends=backends,
                metadata=_PROTECTED,
            )
            running = cluster = (ZonedStack if side in _DISKLESS else Stack)(settings)
            supervisor = cluster.supervisor
        async with running:
            yield cluster, supervisor
            # A clean stop would flush logs that are about to be deleted.
            for number in range(1, _BROKERS + 1):
                child = supervisor.child(f"{'kafka' if side == 'kafka' else 'broker'}-{number}")
                child.signal(signal.SIGKILL)
                await child.stop()


@asynccontextmanager
async def _clients(installation, bootstrap, client_id, load):
    """Yields a function that returns the clients' figures since its last call."""
    properties = {
        "bootstrap": bootstrap,
        "client": client_id,
        "topic": _TOPIC,
        "partitions": load.partitions,
        "producers": load.producers,
        "rate": load.records_per_s,
    }
    jvm = (*_JVM, *(f"-D{key}={value}" for key, value in properties.items()))
    process = await asyncio.create_subprocess_exec(
        *installation.argv(str(_PROGRAM), jvm=jvm, log_level="ERROR"),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
    )

    async def answer():
        line = await asyncio.wait_for(process.stdout.readline(), _ANSWER_S)
        if not line:
            raise RuntimeError(f"the Java clients ended with code {await process.wait()}")
        return json.loads(line)

    async def report():
        process.stdin.write(b"\n")
        return await answer()

    try:
        await answer()  # compiled and started
        yield report
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()
