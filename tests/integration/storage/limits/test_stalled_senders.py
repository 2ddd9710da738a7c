"""A sender that announces much and then stalls keeps no other upload waiting."""

from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from aquifer.storage.v1 import remote_storage_service_pb2 as pb
from aquifer.storage.v1 import wal_storage_service_pb2 as wal_pb
from aquifer.storage.v1.remote_storage_service_pb2_grpc import RemoteStorageServiceStub
from aquifer.storage.v1.wal_storage_service_pb2_grpc import WalStorageServiceStub
from aquifer_client.wal import GrpcWalStore
from aquifer_core.bounds import services as bounds
from aquifer_core.cluster_metadata.wal import WalFileId, WalSection
from aquifer_core.errors import InvalidRequestError, UnavailableError
from aquifer_core.formats.batches.checksum import crc32c
from aquifer_rpc import convert
from aquifer_rpc.channel import connect
from aquifer_rpc.settings import GrpcClientSettings
from aquifer_storage.app import running_server
from aquifer_storage.settings import StorageSettings
from fixtures.manager.segments import Segment, batch
from fixtures.manager.world import partition
from grpc.aio import Channel, insecure_channel

TIP = partition()
FILE = WalFileId(1, 1, 1, 1)
EPOCHS = b"0\n1\n0 0\n"


@pytest.fixture
async def address(tmp_path: Path) -> AsyncIterator[str]:
    settings: Any = {"filesystem": {"root": tmp_path}, "wal": {"max_transfers": 1}}
    async with running_server(StorageSettings(backend="filesystem", **settings)) as server:
        yield f"127.0.0.1:{server.port}"


@pytest.fixture
async def store(address: str) -> AsyncIterator[GrpcWalStore]:
    async with connect(address, settings=GrpcClientSettings(max_attempts=1)) as channel:
        yield GrpcWalStore(channel, "cluster")


@pytest.fixture
async def channel(address: str) -> AsyncIterator[Channel]:
    """A plain channel, whose calls can be left open."""
    async with insecure_channel(address) as made:
        yield made


async def test_wal_upload_passes_a_stalled_one(channel: Channel, store: GrpcWalStore) -> None:
    stalled = WalStorageServiceStub(channel).PutWalFile()
    section = wal_pb.WalSection(topic_id_partition=convert.tip_to_pb(TIP), size_bytes=200 << 20)
    header = wal_pb.WalFileHeader(cluster_id="cluster", name="1/1-1-0", sections=[section])
    await stalled.write(wal_pb.PutWalFileRequest(header=header))
    await stalled.write(wal_pb.PutWalFileRequest(data=b"x", crc32c=crc32c(b"x")))
    await store.put(FILE, [WalSection(TIP, [b"records"])])
    assert [each.id for each in await store.scan()] == [FILE]
    assert not stalled.done()
    stalled.cancel()


async def test_refused_wal_files_are_not_stored(
    store: GrpcWalStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    limit = replace(bounds.RECEIVED_WAL_BYTES, most=5000)
    monkeypatch.setattr(bounds, "RECEIVED_WAL_BYTES", limit)
    with pytest.raises(UnavailableError, match=limit.name):
        await store.put(FILE, [WalSection(TIP, [bytes(5001)])])
    with pytest.raises(InvalidRequestError, match="NUL"):
        await store.put(FILE, [WalSection(replace(TIP, topic="a\0"), [b"records"])])
    assert await store.scan() == []
    await store.put(FILE, [WalSection(TIP, [bytes(4000)])])


async def test_copy_passes_stalled_ones(channel: Channel) -> None:
    stub = RemoteStorageServiceStub(channel)
    data = batch(0, 3)

    async def announced(index_bytes: int) -> Any:
        metadata = Segment(tip=TIP, batches=(data,)).metadata()
        sizes = {
            pb.SEGMENT_PART_OFFSET_INDEX: index_bytes,
            pb.SEGMENT_PART_TIME_INDEX: 0,
            pb.SEGMENT_PART_LEADER_EPOCHS: len(EPOCHS),
            pb.SEGMENT_PART_SEGMENT: len(data),
        }
        spec = pb.CopySpec(
            metadata=convert.segment_metadata_to_pb(metadata),
            parts=[pb.PartSpec(part=part, size_bytes=size) for part, size in sizes.items()],
        )
        call = stub.CopyLogSegmentData()
        await call.write(pb.CopyLogSegmentDataRequest(spec=spec))
        return call

    stalled = [await announced(60 << 20) for _ in range(4)]
    copy = await announced(0)
    for part, content in ((pb.SEGMENT_PART_LEADER_EPOCHS, EPOCHS), (pb.SEGMENT_PART_SEGMENT, data)):
        chunk = pb.CopyChunk(part=part, data=content, crc32c=crc32c(content))
        await copy.write(pb.CopyLogSegmentDataRequest(chunk=chunk))
    await copy.write(pb.CopyLogSegmentDataRequest(finish=pb.CopyFinish()))
    await copy.done_writing()
    assert (await copy).stored_bytes > 0
    for call in stalled:
        assert not call.done()
        call.cancel()
