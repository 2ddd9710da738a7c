"""The takeover after a crash of a batch coordinator that knows two million pairs of a producer and
a partition.

The producers are put into the stored checkpoint. The owner is killed after a batch to every
partition, so its successor replays and loads all.
"""

import asyncio
import itertools
import os
import tempfile
import time
import uuid
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import NamedTuple

import psutil
import psycopg
from aquifer_client.journal.coordinator import CoordinatorClient
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_core.journal.commits import Code
from aquifer_core.journal.logs import LogKey, log_key
from aquifer_rpc.channel import connect
from aquifer_rpc.settings import GrpcClientSettings
from aquifer_standalone.ports import hold_port
from aquifer_standalone.servers.postgres import EmbeddedPostgres
from aquifer_standalone.supervisor import Supervisor
from bench.batch_coordinator.coordinator import _services, _tick
from bench.metadata.databases import empty_database
from fixtures.coordinator.commits import TOPIC_ID, commit_of, snapshot_with
from fixtures.coordinator.services import start_logs
from fixtures.polling import eventually

_BATCHES_PER_COMMIT = 1_000


class Shape(NamedTuple):
    """Every producer has written `batches` batches to every partition."""

    partitions: int
    producers: int
    batches: int


SHAPES = {"short_lived": Shape(50, 40_000, 1), "lasting": Shape(10_000, 200, 5)}


async def measure() -> AsyncIterator[dict[str, float]]:
    """Each shape on a database of its own. `AQUIFER_BENCH_LOADS` selects some."""
    with tempfile.TemporaryDirectory() as folder:
        postgres = EmbeddedPostgres(Path(folder), hold_port())
        async with Supervisor([postgres.spec()], data_dir=Path(folder)):
            for name in os.environ.get("AQUIFER_BENCH_LOADS", ",".join(SHAPES)).split(","):
                dsn = await empty_database(postgres.dsn, "bench_takeover")
                _seed(dsn, SHAPES[name])
                figures = await _run(SHAPES[name], dsn, Path(folder) / name)
                yield {f"{name}_{key}": value for key, value in figures.items()}


def _seed(dsn: str, shape: Shape) -> None:
    start_logs(dsn, shape.partitions)
    snapshot = snapshot_with(range(shape.producers), time.time_ns() // 1_000_000, shape.batches)
    with psycopg.connect(dsn) as connection:
        # A copy of a stored value is not compressed again.
        connection.execute(
            "UPDATE coordinated_log SET producers = %b WHERE partition = 0", [snapshot]
        )
        connection.execute(
            """UPDATE coordinated_log SET end_offset = 1, released_offset = 1, producers_stored_at = now(),
              producers = (SELECT producers FROM coordinated_log WHERE partition = 0) WHERE topic_id = %s""",
            [uuid.UUID(bytes=TOPIC_ID.raw)],
        )


async def _run(shape: Shape, dsn: str, folder: Path) -> dict[str, float]:
    specs, addresses = _services(dsn, folder)
    keys = [log_key(TOPIC_ID, number) for number in range(shape.partitions)]
    async with AsyncExitStack() as running:
        enter = running.enter_async_context
        supervisor = await enter(Supervisor(specs, data_dir=folder))
        store = GrpcJournalStore(await enter(connect(addresses["metadata"])))
        client = await enter(CoordinatorClient(0, store, GrpcClientSettings()))
        await eventually(lambda: client.sync(keys[:1]))
        address = (await store.describe()).shards[0].address
        owner, standby = sorted(
            ("coordinator-0", "coordinator-1"), key=lambda name: addresses[name] != address
        )
        successor = psutil.Process(supervisor.child(standby).pid)
        await _write(client, dsn, keys, shape.batches)

        await supervisor.child(owner).kill()
        killed_s = time.monotonic()
        await _write(client, dsn, keys[:1], shape.batches + 1)
        figures = {"first_write_s": time.monotonic() - killed_s}
        answers: list[tuple[float, float]] = []
        probe = asyncio.create_task(_probe(client, successor, answers))
        await _write(client, dsn, keys[1:], shape.batches + 1)
        figures["all_written_s"] = time.monotonic() - killed_s
        head, stored_bytes = (await store.describe()).shards[0].head.sequence, _stored_bytes(dsn)
        async with asyncio.timeout(90):
            while (await store.describe()).shards[0].checkpoint_sequence < head:
                await _tick(dsn, [0])
                await asyncio.sleep(0.5)
        assert not probe.done(), probe.exception()
        probe.cancel()
        gaps = [(b[0] - a[0], b[1] - a[1]) for a, b in itertools.pairwise(answers)]
        return figures | {
            "longest_pause_ms": max(wall_s for wall_s, _ in gaps) * 1000,
            "longest_pause_cpu_ms": max(cpu_s for _, cpu_s in gaps) * 1000,
            "owner_cpu_s": sum(successor.cpu_times()[:2]),
            "owner_peak_mb": _peak_bytes(successor) / 1e6,
            "stored_growth_mb": (_stored_bytes(dsn) - stored_bytes) / 1e6,
        }


async def _write(
    client: CoordinatorClient, dsn: str, keys: Sequence[LogKey], sequence: int
) -> None:
    """Sends producer 1's batch to each log, and repeats deferred ones as a broker does."""
    wal_epoch = [0]
    for start in range(0, len(keys), _BATCHES_PER_COMMIT):
        await _tick(dsn, wal_epoch)
        commits = [
            commit_of(key, wal_epoch=wal_epoch[0], producer=1, sequence=sequence)
            for key in keys[start : start + _BATCHES_PER_COMMIT]
        ]
        while commits:
            results = await eventually(lambda sent=commits: client.commit(sent, {}))
            assert {each.error_code for each in results} <= {Code.NONE, Code.EARLY}, results[0]
            commits = [
                commit for commit, each in zip(commits, results, strict=True) if each.error_code
            ]
            await asyncio.sleep(0.05 if commits else 0)


async def _probe(
    client: CoordinatorClient, owner: psutil.Process, answers: list[tuple[float, float]]
) -> None:
    """Notes the time and the owner's CPU time at each response to a request that needs only its event loop."""
    while True:
        await client.follow(1, [], (), opens=True, max_wait_s=0)
        answers.append((time.monotonic(), sum(owner.cpu_times()[:2])))
        await asyncio.sleep(0.02)


def _peak_bytes(process: psutil.Process) -> int:
    status = Path(f"/proc/{process.pid}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) * 1024


def _stored_bytes(dsn: str) -> int:
    query = """SELECT (SELECT sum(length(producers)) FROM coordinated_log)
      + (SELECT coalesce(sum(length(snapshot)), 0) FROM coordinated_producers)"""
    with psycopg.connect(dsn) as connection:
        return int(connection.execute(query).fetchall()[0][0])
