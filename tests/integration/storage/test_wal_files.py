"""WAL files through the client and the storage service, on S3 and the filesystem."""

import asyncio
import random
import threading
from contextlib import asynccontextmanager

import pytest
from aquifer_client.wal import GrpcWalStore
from aquifer_core.cluster_metadata.wal import WalFileId, WalSection
from aquifer_core.errors import (
    CorruptDataError,
    InvalidRequestError,
    PositionOutOfRangeError,
    PreconditionError,
    RemoteResourceNotFoundError,
    UnavailableError,
)
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_rpc.channel import connect
from aquifer_storage.adapters.filesystem import FilesystemObjectStore
from aquifer_storage.app import running_server
from aquifer_storage.domain.limits.limited_store import LimitedObjectStore
from aquifer_storage.servicer import wal_files
from aquifer_storage.settings import StorageSettings
from fixtures.faulty_s3 import Fault
from fixtures.storage.key_rings import new_key_ring

FILE = WalFileId(7, 1, 2, 2**62)
A, B = (TopicIdPartition(KafkaUuid.random(), "orders", number) for number in range(2))
SECTIONS = [
    WalSection(A, [b"first record", memoryview(b"second record")]),
    WalSection(B, [random.Random(1).randbytes(2_500_000)]),
]
DATA = b"".join(batch for section in SECTIONS for batch in section.batches)


@asynccontextmanager
async def wal_store(cluster_id="cluster", **settings):
    async with (
        running_server(StorageSettings(**settings)) as server,
        connect(f"127.0.0.1:{server.port}") as channel,
    ):
        yield GrpcWalStore(channel, cluster_id)


@pytest.fixture
def on_disk(tmp_path):
    return {"backend": "filesystem", "filesystem": {"root": tmp_path / "store"}}


@pytest.fixture
def on_s3(s3_server, bucket, faulty_s3):
    keys = {"access_key": s3_server.access_key, "secret_key": s3_server.secret_key}
    return {"key_prefix": "p/", "s3": {"endpoint": faulty_s3.address, "bucket": bucket, **keys}}


@pytest.fixture(params=["plain", "encrypted"])
def encryption(request, tmp_path):
    ring = new_key_ring(tmp_path / "keys")
    return {"key_ring_file": ring.path} if request.param == "encrypted" else {}


def stored_path(tmp_path):
    (path,) = (tmp_path / "store").glob("wal/v1/cluster/*/7/*")
    return path


async def check_lifecycle(**settings):
    async with wal_store(**settings) as writer, wal_store(**settings) as reader:
        await writer.put(FILE, SECTIONS)
        await writer.put(FILE, SECTIONS)
        with pytest.raises(InvalidRequestError, match="other content"):
            await writer.put(FILE, SECTIONS[::-1])
        for position, size in [(0, 12), (12, 13), (25, 2_500_000), (12, 100), (0, len(DATA))]:
            for store in (writer, reader):
                assert bytes(await store.read(FILE, position, size)) == DATA[position:][:size]
        with pytest.raises(PositionOutOfRangeError):
            await reader.read(FILE, 1, len(DATA))
        assert [each.id for each in await reader.scan()] == [FILE]
        assert await reader.partitions(FILE) == (A, B)
        await reader.delete([FILE])
        await reader.delete([FILE])
        assert await reader.scan() == []
        with pytest.raises(RemoteResourceNotFoundError, match="WAL file"):
            await reader.read(FILE, 0, 12)


async def test_lifecycle_on_the_filesystem(on_disk, encryption):
    await check_lifecycle(**on_disk, encryption=encryption)


async def test_lifecycle_on_s3(on_s3, encryption):
    await check_lifecycle(**on_s3, encryption=encryption)


async def test_a_small_file_takes_one_message_and_cannot_be_replaced(
    on_s3, encryption, monkeypatch
):
    monkeypatch.delattr(GrpcWalStore, "_put_in_stream")
    files = [FILE._replace(sequence=number) for number in range(3)]
    async with wal_store(**on_s3, encryption=encryption) as store:
        for file in files * 2:
            await store.put(file, SECTIONS[:1])
    monkeypatch.undo()
    async with wal_store(**on_s3, encryption=encryption) as store:
        with pytest.raises(InvalidRequestError, match="other content"):
            await store.put(files[2], [WalSection(A, [bytes(25)])])
        assert [bytes(await store.read(file, 0, 25)) for file in files] == [DATA[:25]] * 3


@pytest.mark.parametrize("count", [3, 4, 5])
async def test_a_listing_in_pages_has_each_file_once(on_disk, monkeypatch, count):
    monkeypatch.setattr(wal_files, "_FILES_PER_PAGE", 2)
    files = [FILE._replace(sequence=number) for number in range(count)]
    async with wal_store(**on_disk) as store:
        for file in files:
            await store.put(file, SECTIONS[:1])
        assert sorted(each.id for each in await store.scan()) == files


async def test_a_stalled_upload_is_sent_again(on_s3, faulty_s3):
    """The service would wait an hour for the first request."""
    on_s3["s3"]["read_timeout_s"] = 3600
    faulty_s3.fail("put_object", fault=Fault(hang=True), key_part="wal/", times=1)
    async with wal_store(**on_s3) as store:
        await store.put(FILE, SECTIONS[:1])
        assert [each.id for each in await store.scan()] == [FILE]
        faulty_s3.heal()
    assert faulty_s3.requests["put_object"] == 2


async def test_an_upload_that_lands_after_the_deletion_is_listed_again(on_disk, monkeypatch):
    may_land, landed, write = threading.Event(), threading.Event(), FilesystemObjectStore._write
    first = iter([True])

    def held_write(self, *args, **options):
        if not next(first, False):
            return write(self, *args, **options)
        may_land.wait(60)
        try:
            return write(self, *args, **options)
        finally:
            landed.set()

    monkeypatch.setattr(FilesystemObjectStore, "_write", held_write)
    async with wal_store(**on_disk) as store:
        await store.put(FILE, SECTIONS[:1])
        await store.delete([FILE])
        assert await store.scan() == []
        may_land.set()
        assert await asyncio.to_thread(landed.wait, 60)
        assert [each.id for each in await store.scan()] == [FILE]
        assert await store.partitions(FILE) == (A,)


async def test_an_undeletable_file_keeps_no_other(on_s3, faulty_s3):
    """A caller that asks for no failures gets an error."""
    faulty_s3.fail("delete_objects", fault=Fault(status=501, code="NotImplemented"))
    faulty_s3.fail("delete_object", fault=Fault(status=403, code="AccessDenied"), key_part="1-2-0")
    locked, *others = files = [FILE._replace(sequence=number) for number in range(3)]
    async with wal_store(**on_s3) as store:
        for file in files:
            await store.put(file, SECTIONS[:1])
        with pytest.raises(UnavailableError, match="AccessDenied"):
            await store.delete([locked, others[0]])
        assert list(await store.delete_each([locked, others[1]])) == [locked]
        assert [each.id for each in await store.scan()] == [locked]


async def test_a_file_is_downloaded_once_per_replica(on_disk, tmp_path):
    async with wal_store(**on_disk) as writer, wal_store(**on_disk) as reader:
        await writer.put(FILE, SECTIONS)
        await reader.read(FILE, 0, 12)
        stored_path(tmp_path).unlink()
        reads = await asyncio.gather(writer.read(FILE, 25, 9), reader.read(FILE, 25, 9))
        assert reads == [DATA[25:34]] * 2


async def test_readers_that_take_turns_in_a_backlog_do_not_download_files_once_each(
    on_disk, encryption, tmp_path, monkeypatch
):
    """DL-66: the cache holds one of the two files."""
    files, count, size = (FILE, FILE._replace(sequence=1)), 40, 1000
    data = random.Random(2).randbytes(count * size)
    sections = [
        WalSection(TopicIdPartition(A.topic_id, "orders", n), [data[n * size :][:size]])
        for n in range(count)
    ]
    async with wal_store(**on_disk, encryption=encryption) as store:
        for file in files:
            await store.put(file, sections)
    downloads = []

    async def get(self, *args, get=LimitedObjectStore.get):
        downloads.append(found := await get(self, *args))
        return found

    monkeypatch.setattr(LimitedObjectStore, "get", get)
    async with wal_store(**on_disk, encryption=encryption, wal={"cache_bytes": 1}) as store:
        for position in range(5, (count - 1) * size, size):
            for file in files:
                assert await store.read(file, position, size) == data[position:][:size]
        assert 2 <= sum(len(each) > len(data) for each in downloads) <= 4

        for path in (tmp_path / "store").glob("wal/v1/cluster/*/7/*"):
            path.write_bytes(bytes(10) + path.read_bytes()[10:])
        await store.read(files[1], len(data) - 1, 1)
        with pytest.raises(CorruptDataError, match="orders-0"):
            await store.read(files[0], 0, 1)


async def test_damage_fails_only_its_partition(on_disk, encryption, tmp_path):
    async with wal_store(**on_disk, encryption=encryption) as store:
        await store.put(FILE, SECTIONS)
    path = stored_path(tmp_path)
    intact = path.read_bytes()
    path.write_bytes(bytes([intact[0] ^ 1]) + intact[1:])
    async with wal_store(**on_disk, encryption=encryption) as store:
        assert await store.read(FILE, 25, 9) == DATA[25:34]
        with pytest.raises(CorruptDataError, match="orders-0"):
            await store.read(FILE, 0, 12)
        path.write_bytes(intact)
        assert await store.read(FILE, 0, 12) == b"first record"


async def test_an_encrypted_file_needs_its_key(on_disk, tmp_path):
    ring = new_key_ring(tmp_path / "keys")
    async with wal_store(**on_disk, encryption={"key_ring_file": ring.path}) as store:
        await store.put(FILE, SECTIONS)
    assert b"record" not in stored_path(tmp_path).read_bytes()
    async with wal_store(**on_disk, read_only=True) as store:
        assert await store.partitions(FILE) == (A, B)
        with pytest.raises(PreconditionError, match="no key ring"):
            await store.read(FILE, 0, 12)


async def test_a_large_footer_is_read_in_full(on_disk):
    partitions = tuple(TopicIdPartition(A.topic_id, "t" * 249, number) for number in range(300))
    async with wal_store(**on_disk) as store:
        await store.put(FILE, [WalSection(each, [b"x"]) for each in partitions])
        assert await store.partitions(FILE) == partitions


async def test_a_scan_ignores_foreign_objects_and_other_clusters(on_disk, tmp_path):
    async with wal_store(**on_disk) as store, wal_store("cluster2", **on_disk) as other:
        await store.put(FILE, SECTIONS[:1])
        await other.put(FILE._replace(sequence=1), SECTIONS[:1])
        stored_path(tmp_path).with_name("notes.txt").write_text("not ours")
        assert [each.id for each in await store.scan()] == [FILE]


@pytest.mark.parametrize(
    ("cluster_id", "sections"),
    [("a/b", SECTIONS[:1]), ("cluster", []), ("cluster", [WalSection(A, [])])],
)
async def test_invalid_files_are_refused(on_disk, tmp_path, cluster_id, sections):
    async with wal_store(cluster_id, **on_disk) as store:
        with pytest.raises(InvalidRequestError):
            await store.put(FILE, sections)
    assert not (tmp_path / "store/wal").exists()
