"""Who waits when a storage service has more WAL uploads than `wal.max_transfers`."""

import asyncio

from aquifer_client.wal import GrpcWalStore
from aquifer_core.cluster_metadata.wal import WalFileId, WalSection
from aquifer_rpc.channel import connect
from aquifer_storage.adapters.hedged_writes import HedgedWrites
from aquifer_storage.app import running_server
from aquifer_storage.domain.wal.files import WalFiles
from aquifer_storage.settings import StorageSettings
from fixtures.manager.world import partition
from fixtures.polling import eventually

LARGE_BYTES = 100_000


async def test_brokers_take_turns_and_a_small_file_passes(tmp_path, monkeypatch):
    arrived, written, released = [], [], asyncio.Event()

    async def put(self, address, *args, put=WalFiles.put):
        arrived.append(address.file)
        await put(self, address, *args)
        written.append(address.file.broker_id)

    async def create(self, key, data, create=HedgedWrites.create):
        if len(data) > LARGE_BYTES:
            await released.wait()
        return await create(self, key, data)

    monkeypatch.setattr(WalFiles, "put", put)
    monkeypatch.setattr(HedgedWrites, "create", create)
    settings = {"filesystem": {"root": tmp_path}, "wal": {"max_transfers": 1}}
    async with (
        running_server(StorageSettings(backend="filesystem", **settings)) as server,
        connect(f"127.0.0.1:{server.port}") as channel,
        asyncio.TaskGroup() as uploads,
    ):
        store, tip = GrpcWalStore(channel, "cluster"), partition()
        try:
            for sequence, broker_id in enumerate([1, 1, 1, 1, 2]):
                file = WalFileId(1, broker_id, 1, sequence)
                uploads.create_task(store.put(file, [WalSection(tip, [bytes(LARGE_BYTES)])]))
                await eventually(lambda file=file: file in arrived)
            await store.put(WalFileId(1, 3, 1, 0), [WalSection(tip, [b"small"])])
        finally:
            released.set()
    assert written == [3, 1, 1, 2, 1, 1]
