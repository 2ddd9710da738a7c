"""Batch coordinators through gRPC and PostgreSQL, without Kafka brokers.

Rates are per second of CPU time.

Simulated brokers commit files of idempotent batches, and follow the partitions that they serve in
their zone. Nothing is tiered. Each shard has a process of its own, and the figures of the owner are
those of the busiest.
"""

import asyncio
import itertools
import os
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import psutil
import psycopg
from aquifer_client.journal.coordinator import CoordinatorClient
from aquifer_client.journal.shard_clients import ShardClients
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_core.bounds.services import COORDINATOR_REQUEST
from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.errors import ConcurrentUpdateError, UnavailableError
from aquifer_core.formats.batches.checksum import crc32c
from aquifer_core.journal.commits import Commit
from aquifer_core.journal.entries import Bounds
from aquifer_core.journal.following import Position
from aquifer_core.journal.logs import LogKey, log_key
from aquifer_core.journal.placeholder import PLACEHOLDER_BYTES, Coordinates, make_placeholder
from aquifer_core.journal.store import ShardInfo
from aquifer_rpc.channel import connect
from aquifer_rpc.settings import GrpcClientSettings
from aquifer_standalone.ports import LOOPBACK, hold_port
from aquifer_standalone.readiness import grpc_serving
from aquifer_standalone.servers.postgres import EmbeddedPostgres
from aquifer_standalone.spec import ProcessSpec
from aquifer_standalone.supervisor import Supervisor
from bench.metadata.databases import empty_database
from fixtures.coordinator.commits import TOPIC_ID, producer_batch
from fixtures.coordinator.services import start_logs
from fixtures.polling import eventually

_WAL_EPOCH_MS = 30_000
_HOUR_MS = 3_600_000
_IDLE_S = 10
_BATCHES_PER_GIB = (1 << 30) // (16 << 10)


class Load(NamedTuple):
    """Each broker has one producer, which writes to all partitions in turn.

    Without `files_per_s` it commits without pause.

    With `epochs`, the files are divided among that many WAL epochs, and each ends with a
    checkpoint. Otherwise epochs follow the clock, so the number of checkpoints depends on when a
    run starts and how long it takes.
    """

    brokers: int
    batches_per_file: int
    batches: int
    files_per_s: float = float("inf")
    partitions: int = 1_000
    zones: int = 1
    shards: int = 1
    epochs: int = 0

    @property
    def files(self) -> int:
        """The number of each broker's files."""
        return self.batches // self.brokers // self.batches_per_file


LOADS = {
    "large_files": Load(3, 1_000, 390_000),
    "100_brokers": Load(100, 50, 400_000, 4),
    "small_files": Load(3, 100, 36_000, 4),
    # A file of 8 MiB has 512 batches of 16 KiB. One shard takes a checkpoint for each 16 MiB of journal, so three
    # epochs give every load its checkpoints. In one epoch, several shards take fewer, as they do in a busy cluster.
    **{
        f"shards_{count}{suffix}": Load(
            30, 512, 307_200, partitions=100_000, zones=3, shards=count, epochs=epochs
        )
        for suffix, epochs in (("", 3), ("_one_epoch", 1))
        for count in (1, 4, 8)
    },
}


class _Broker:
    """Partitions are dealt to the shards in turn, and then in runs of one for each shard to the brokers of a zone."""

    def __init__(
        self, number: int, clients: ShardClients, load: Load, keys: Sequence[LogKey]
    ) -> None:
        self._number, self._clients, self._load, self._keys = number, clients, load, keys
        self._sent = self.received = self.responses = 0
        self.encoding_s = 0.0
        batch = producer_batch(producer=number, sequence=0)
        self._template = bytes(make_placeholder(batch, WalFileId(0, 0, 0, 0), 0).data)

    async def produce(self, wal_epoch: list[int], files: range) -> None:
        load = self._load
        started_s = time.monotonic() + self._number / load.brokers / load.files_per_s
        for turn, sequence in enumerate(files):
            await asyncio.sleep(started_s + turn / load.files_per_s - time.monotonic())
            file = WalFileId(wal_epoch[0], self._number, 1, sequence)
            commits: list[list[Commit]] = [[] for _ in range(load.shards)]
            before_s = time.thread_time()
            for number in range(load.batches_per_file):
                partition, commit = self._commit(file, number)
                commits[partition % load.shards].append(commit)
            self.encoding_s += time.thread_time() - before_s
            await asyncio.gather(*itertools.starmap(self._send, enumerate(commits)))

    async def follow(self, shard: int, is_following: asyncio.Event) -> None:
        in_zone = self._load.brokers // self._load.zones
        served = self._keys[shard :: self._load.shards][self._number % in_zone :: in_zone]
        offsets, most = dict.fromkeys(served, 0), COORDINATOR_REQUEST.most
        while True:
            news = {key: Position(key, offset, -1, Bounds()) for key, offset in offsets.items()}
            opens = True
            with suppress(UnavailableError, ConcurrentUpdateError):
                while True:
                    if not news:
                        is_following.set()
                    positions = list(map(news.pop, list(itertools.islice(news, most))))
                    updates = await self._clients.of(shard).follow(
                        self._number,
                        positions,
                        (),
                        opens=opens,
                        max_wait_s=10 if is_following.is_set() and not news else 0,
                    )
                    opens = False
                    self.responses += 1
                    for key, version, _, _, entries in updates:
                        if key not in news:
                            count = len(entries) // (1 + PLACEHOLDER_BYTES)
                            offsets[key] += count
                            self.received += count
                            news[key] = Position(key, offsets[key], version)
            await asyncio.sleep(0.1)

    async def _send(self, shard: int, commits: Sequence[Commit]) -> None:
        results = await eventually(lambda: self._clients.of(shard).commit(commits, {}))
        assert not any(each.error_code for each in results), results[0]

    def _commit(self, file: WalFileId, number: int) -> tuple[int, Commit]:
        """Patches a template, which costs a tenth of `make_placeholder`."""
        partitions = self._load.partitions
        sequence, turn = divmod(self._sent, partitions)
        self._sent += 1
        stored = Coordinates(file, number * 1_000, 1_000, crc32c(os.urandom(4))).encode()
        template = self._template
        checked = template[21:53] + sequence.to_bytes(4) + template[57:71] + stored + b"\0"
        partition = (turn + 37 * partitions // 1_000 * self._number) % partitions
        placeholder = template[:17] + crc32c(checked).to_bytes(4) + checked
        return partition, Commit(self._keys[partition], placeholder)


async def measure() -> AsyncIterator[dict[str, float]]:
    """Each load on a PostgreSQL server of its own. `AQUIFER_BENCH_LOADS` selects some."""
    for name in os.environ.get("AQUIFER_BENCH_LOADS", ",".join(LOADS)).split(","):
        with tempfile.TemporaryDirectory() as folder:
            postgres = EmbeddedPostgres(Path(folder), hold_port())
            async with Supervisor([spec := postgres.spec()], data_dir=Path(folder)) as supervisor:
                server = psutil.Process(supervisor.child(spec.name).pid)
                dsn, load = await empty_database(postgres.dsn, "bench_coordinator"), LOADS[name]
                start_logs(dsn, load.partitions, load.shards)
                figures = await _run(load, dsn, Path(folder) / name, server)
        yield {f"{name}_{key}": value for key, value in figures.items()}


async def _run(load: Load, dsn: str, folder: Path, postgres: psutil.Process) -> dict[str, float]:
    specs, addresses = _services(dsn, folder, max(2, load.shards))
    keys = [log_key(TOPIC_ID, each) for each in range(load.partitions)]
    async with AsyncExitStack() as running:
        enter = running.enter_async_context
        supervisor = await enter(Supervisor(specs, data_dir=folder))
        store = GrpcJournalStore(await enter(connect(addresses["metadata"])))
        clients = await enter(ShardClients(store, GrpcClientSettings()))
        owners = await eventually(lambda: _owners(store), timeout_s=120, interval_s=1)
        by_address = {
            address: psutil.Process(supervisor.child(name).pid)
            for name, address in addresses.items()
            if name != "storage"
        }
        processes = {f"owner_{shard}": by_address.pop(each) for shard, each in enumerate(owners)}
        processes |= {"metadata": by_address.pop(addresses["metadata"]), "postgres": postgres}
        if by_address:
            [processes["standby"]] = by_address.values()
        wal_epoch = [0]
        await _tick(dsn, wal_epoch)

        before_s = _cpu_s(processes)
        await asyncio.sleep(_IDLE_S)
        idle_s = _by_role(_cpu_s(processes, before_s))
        brokers = [_Broker(each, clients, load, keys) for each in range(load.brokers)]
        async with _following(brokers, load, dsn, wal_epoch):
            if load.epochs:
                # The owners learn of it with their next claims, and restart their timers of checkpoints.
                await _next_epoch(dsn, wal_epoch)
                await asyncio.sleep(2)
            terms = [each.term for each in (await store.describe()).shards]
            responses = sum(broker.responses for broker in brokers)
            before_s, started_s, sizes = _cpu_s(processes), time.monotonic(), _sizes(dsn)
            wall_s = await _produce(load, brokers, store, dsn, wal_epoch)
            used_s, elapsed_s = _by_role(_cpu_s(processes, before_s)), time.monotonic() - started_s
            responses = sum(broker.responses for broker in brokers) - responses
            shards = (await store.describe()).shards
        # A small machine stretches the run, and with it the share of the work that is done once a second.
        busy_s = used_s["owner"] - idle_s["owner"] / _IDLE_S * elapsed_s
        figures = {
            "batches_per_core_s": load.batches / used_s["owner"],
            "batches_per_core_s_above_idle": load.batches / busy_s,
            "batches_per_s": load.batches / wall_s,
            "rounds_per_s": sum(each.head.sequence for each in shards) / wall_s,
            "responses_per_batch": responses / load.batches,
            # The same work in every load, so it shows how fast the machine was.
            "reference_us_per_batch": sum(each.encoding_s for each in brokers) / load.batches * 1e6,
            # A checkpoint stores a chunk for each changed partition.
            "chunks_per_batch": _count_chunks(dsn) / load.batches,
            # Unless this is 0, the machine was so busy that leases ended, and the owners' figures include takeovers.
            "shards_moved": sum(each.term not in terms for each in shards),
            "owner_memory_mb": processes["owner_0"].memory_info().rss / 1e6,
            **{f"{role}_cpu_us_per_batch": s / load.batches * 1e6 for role, s in used_s.items()},
            **{
                f"{role}_idle_percent": idle_s[role] / _IDLE_S * 100
                for role in idle_s.keys() & {"owner", "standby"}
            },
        }
        for role in ("all_owners", "metadata", "postgres"):
            figures[f"{role}_cores_for_gib_s"] = used_s[role] / load.batches * _BATCHES_PER_GIB
        pause_s = await _longest_pause_s(clients.of(0), keys[0], processes["owner_0"])
        figures["handover_pause_ms"] = pause_s * 1000
        for name, size in _sizes(dsn).items():
            figures[f"{name}_bytes_per_batch"] = (size - sizes[name]) / load.batches
        return figures


async def _produce(
    load: Load, brokers: Sequence[_Broker], store: GrpcJournalStore, dsn: str, wal_epoch: list[int]
) -> float:
    """Commits the load, and returns the seconds that this took without the waits at the ends of epochs."""

    async def is_delivered(batches: int) -> bool:
        return sum(broker.received for broker in brokers) == batches * load.zones

    parts, wall_s = load.epochs or 1, 0.0
    for start, end in itertools.pairwise(load.files * part // parts for part in range(parts + 1)):
        started_s = time.monotonic()
        await asyncio.gather(*(broker.produce(wal_epoch, range(start, end)) for broker in brokers))
        wall_s += time.monotonic() - started_s
        if load.epochs:
            await eventually(partial(is_delivered, end * load.brokers * load.batches_per_file))
            shards = (await store.describe()).shards
            await _next_epoch(dsn, wal_epoch)
            await eventually(partial(_is_checkpointed, store, shards), 120, interval_s=0.2)
    return wall_s


async def _owners(store: GrpcJournalStore) -> list[str]:
    """The address of each shard's owner; empty until each has its own."""
    shards = (await store.describe()).shards
    owners = [each.address for each in shards if each.owner]
    return owners if len(set(owners)) == len(shards) else []


async def _is_checkpointed(store: GrpcJournalStore, earlier: Sequence[ShardInfo]) -> bool:
    pairs = zip((await store.describe()).shards, earlier, strict=True)
    return all(now.checkpoint_sequence >= then.head.sequence for now, then in pairs)


def _by_role(used_s: dict[str, float]) -> dict[str, float]:
    """Replaces the owners by the busiest one, and by their sum."""
    owners = [used_s.pop(name) for name in list(used_s) if name.startswith("owner")]
    return used_s | {"owner": max(owners), "all_owners": sum(owners)}


@asynccontextmanager
async def _following(
    brokers: Sequence[_Broker], load: Load, dsn: str, wal_epoch: list[int]
) -> AsyncIterator[None]:
    """Opens every session, and keeps the WAL epoch current unless the load has its own epochs."""

    async def keep_ticking() -> None:
        while True:
            await asyncio.sleep(1)
            await _tick(dsn, wal_epoch)

    async with asyncio.TaskGroup() as tasks:
        background = [] if load.epochs else [tasks.create_task(keep_ticking())]
        for broker, shard in itertools.product(brokers, range(load.shards)):
            background.append(tasks.create_task(broker.follow(shard, opened := asyncio.Event())))
            await opened.wait()
        yield
        for task in background:
            task.cancel()


async def _tick(dsn: str, wal_epoch: list[int]) -> None:
    """Brings the WAL epoch and floor up to the clock."""
    now_ms = time.time_ns() // 1_000_000
    if (current := now_ms - now_ms % _WAL_EPOCH_MS) != wal_epoch[0]:
        async with await psycopg.AsyncConnection.connect(dsn) as connection:
            values = [current, current - 3 * _WAL_EPOCH_MS]
            await connection.execute("UPDATE cluster SET wal_epoch = %s, wal_floor = %s", values)
        wal_epoch[0] = current


async def _next_epoch(dsn: str, wal_epoch: list[int]) -> None:
    """Starts a WAL epoch, and with it a checkpoint of every shard.

    It is ahead of the clock, so the metadata service starts none.
    """
    wal_epoch[0] += _HOUR_MS
    async with await psycopg.AsyncConnection.connect(dsn) as connection:
        await connection.execute("UPDATE cluster SET wal_epoch = %s", wal_epoch)


async def _longest_pause_s(client: CoordinatorClient, key: LogKey, owner: psutil.Process) -> float:
    """Between two responses, from SIGTERM until the owner has gone and its successor has responded."""
    answered_s, is_gone = [time.monotonic()], False
    owner.terminate()
    while not is_gone:
        is_gone = not owner.is_running()
        await eventually(lambda: client.sync([key]))
        answered_s.append(time.monotonic())
    return max(later - each for each, later in itertools.pairwise(answered_s))


def _services(
    dsn: str, folder: Path, coordinators: int = 2
) -> tuple[list[ProcessSpec], dict[str, str]]:
    (folder / "store").mkdir(parents=True)
    names = [f"coordinator-{number}" for number in range(coordinators)]
    ports = {name: hold_port() for name in ("metadata", "storage", *names)}
    addresses = {name: f"{LOOPBACK}:{port.number}" for name, port in ports.items()}
    needs = {f"{name.upper()}__ENDPOINTS": addresses[name] for name in ("metadata", "storage")}
    services = {
        "metadata": ("metadata", {"DATABASE__DSN": dsn}),
        "storage": ("storage", {"BACKEND": "filesystem", "FILESYSTEM__ROOT": f"{folder}/store"}),
        **dict.fromkeys(names, ("coordinator", needs)),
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


def _count_chunks(dsn: str) -> int:
    with closing(psycopg.connect(dsn)) as connection:
        return connection.execute("SELECT count(*) FROM coordinated_chunk").fetchone()[0]


def _sizes(dsn: str) -> dict[str, int]:
    query = """
        SELECT pg_total_relation_size('journal') AS rounds,
          pg_total_relation_size('coordinated_chunk') AS chunks,
          pg_total_relation_size('coordinated_log') AS logs,
          pg_current_wal_lsn() - '0/0' AS postgres_wal
    """
    with closing(psycopg.connect(dsn)) as connection:
        cursor = connection.execute(query)
        return {c.name: int(v) for c, v in zip(cursor.description, cursor.fetchone(), strict=True)}
