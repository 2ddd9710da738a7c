"""The storage contracts on the emulators of Google Cloud Storage and Azure Blob Storage."""

from dataclasses import asdict, replace
from itertools import cycle
from uuid import uuid4

import pytest
from aquifer_client import GrpcRemoteStorageManager
from aquifer_core.errors import RemoteResourceNotFoundError
from aquifer_core.runtime.clock import SystemClock
from aquifer_rpc.settings import GrpcServerSettings
from aquifer_standalone.servers.emulators import FakeGcsServer
from aquifer_storage.adapters.cloud.options import AzureOptions, GcsOptions
from aquifer_storage.adapters.s3.errors import RefusedByStoreError
from aquifer_storage.app import running_server
from aquifer_storage.domain.maintenance.store_check import Outcome, StoreCheck
from aquifer_storage.domain.maintenance.store_checks import STORE_CHECKS
from aquifer_storage.domain.write.upload_claims import UploadClaims
from aquifer_storage.settings import StorageSettings
from contract.object_store import MIB, ObjectStoreContract
from contract.remote_storage_manager import RemoteStorageManagerContract
from fixtures.storage.emulators import cloud_store


async def keys(objects):
    return [found.key async for found in objects.list_objects("")]


class TestObjects(ObjectStoreContract):
    @pytest.fixture
    async def objects(self, cloud_options):
        async with cloud_store(cloud_options) as store:
            await store.check()
            yield store

    async def test_listing_is_paginated(self, objects):
        written = [f"k/{number}" for number in range(7)]
        for key in written:
            await objects.put(key, b"")
        assert [found.key async for found in objects.list_in_pages("k/", 3)] == written

    async def test_a_large_object_is_created_once(self, objects):
        """Above 8 MiB, Google's library uses another kind of upload."""
        assert await objects.create("a", b"1" * (9 * MIB))
        assert not await objects.create("a", b"2" * (9 * MIB))
        assert await objects.get("a", 9 * MIB - 1) == b"1"

    async def test_more_parts_than_one_request_joins(self, objects):
        upload = await objects.start_upload("a", 1)
        for number in range(1, 34):
            await upload.put_part(number, bytes([number]))
        assert await upload.complete()
        assert await objects.get("a") == bytes(range(1, 34))
        assert await objects.is_stamped("a")
        assert await keys(objects) == ["a"]

    async def test_the_sweep_removes_what_a_crashed_upload_left(self, objects):
        claims = UploadClaims(objects, "")
        await claims.claim("a.log")
        await (await objects.start_upload("a.log", 1)).put_part(1, b"1")
        assert [key async for key in objects.upload_keys("a")] == ["a.log"]
        assert await claims.abort_claimed_before(await objects.store_time_ms() + 60_000) == 1
        assert await keys(objects) == []

    async def test_a_lost_response_is_not_a_conflict(self, objects, monkeypatch):
        write, losses = objects._client.write, cycle([True, False])

        def lose_first_response(*args, **options):
            is_lost = next(losses)
            write(*args, **options)
            if is_lost:
                raise ConnectionResetError

        monkeypatch.setattr(objects._client, "write", lose_first_response)
        assert await objects.create("a", b"first")
        assert await objects.replace("a", b"second", found=b"first")
        assert not await objects.create("a", b"second")

    async def test_one_request_deletes_many_objects(self, objects, emulator):
        written = [f"wal/v1/c/{number}/1-1-1" for number in range(4)]
        for key in written:
            await objects.put(key, b"1")
        gone = set(await objects.delete_in_bulk([*written[1:], "missing"]))
        assert gone >= set(written[1:])
        assert "missing" in gone or isinstance(emulator, FakeGcsServer)
        assert await keys(objects) == written[:1]

    async def test_the_store_check_passes(self, objects, emulator):
        check = StoreCheck(objects, objects, STORE_CHECKS, clock=SystemClock())
        found = {
            each.name: each.message async for each in check.run() if each.outcome is not Outcome.OK
        }
        if isinstance(emulator, FakeGcsServer):
            found.pop("long-keys", None)  # it keeps objects as files, whose names are short
        assert not found
        assert await keys(objects) == []

    async def test_a_missing_bucket_is_not_a_missing_object(self, emulator):
        bucket = f"missing-{uuid4().hex}"
        options = emulator.options(bucket)
        if isinstance(options, AzureOptions):
            options = replace(options, create_container=False)
        async with cloud_store(options) as store:
            for call in (store.get, store.size_bytes, lambda key: store.delete([key])):
                with pytest.raises(RefusedByStoreError, match="does not exist at this endpoint"):
                    await call("a")
            with pytest.raises(RefusedByStoreError):
                await store.check()
            emulator.create_bucket(bucket)
            with pytest.raises(RemoteResourceNotFoundError):
                await store.get("a")


class TestGrpc(RemoteStorageManagerContract):
    @pytest.fixture
    async def rsm(self, cloud_options):
        backend = "gcs" if isinstance(cloud_options, GcsOptions) else "azure"
        values = {
            name: value for name, value in asdict(cloud_options).items() if name != "key_prefix"
        }
        settings = StorageSettings(
            backend=backend, grpc=GrpcServerSettings(drain_grace_s=0), **{backend: values}
        )
        async with running_server(settings) as server:
            manager = GrpcRemoteStorageManager()
            await manager.configure({"endpoints": f"127.0.0.1:{server.port}"})
            yield manager
            await manager.close()
