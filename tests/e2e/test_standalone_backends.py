"""The main job with standalone on MinIO, on the clouds' emulators, and on a store and a database that already exist."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from aquifer_standalone.backends import Backends, Database, Store
from aquifer_standalone.run import describe
from aquifer_standalone.stack import BUCKET, Stack
from fixtures.deployment.main_job import aquifer_command, run_coordinated_job, run_main_job
from fixtures.programs import require_program
from fixtures.stack.suite import quick_settings
from fixtures.storage.emulators import EMULATORS, put_on_path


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
    """Segments in parts, then WAL files and the journal's mirror."""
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
