"""Faults in which a process runs with a wrong id or a wrong clock. Nothing may be lost."""

import asyncio
import shutil
from contextlib import asynccontextmanager
from dataclasses import replace

from aquifer_standalone.life import ProcessRun
from aquifer_standalone.ports import hold_ports
from aquifer_standalone.programs import run_program
from fixtures.polling import eventually
from fixtures.programs import require_program
from history.cluster import RECOVERY_S

_SKEW = "+8d"
"""Beyond the topics' retention of seven days."""
_REACTION_S = 2
"""Several retention checks, or attempts to register."""


async def duplicate_node_id(cluster, broker_id, duration_s):
    """A second process starts from the broker's properties, with other ports and an empty disk."""
    broker = cluster.broker(broker_id)
    await cluster.until_in_sync()
    before = await _incarnation(cluster, broker_id), broker.pid
    disk = cluster.log_dir(broker_id).with_suffix(".duplicate")
    ports = hold_ports(3)
    clients, replication, log_service = (f"127.0.0.1:{each.number}" for each in ports)
    listeners = f"PLAINTEXT://{clients},REPLICATION://{replication}"
    overrides = {
        "listeners": listeners,
        "advertised.listeners": listeners,
        "aquifer.broker.log.service.listener": log_service,
        "log.dirs": disk,
    }
    argv = (*broker.spec.argv, *(f"--override={key}={value}" for key, value in overrides.items()))
    log = cluster.logs / f"duplicate-{broker_id}.log"
    log.touch()
    logged = log.stat().st_size
    duplicate = await ProcessRun.spawn(
        replace(broker.spec, argv=argv, ports=tuple(ports), stop_grace_s=5), log
    )
    try:
        await eventually(lambda: log.stat().st_size > logged, timeout_s=RECOVERY_S)
        await asyncio.sleep(max(duration_s, _REACTION_S))
    finally:
        await duplicate.end()
        shutil.rmtree(disk, ignore_errors=True)
    if (await _incarnation(cluster, broker_id), broker.pid) != before:
        cluster.report("live broker evicted by a duplicate", [broker_id])
        await broker.wait_ready(RECOVERY_S)


async def skew_broker_clock(cluster, broker_id, _):
    """The broker follows, and then leads, with a clock that is ahead."""

    def leads(snapshot):
        partitions = (each for topic in snapshot.topics for each in topic.partitions)
        return all(each.leader == broker_id for each in partitions if each.replicas[0] == broker_id)

    async with _clock_ahead(cluster, f"broker-{broker_id}"):
        await cluster.until(leads)


@asynccontextmanager
async def _clock_ahead(cluster, name):
    # The wrapper forks, which would hide the process from signals, so only its library is used.
    library = await run_program(
        [require_program("faketime"), "-m", "-f", "+0", "printenv", "LD_PRELOAD"], timeout_s=60
    )
    assert library.exit_code == 0, library.tail
    faked = {
        "LD_PRELOAD": library.output.decode().strip(),
        "FAKETIME": _SKEW,
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        # Otherwise timed waits return at once, and threads spin for the interpreter lock.
        "FAKETIME_FORCE_MONOTONIC_FIX": "0",
        "FAKETIME_DISABLE_SHM": "1",
        "NO_FAKE_STAT": "1",
    }
    child = cluster.supervisor.child(name)
    spec = child.spec
    await _restart(child, replace(spec, env={**spec.env, **faked}))
    yield
    await asyncio.gather(
        cluster.expect_status(1, "wrong clock unnoticed", "synchronize the clocks"),
        asyncio.sleep(_REACTION_S),
    )
    await _restart(child, spec)


async def _restart(child, spec):
    await child.stop()
    child.spec = spec
    await child.start()


async def _incarnation(cluster, broker_id):
    snapshot = await eventually(cluster.metadata.snapshot, timeout_s=RECOVERY_S)
    return next(each.incarnation for each in snapshot.brokers if each.broker_id == broker_id)
