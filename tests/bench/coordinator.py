"""One batch coordinator through gRPC and PostgreSQL, without Kafka brokers. Rates are per second of CPU time, so a busy machine hardly changes them.

Simulated brokers commit files of idempotent batches, and follow the partitions whose home they are. Nothing is tiered.
"""

import asyncio
import itertools
import os
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, closing, suppress
from pathlib import Path
from typing import NamedTuple

import psutil
import psycopg
from aquifer_client.journal.coordinator import CoordinatorClient
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.errors import ConcurrentUpdateError, UnavailableError
from aquifer_core.formats.batches.checksum import crc32c
from aquifer_core.journal.commits import Commit
from aquifer_core.journal.entries import Bounds
from aquifer_core.journal.following import Position
from aquifer_core.journal.logs import log_key
from aquifer_core.journal.placeholder import PLACEHOLDER_BYTES, Coordinates, make_placeholder
from aquifer_rpc.channel import connect
from aquifer_rpc.settings import GrpcClientSettings
from aquifer_standalone.ports import LOOPBACK, hold_port
from aquifer_standalone.postgres import EmbeddedPostgres
from aquifer_standalone.readiness import grpc_serving
from aquifer_standalone.spec import ProcessSpec
from aquifer_standalone.supervisor import Supervisor
from bench.metadata.databases import empty_database
from fixtures.coordinator.commits import TOPIC_ID, producer_batch
from fixtures.coordinator.services import start_logs
from fixtures.polling import eventually

PARTITIONS = 1_000
KEYS = [log_key(TOPIC_ID, each) for each in range(PARTITIONS)]
_WAL_EPOCH_MS = 30_000
_IDLE_S = 10


class Load(NamedTuple):
    """Each broker has one producer, which writes to all partitions in turn. Without `files_per_s` it commits without pause."""

    brokers: int
    batches_per_file: int
    batches: int
    files_per_s: float = float("inf")


LOADS = {
    "large_files": Load(3, 1_000, 390_000),
    "100_brokers": Load(100, 50, 400_000, 4),
    "small_files": Load(3, 100, 36_000, 4),
}


class _Broker:
    def __init__(self, number: int, client: CoordinatorClient, load: Load) -> None:
        self._number, self._client, self._load = number, client, load
        self._sent = 0
        batch = producer_batch(producer=number, sequence=0)
        self._template = bytes(make_placeholder(batch, WalFileId(0, 0, 0, 0), 0).data)

    async def produce(self, wal_epoch: list[int]) -> None:
        load = self._load
        started_s = time.monotonic() + self._number / load.brokers / load.files_per_s
        for sequence in range(load.batches // load.brokers // load.batches_per_file):
            await asyncio.sleep(started_s + sequence / load.files_per_s - time.monotonic())
            file = WalFileId(wal_epoch[0], self._number, 1, sequence)
            commits = [self._commit(file, each) for each in range(load.batches_per_file)]
            results = await eventually(lambda sent=commits: self._client.commit(sent, {}))
            assert not any(each.error_code for each in results), results[0]

    async def follow(self) -> None:
        homed = KEYS[self._number :: self._load.brokers]
        offsets = dict.fromkeys(homed, 0)
        while True:
            positions = [Position(key, offset, -1, Bounds()) for key, offset in offsets.items()]
            with suppress(UnavailableError, ConcurrentUpdateError):
                while True:
                    updates = await self._client.follow(
                        self._number, positions, (), opens=True, max_wait_s=10
                    )
                    for each in updates:
                        offsets[each.key] += len(each.entries) // (1 + PLACEHOLDER_BYTES)
                    positions = [
                        Position(u.key, offsets[u.key], u.version, u.bounds) for u in updates
                    ]
            await asyncio.sleep(0.1)

    def _commit(self, file: WalFileId, number: int) -> Commit:
        """Patches a template, which costs a tenth of `make_placeholder`."""
        sequence, turn = divmod(self._sent, PARTITIONS)
        self._sent += 1
        stored = Coordinates(file, number * 1_000, 1_000, crc32c(os.urandom(4))).encode()
        template = self._template
        checked = template[21:53] + sequence.to_bytes(4) + template[57:71] + stored + b"\0"
        key = KEYS[(turn + 37 * self._number) % PARTITIONS]
        return Commit(key, template[:17] + crc32c(checked).to_bytes(4) + checked)


async def measure() -> AsyncIterator[dict[str, float]]:
    """Each load on a database of its own. `AQUIFER_BENCH_LOADS` selects some."""
    with tempfile.TemporaryDirectory() as folder:
        postgres = EmbeddedPostgres(Path(folder), hold_port())
        async with Supervisor([spec := postgres.spec()], data_dir=Path(folder)) as supervisor:
            server = psutil.Process(supervisor.child(spec.name).pid)
            for name in os.environ.get("AQUIFER_BENCH_LOADS", ",".join(LOADS)).split(","):
                dsn = await empty_database(postgres.dsn, "bench_coordinator")
                start_logs(dsn, PARTITIONS)
                figures = await _run(LOADS[name], dsn, Path(folder) / name, server)
                yield {f"{name}_{key}": value for key, value in figures.items()}


async def _run(load: Load, dsn: str, folder: Path, postgres: psutil.Process) -> dict[str, float]:
    specs, addresses = _services(dsn, folder)
    async with AsyncExitStack() as running:
        enter = running.enter_async_context
        supervisor = await enter(Supervisor(specs, data_dir=folder))
        store = GrpcJournalStore(await enter(connect(addresses["metadata"])))
        client = await enter(CoordinatorClient(0, store, GrpcClientSettings()))
        await eventually(lambda: client.sync(KEYS))
        owner = (await store.describe()).shards[0].address
        roles = sorted(("first", "second"), key=lambda name: addresses[name] != owner)
        names = {"owner": roles[0], "standby": roles[1], "metadata": "metadata"}
        processes = {
            role: psutil.Process(supervisor.child(each).pid) for role, each in names.items()
        }
        processes["postgres"] = postgres
        wal_epoch = [0]
        await _tick(dsn, wal_epoch)

        before_s = _cpu_s(processes)
        await asyncio.sleep(_IDLE_S)
        idle_s = _cpu_s(processes, before_s)
        before_s, started_s, sizes = _cpu_s(processes), time.monotonic(), _sizes(dsn)
        await _apply(load, client, dsn, wal_epoch)
        used_s, wall_s = _cpu_s(processes, before_s), time.monotonic() - started_s
        [info] = (await store.describe()).shards
        figures = {
            "batches_per_core_s": load.batches / used_s["owner"],
            "batches_per_s": load.batches / wall_s,
            "rounds_per_s": info.head.sequence / wall_s,
            "owner_memory_mb": processes["owner"].memory_info().rss / 1e6,
            **{f"{role}_cpu_us_per_batch": s / load.batches * 1e6 for role, s in used_s.items()},
            **{
                f"{role}_idle_percent": idle_s[role] / _IDLE_S * 100
                for role in ("owner", "standby")
            },
        }
        figures["handover_pause_ms"] = await _longest_pause_s(client, processes["owner"]) * 1000
        for name, size in _sizes(dsn).items():
            figures[f"{name}_bytes_per_batch"] = (size - sizes[name]) / load.batches
        return figures


async def _apply(load: Load, client: CoordinatorClient, dsn: str, wal_epoch: list[int]) -> None:
    async def keep_ticking() -> None:
        while True:
            await asyncio.sleep(1)
            await _tick(dsn, wal_epoch)

    brokers = [_Broker(each, client, load) for each in range(load.brokers)]
    async with asyncio.TaskGroup() as tasks:
        endless = [keep_ticking(), *(each.follow() for each in brokers)]
        background = list(map(tasks.create_task, endless))
        await asyncio.wait([tasks.create_task(each.produce(wal_epoch)) for each in brokers])
        for task in background:
            task.cancel()


async def _tick(dsn: str, wal_epoch: list[int]) -> None:
    """The metadata service advances the epoch only in a cluster with a diskless topic."""
    now_ms = time.time_ns() // 1_000_000
    if (current := now_ms - now_ms % _WAL_EPOCH_MS) != wal_epoch[0]:
        async with await psycopg.AsyncConnection.connect(dsn) as connection:
            values = [current, current - 3 * _WAL_EPOCH_MS]
            await connection.execute("UPDATE cluster SET wal_epoch = %s, wal_floor = %s", values)
        wal_epoch[0] = current


async def _longest_pause_s(client: CoordinatorClient, owner: psutil.Process) -> float:
    """Between two responses, from SIGTERM until the owner has gone and its successor has responded."""
    answered_s, is_gone = [time.monotonic()], False
    owner.terminate()
    while not is_gone:
        is_gone = not owner.is_running()
        await eventually(lambda: client.sync(KEYS[:1]))
        answered_s.append(time.monotonic())
    return max(later - each for each, later in itertools.pairwise(answered_s))


def _services(dsn: str, folder: Path) -> tuple[list[ProcessSpec], dict[str, str]]:
    (folder / "store").mkdir(parents=True)
    ports = {name: hold_port() for name in ("metadata", "storage", "first", "second")}
    addresses = {name: f"{LOOPBACK}:{port.number}" for name, port in ports.items()}
    needs = {f"{name.upper()}__ENDPOINTS": addresses[name] for name in ("metadata", "storage")}
    services = {
        "metadata": ("metadata", {"DATABASE__DSN": dsn}),
        "storage": ("storage", {"BACKEND": "filesystem", "FILESYSTEM__ROOT": f"{folder}/store"}),
        "first": ("coordinator", needs),
        "second": ("coordinator", needs),
    }
    return [
        ProcessSpec(
            name=name,
            argv=(sys.executable, "-m", f"aquifer_{service}"),
            env={
                f"AQUIFER_{service.upper()}_{key}": value
                for key, value in (settings | {"GRPC__LISTEN": addresses[name]}).items()
            },
            cwd=folder,
            depends_on=("metadata", "storage") if service == "coordinator" else (),
            readiness=lambda name=name: grpc_serving(addresses[name]),
            ports=(ports[name],),
        )
        for name, (service, settings) in services.items()
    ], addresses


def _cpu_s(
    processes: dict[str, psutil.Process], since_s: dict[str, float] | None = None
) -> dict[str, float]:
    used_s = {}
    for role, process in processes.items():
        used_s[role] = -since_s[role] if since_s else 0.0
        for each in (process, *process.children(recursive=True)):
            with suppress(psutil.NoSuchProcess):
                used_s[role] += sum(each.cpu_times()[:4])
    return used_s


def _sizes(dsn: str) -> dict[str, int]:
    query = """SELECT pg_total_relation_size('journal') AS rounds, pg_total_relation_size('coordinated_chunk') AS chunks,
      pg_total_relation_size('coordinated_log') AS logs, pg_current_wal_lsn() - '0/0' AS postgres_wal"""
    with closing(psycopg.connect(dsn)) as connection:
        cursor = connection.execute(query)
        return {c.name: int(v) for c, v in zip(cursor.description, cursor.fetchone(), strict=True)}
