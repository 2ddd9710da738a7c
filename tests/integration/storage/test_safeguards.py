"""No replica changes a store with fewer safeguards than another has used there."""

import base64
import json
import os
from contextlib import asynccontextmanager

import builders
import pytest
from aquifer_client import GrpcRemoteStorageManager
from aquifer_core.errors import AquiferError, InvalidConfigurationError, PreconditionError
from aquifer_rpc.settings import GrpcServerSettings
from aquifer_storage.adapters.filesystem import FilesystemObjectStore
from aquifer_storage.adapters.managers import FilesystemRemoteStorageManager
from aquifer_storage.app import running_server, serve
from aquifer_storage.settings import StorageSettings
from fixtures.polling import eventually
from fixtures.stack.admin_command import AdminCommand


class Replicas:
    """Storage services on one store."""

    def __init__(self, folder):
        self.root, ring = folder / "store", folder / "ring.json"
        self.record = self.root / "_aquifer" / "safeguards.json"
        (folder / "a.key").write_bytes(base64.b64encode(os.urandom(32)))
        ring.write_text(json.dumps({"active": "a", "keys": {"a": "a.key"}}))
        self.having = {
            "key-ring": {"encryption": {"key_ring_file": ring}},
            "sse": {"s3": {"sse": "s3"}},
        }

    @asynccontextmanager
    async def run(self, *safeguards, **more):
        for name in safeguards:
            more |= self.having[name]
        settings = StorageSettings(
            grpc=GrpcServerSettings(drain_grace_s=0),
            metadata={"endpoints": "none", "interval_s": 0.05},
            **more,
        )
        store = FilesystemObjectStore(self.root)
        async with running_server(settings, open_store=lambda: store) as server:
            self.admin = AdminCommand(storage=f"127.0.0.1:{server.port}")
            client = GrpcRemoteStorageManager()
            await client.configure({"endpoints": self.admin.storage, "max.attempts": "1"})
            try:
                yield client
            finally:
                await client.close()

    async def refusal(self, *safeguards):
        with pytest.raises(InvalidConfigurationError) as refused:
            async with self.run(*safeguards):
                pass
        return refused.value.message

    def segments(self):
        return len(list(self.root.rglob("*.manifest")))


@pytest.fixture
def replicas(tmp_path):
    return Replicas(tmp_path)


async def copy(storage):
    segment = builders.segment()
    await storage.copy_log_segment_data(segment.metadata, segment.data)
    return segment.metadata


@pytest.mark.parametrize(
    ("safeguard", "setting"), [("key-ring", "KEY_RING_FILE"), ("sse", "S3__SSE")]
)
async def test_a_replica_without_a_safeguard_starts_only_after_a_waiver(
    replicas, safeguard, setting
):
    async with replicas.run(safeguard) as storage:
        await copy(storage)
        admin, refusal = replicas.admin, await replicas.refusal()
        assert setting in refusal
        assert f"`aquifer store waive {safeguard}`" in refusal
        assert (await admin.run("store", "waive", safeguard, "--force")).code == 2
        if safeguard == "key-ring":
            refused = await admin.run("store", "waive", safeguard, "--yes")
            assert (refused.code, "add --force" in " ".join(refused.err.split())) == (1, True)
        for changed in (True, False):
            assert (await admin.json("store", "waive", safeguard, "--force", "--yes"))[
                "changed"
            ] is changed
        await copy(storage)
        async with replicas.run() as plain:
            await copy(plain)
    assert replicas.segments() == 3


async def test_a_running_replica_stops_writing_once_another_encrypts(replicas):
    async with replicas.run() as plain:
        admin, earlier = replicas.admin, await copy(plain)

        async def is_refused():
            return (await admin.run("store", "waive", "sse", "--yes")).code == 1

        async with replicas.run("key-ring"):
            await eventually(is_refused)
        for change in (copy(plain), plain.delete_log_segment_data(earlier)):
            with pytest.raises(AquiferError):
                await change
        assert (await admin.run("store", "waive", "key-ring", "--force", "--yes")).code == 1
    assert replicas.segments() == 1


async def test_another_key_under_a_used_id_stops_writes_until_the_first_is_back(replicas, tmp_path):
    key, ring = tmp_path / "a.key", tmp_path / "ring.json"
    first, second = key.read_bytes(), base64.b64encode(os.urandom(32))

    async def may_write():
        return (await replicas.admin.run("store", "waive", "sse", "--yes")).code == 0

    async def is_refused():
        return not await may_write()

    async with replicas.run("key-ring") as storage:
        await copy(storage)
        key.write_bytes(second + b"\n")
        await eventually(is_refused)
        assert "give a new key a new id" in await replicas.refusal("key-ring")
        key.write_bytes(first)
        (tmp_path / "b.key").write_bytes(second)
        ring.write_text(json.dumps({"active": "b", "keys": {"a": "a.key", "b": "b.key"}}))
        await eventually(may_write)
        await eventually(
            lambda: json.loads(replicas.record.read_text())["keys"].keys() == {"a", "b"}
        )
    assert first.decode() not in replicas.record.read_text()


async def test_a_replica_that_only_reads_needs_and_records_nothing(replicas):
    async with replicas.run("sse") as storage:
        await copy(storage)
    recorded = replicas.record.read_bytes()
    async with replicas.run("key-ring", read_only=True):
        assert (await replicas.admin.run("store", "waive", "sse", "--yes")).code == 1
    assert replicas.record.read_bytes() == recorded


@pytest.mark.parametrize(
    ("text", "remedy"),
    [
        ('{"safeguards": ["metadata"]}', "METADATA__ENDPOINTS"),
        ('{"safeguards": ["later"]}', "upgrade this process"),
        ("{", "restore or delete"),
        ('{"safeguards": null}', "restore or delete"),
    ],
)
async def test_a_record_that_is_not_met_or_not_understood_stops_the_start(replicas, text, remedy):
    replicas.record.parent.mkdir(parents=True)
    replicas.record.write_text(text)
    assert remedy in await replicas.refusal("key-ring")
    assert replicas.record.read_text() == text


async def test_an_embedded_manager_writes_no_plain_text_into_an_encrypted_store(replicas):
    async with replicas.run("key-ring") as storage:
        await copy(storage)
    embedded = FilesystemRemoteStorageManager()
    await embedded.configure({"filesystem.root": str(replicas.root)})
    with pytest.raises(PreconditionError, match="no key ring"):
        await copy(embedded)
    await embedded.close()
    assert replicas.segments() == 1


async def test_the_service_must_be_told_its_metadata_service_or_that_it_has_none():
    with pytest.raises(InvalidConfigurationError, match=r"METADATA__ENDPOINTS is not set.*`none`"):
        await serve(StorageSettings())
