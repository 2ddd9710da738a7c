"""The main job with standalone on MinIO, on the clouds' emulators, and on a store and a database that already exist."""

import asyncio
import gzip
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from aquifer_standalone.backends import Backends, Database, Store
from aquifer_standalone.run import describe
from aquifer_standalone.stack import BUCKET, Stack
from confluent_kafka.admin import AdminClient, NewTopic
from fixtures.clients.kafka_traffic import Puller, assert_same, produce, records_of
from fixtures.deployment.main_job import aquifer_command, run_coordinated_job, run_main_job
from fixtures.polling import eventually
from fixtures.programs import require_program
from fixtures.stack.suite import quick_settings
from fixtures.storage.emulators import EMULATORS, cloud_store, put_on_path

pytestmark = pytest.mark.wide


async def test_minio(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(Path(require_program("minio")).parent), prepend=":")
    multipart = {"AQUIFER_STORAGE_COPYING__SINGLE_PUT_MAX_BYTES": "0"}
    settings = quick_settings(tmp_path, storage=multipart)
    async with Stack(replace(settings, backends=Backends(store=Store.MINIO))) as stack:
        store = stack.s3.target.client(timeout_s=60)
        await run_main_job(stack.bootstrap, aquifer_command(stack.address), store, BUCKET)
    assert (tmp_path / "minio" / BUCKET).is_dir()


@pytest.mark.parametrize("kind", list(EMULATORS), ids=str)
async def test_emulator(tmp_path, monkeypatch, kind):
    """Segments in parts, the WAL files of both kinds of diskless topics, and the cluster manifest."""
    put_on_path(monkeypatch, kind)
    multipart = {"AQUIFER_STORAGE_COPYING__SINGLE_PUT_MAX_BYTES": "0"}
    settings = quick_settings(tmp_path, coordinators=1, storage=multipart)
    async with Stack(replace(settings, backends=Backends(store=kind))) as stack:

        def list_objects(_bucket, prefix, recursive):
            return [SimpleNamespace(size=size) for size in stack.object_sizes(prefix).values()]

        store = SimpleNamespace(list_objects=list_objects)
        await run_main_job(stack.bootstrap, aquifer_command(stack.address), store, BUCKET)
        await run_coordinated_job(stack.bootstrap, store, BUCKET, brokers=1)
        assert stack.wal_keys(coordinated=True)

        admin = AdminClient({"bootstrap.servers": stack.bootstrap, "log_level": 0})
        topic = NewTopic("led", 1, config={"diskless.enable": "true", "diskless.mode": "leader"})
        await asyncio.wrap_future(admin.create_topics([topic])["led"])
        written = await asyncio.to_thread(produce, stack.bootstrap, "led", records_of(20))
        with Puller(stack.bootstrap, "led") as puller:
            assert_same(await asyncio.to_thread(puller.pull, len(written)), written)
        assert stack.wal_keys(coordinated=False)

        async with cloud_store(stack.emulator.options(BUCKET)) as objects:

            async def is_in_manifest():
                newest = max(stack.object_sizes("_aquifer/clusters/"), default=None)
                return newest and b'"led"' in gzip.decompress(await objects.get(newest))

            await eventually(is_in_manifest, 60, 0.2)


async def test_existing_store_and_database(tmp_path, monkeypatch, s3_server, bucket, database_dsn):
    monkeypatch.setenv("AQUIFER_METADATA_DATABASE__DSN", database_dsn)
    monkeypatch.setenv("AQUIFER_STORAGE_S3__BUCKET", bucket)
    for name in ("endpoint", "access_key", "secret_key", "secure"):
        monkeypatch.setenv(f"AQUIFER_STORAGE_S3__{name.upper()}", str(getattr(s3_server, name)))
    backends = Backends(store=Store.EXISTING, database=Database.EXISTING)
    async with Stack(replace(quick_settings(tmp_path), backends=backends)) as stack:
        assert not {"s3", "postgres"} & describe(stack).keys()
        await run_main_job(
            stack.bootstrap, aquifer_command(stack.address), s3_server.client(), bucket
        )
