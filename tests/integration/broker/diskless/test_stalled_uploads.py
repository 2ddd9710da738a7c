"""A WAL upload whose connection stalls is stored all the same, on real stores, and the stalled
request replaces nothing.
"""

import asyncio
import re
import socket
import struct
import uuid
from contextlib import asynccontextmanager, closing
from dataclasses import asdict
from functools import partial

import pytest
from aquifer_broker.diskless.uploads import WalUploads
from aquifer_client.wal import GrpcWalStore
from aquifer_coordinator.settings import CoordinatorSettings
from aquifer_core.cluster_metadata.wal import WalFileId, WalSection
from aquifer_core.concurrency import write_repeater
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import InvalidRequestError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_rpc.channel import connect
from aquifer_rpc.settings import GrpcServerSettings
from aquifer_storage.adapters.cloud.options import GcsOptions
from aquifer_storage.app import running_server
from aquifer_storage.domain.journal_mirror import JournalMirrors
from aquifer_storage.domain.wal.files import WalFiles
from aquifer_storage.settings import StorageSettings
from fixtures.broker.coordinated_cluster import running_coordinated_cluster
from fixtures.clients import kafka_clients
from fixtures.clients.kafka_clients import in_thread
from fixtures.faults.stalled_upload import Stall, stalling_link
from fixtures.polling import eventually
from fixtures.storage.key_rings import new_key_ring

PARTITION = TopicIdPartition(KafkaUuid.random(), "orders", 0)
RECORDS = bytes(range(256)) * 8
SECTIONS = [WalSection(PARTITION, [RECORDS])]
TIMEOUT_S = 60
# Enough for the storage service to know the usual time of a PUT.
WARM_UP_FILES = 6


@pytest.fixture(autouse=True)
def _early_repeats(monkeypatch):
    monkeypatch.setattr(write_repeater, "_MIN_DELAY_S", 0.3)


@asynccontextmanager
async def wal_store(backend, values, **settings):
    settings |= {"backend": backend, backend: values, "grpc": GrpcServerSettings(drain_grace_s=0)}
    async with (
        running_server(StorageSettings(**settings)) as server,
        connect(f"127.0.0.1:{server.port}") as channel,
    ):
        yield GrpcWalStore(channel, "cluster")


async def check_every_stall(backend, values, **settings):
    """No timeout ends a stall, and it is released only after the file has been stored."""
    upstream = re.search(r"127\.0\.0\.1:(\d+)", values["endpoint"])
    async with stalling_link(int(upstream[1])) as link:
        linked = {"endpoint": values["endpoint"].replace(upstream[0], link.address)}
        async with (
            wal_store(backend, values | linked | {"read_timeout_s": 3600}, **settings) as store,
            wal_store(backend, values, **settings) as without_cache,
        ):
            uploads, running = WalUploads(store, tasks := TaskOwner(), lambda *_: None), []
            try:
                for sequence in range(WARM_UP_FILES):
                    await store.put(WalFileId(1, 1, 1, sequence), SECTIONS)
                for sequence, stall in enumerate(Stall):
                    link.next_stall, link.has_stalled = stall, False
                    file = WalFileId(2, 1, 1, sequence)
                    stored = await uploads.put(file, SECTIONS, TIMEOUT_S, slower := [])
                    running += slower
                    assert link.has_stalled, stall
                    assert stored.original == file
                    assert await without_cache.read(stored, 0, len(RECORDS)) == RECORDS, stall
                link.released.set()
                assert all(isinstance(name, WalFileId) for name in await asyncio.gather(*running))
                names = [file.id for file in await without_cache.scan() if file.id.epoch == 2]
                assert len({name.original for name in names}) == len(Stall)
                for name in names:
                    with pytest.raises(InvalidRequestError, match="other content"):
                        await store.put(name, [WalSection(PARTITION, [RECORDS[::-1]])])
                    assert await without_cache.read(name, 0, len(RECORDS)) == RECORDS
            finally:
                link.released.set()
                await tasks.close()


def s3_values(server, bucket):
    keys = {"access_key": server.access_key, "secret_key": server.secret_key}
    return {"endpoint": server.endpoint, "bucket": bucket, **keys}


async def test_the_link_ends_a_connection_that_the_store_resets():
    async def reset(reader, writer):
        await reader.read(1)
        no_linger = struct.pack("ii", 1, 0)
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, no_linger)
        writer.close()

    async with (
        await asyncio.start_server(reset, "127.0.0.1") as store,
        stalling_link(store.sockets[0].getsockname()[1]) as link,
        asyncio.timeout(TIMEOUT_S),
    ):
        reader, writer = await asyncio.open_connection(*link.address.split(":"))
        with closing(writer):
            writer.write(b"GET")
            assert await reader.read() == b""


async def test_stalls_on_the_embedded_store(s3_server, bucket):
    await check_every_stall("s3", s3_values(s3_server, bucket))


@pytest.mark.parametrize("is_encrypted", [False, True])
async def test_stalls_on_minio(minio_server, tmp_path, is_encrypted):
    """MinIO locks the name of a conditional PUT before it reads the body."""
    minio_server.client().make_bucket(bucket := f"test-{uuid.uuid4().hex}")
    encryption = {"key_ring_file": new_key_ring(tmp_path / "keys").path} if is_encrypted else {}
    await check_every_stall("s3", s3_values(minio_server, bucket), encryption=encryption)


async def test_stalls_on_the_clouds(cloud_options):
    values = {name: value for name, value in asdict(cloud_options).items() if name != "key_prefix"}
    await check_every_stall("gcs" if isinstance(cloud_options, GcsOptions) else "azure", values)


async def test_records_of_both_kinds_are_committed_once_from_the_repeat(
    tmp_path, metadata_dsn, monkeypatch
):
    """The first name of every file and mirror object stalls until the records have been acknowledged."""
    released, first_names, mirrored = asyncio.Event(), [], []

    async def put(self, address, *args, put=WalFiles.put):
        if address.file == address.file.original:
            await released.wait()
        await put(self, address, *args)
        first_names.append(address.file == address.file.original)

    async def put_rounds(self, cluster_id, name, rounds, put=JournalMirrors.put):
        if name != name.repeat:
            await released.wait()
        await put(self, cluster_id, name, rounds)
        mirrored.append(name)

    monkeypatch.setattr(WalFiles, "put", put)
    monkeypatch.setattr(JournalMirrors, "put", put_rounds)
    awaiting = partial(CoordinatorSettings, await_mirror=True)
    monkeypatch.setattr("fixtures.broker.coordinated_cluster.CoordinatorSettings", awaiting)
    # A producer may retry several times while its topic is new.
    monkeypatch.setattr(write_repeater, "_TOKENS_PER_OBJECT", 1)
    monkeypatch.setattr("aquifer_broker.diskless.writer._PUT_TIMEOUT_S", TIMEOUT_S)
    async with running_coordinated_cluster(
        tmp_path, metadata_dsn, monkeypatch, brokers=(1,)
    ) as cluster:
        bootstrap, modes = cluster.bootstrap, ("leader", "coordinator")

        def write(mode):
            kafka_clients.create_topic(bootstrap, mode, diskless_enable="true", diskless_mode=mode)
            return kafka_clients.produce(bootstrap, mode, [b"stalled"])

        def write_and_read(mode):
            offsets = kafka_clients.produce(bootstrap, mode, [b"next"])
            messages = kafka_clients.consume(bootstrap, mode, 2, group=mode, commit=False)
            return offsets, [message.value() for message in messages]

        try:
            assert await asyncio.gather(*(in_thread(write, mode) for mode in modes)) == [[0], [0]]
            assert {name == name.repeat for name in mirrored} == {True}
        finally:
            released.set()
        await eventually(lambda: sum(first_names) >= len(modes))
        found = await asyncio.gather(*(in_thread(write_and_read, mode) for mode in modes))
        assert found == [([1], [b"stalled", b"next"])] * len(modes)
