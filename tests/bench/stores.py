"""WAL files in a store that is 40 ms away: acknowledgements while some PUTs are slow, and the rate of deletion.

AQUIFER_BENCH_SCALE below 1 shrinks the run for a smoke test.
"""

import asyncio
import re
import signal
import statistics
import tempfile
import time
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer_client.wal import GrpcWalStore
from aquifer_core.cluster_metadata.wal import WalFile, WalFileId, WalSection
from aquifer_core.errors import RemoteResourceNotFoundError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.journal.logs import wal_namespace
from aquifer_manager.adapters.wal_catalog import GrpcWalCatalog
from aquifer_rpc.channel import connect
from aquifer_standalone.backends import Backends, Store
from aquifer_standalone.stack import Stack, StackSettings
from bench.far.relay import FAR, NEAR, SLOW, Relay
from bench.load import create_topic
from bench.replication import _scaled as scaled
from confluent_kafka import KafkaException, Producer
from fixtures.metadata.cluster_calls import snapshot
from fixtures.polling import eventually

_SETTINGS = {Store.EMBEDDED: "S3", Store.AZURITE: "AZURE", Store.FAKE_GCS: "GCS"}
_SLOW_PUTS = SLOW._replace(only_wal_puts=True)
_RECORDS_PER_S = 40
_TURN_S = 12.5
"""Fifty files at the default rate, so one of them is slow."""
_TURNS = 10
_FILES = 4000
_FILES_PER_EPOCH = 800
_PARTITIONS = 8
_DEADLINE_S = 300


async def slow_puts():
    """The two sides take turns, so that other load on the machine affects both alike."""
    async with _stack(Store.EMBEDDED, coordinators=0) as (stack, relay):
        config = {"diskless.enable": "true", "diskless.mode": "leader"}
        await asyncio.to_thread(create_topic, stack.bootstrap, "events", 1, config)
        producer = Producer({"bootstrap.servers": stack.bootstrap, "acks": "all", "log_level": 0})

        async def sides(turns):
            """The p99 of each side, and the slow side's PUTs per file."""
            await asyncio.to_thread(_turn, producer, relay, FAR)  # warm-up
            waits_ms, puts, files = {FAR: [], _SLOW_PUTS: []}, 0, 0
            for model in [FAR, _SLOW_PUTS] * scaled(turns):
                before = relay.wal_puts()
                waits_ms[model] += await asyncio.to_thread(_turn, producer, relay, model)
                if model == _SLOW_PUTS:
                    after = relay.wal_puts()
                    puts, files = puts + after[0] - before[0], files + after[1] - before[1]
            usual, slow = (statistics.quantiles(each, n=100)[98] for each in waits_ms.values())
            return {
                "ack_ms_p99": usual,
                "ack_ms_p99_slow_puts": slow,
                "ack_p99_slow_over_usual": slow / usual,
                "puts_per_file_slow_puts": puts / files,
            }

        yield await sides(_TURNS)
        storage = stack.supervisor.child("storage")
        await storage.stop()
        _configure(storage, {"AQUIFER_STORAGE_S3__HEDGE_RATIO": "0"})
        await storage.start()
        yield {f"unhedged_{name}": value for name, value in (await sides(_TURNS // 2)).items()}


def _turn(producer, relay, model):
    """Milliseconds until each record is acknowledged."""
    relay.use(model)
    waits_ms, started = [], time.perf_counter()

    def delivered(error, message):
        if error is not None:
            raise KafkaException(error)
        waits_ms.append(message.latency() * 1000)

    for number in range(round(_TURN_S * _RECORDS_PER_S)):
        time.sleep(max(0, started + number / _RECORDS_PER_S - time.perf_counter()))
        producer.produce("events", bytes(1000), partition=0, on_delivery=delivered)
        producer.poll(0)
    if producer.flush(_DEADLINE_S):
        raise TimeoutError("records were not acknowledged")
    return waits_ms


async def deletion(store, suffix):
    """A backlog of files that no batch refers to, from when a suspended manager resumes until they are gone."""
    settings = {
        "metadata": {"AQUIFER_METADATA_CLUSTER__WAL_EPOCH_MS": "2000"},
        "manager": {"AQUIFER_MANAGER_WAL_INTERVAL_MS": "200"},
    }
    async with (
        _stack(store, **settings) as (stack, relay),
        connect(stack.address("metadata")) as metadata,
        connect(stack.address("storage")) as storage,
    ):
        catalog, manager = GrpcWalCatalog(metadata), stack.supervisor.child("manager")
        cluster_id = (await catalog.summary()).cluster_id
        for mode, namespace in (("leader", cluster_id), ("coordinator", wal_namespace(cluster_id))):
            partitions = await _new_topic(stack, metadata, mode)
            wal = GrpcWalStore(storage, namespace)
            files = [WalFileId(1 + n // _FILES_PER_EPOCH, 1, 1, n) for n in range(scaled(_FILES))]
            relay.use(NEAR)
            manager.signal(signal.SIGSTOP)
            try:
                await _upload(wal, catalog if mode == "leader" else None, files, partitions)
                relay.use(FAR)
            finally:
                manager.signal(signal.SIGCONT)
            started = time.perf_counter()
            await eventually(partial(_are_gone, wal, catalog, files[-1]), _DEADLINE_S, 0.1)
            yield {f"deleted_per_s_{mode}{suffix}": len(files) / (time.perf_counter() - started)}


async def _new_topic(stack, metadata, mode):
    config = {"diskless.enable": "true", "diskless.mode": mode}
    await asyncio.to_thread(create_topic, stack.bootstrap, mode, _PARTITIONS, config)
    topics = (await snapshot(ClusterMetadataServiceStub(metadata))).snapshot.topics
    (topic_id,) = (KafkaUuid.parse(each.topic_id) for each in topics if each.name == mode)
    return tuple(TopicIdPartition(topic_id, mode, number) for number in range(_PARTITIONS))


async def _upload(wal, catalog, files, partitions):
    waiting, sections = iter(files), [WalSection(each, [bytes(100)]) for each in partitions]

    async def upload():
        for file in waiting:
            await wal.put(file, sections)
            if catalog is not None:
                await catalog.add(WalFile(id=file, size_bytes=1000, partitions=partitions))

    await asyncio.gather(*(upload() for _ in range(16)))


async def _are_gone(wal, catalog, last_file):
    """The listing is costly, so it waits for the last file."""
    try:
        await wal.partitions(last_file)
    except RemoteResourceNotFoundError:
        return not (await catalog.summary()).files and not await wal.scan()
    return False


@asynccontextmanager
async def _stack(store, **settings):
    """One broker, and the relay between the storage service and its store."""
    with tempfile.TemporaryDirectory(prefix="aquifer-bench-") as folder:
        backends = Backends(store=store)
        stack = Stack(
            StackSettings(
                data_dir=Path(folder), store_fsync=False, brokers=1, backends=backends, **settings
            )
        )
        relay, storage = Relay(), stack.supervisor.child("storage")
        variable = f"AQUIFER_STORAGE_{_SETTINGS[store]}__ENDPOINT"
        endpoint = storage.spec.env[variable]
        address = re.search(r"127\.0\.0\.1:(\d+)", endpoint)
        _configure(storage, {variable: endpoint.replace(address[0], relay.address)})
        with relay.forwarding_to(int(address[1])):
            async with stack:
                yield stack, relay


def _configure(process, variables):
    process.spec = replace(process.spec, env={**process.spec.env, **variables})


PARTS = {
    "slow_puts": slow_puts,
    "deletion": partial(deletion, Store.EMBEDDED, ""),
    "deletion_azure": partial(deletion, Store.AZURITE, "_azure"),
    "deletion_gcs": partial(deletion, Store.FAKE_GCS, "_gcs"),
}
