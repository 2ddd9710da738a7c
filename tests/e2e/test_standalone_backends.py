"""The main job with standalone on MinIO, and on a store and a database that already exist."""

from dataclasses import replace
from pathlib import Path

from aquifer_standalone.backends import Backends, Database, Store
from aquifer_standalone.run import describe
from aquifer_standalone.stack import BUCKET, Stack
from fixtures.deployment.main_job import aquifer_command, run_main_job
from fixtures.programs import require_program
from fixtures.stack.suite import quick_settings


async def test_minio(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(Path(require_program("minio")).parent), prepend=":")
    multipart = {"AQUIFER_STORAGE_COPYING__SINGLE_PUT_MAX_BYTES": "0"}
    settings = quick_settings(tmp_path, storage=multipart)
    async with Stack(replace(settings, backends=Backends(store=Store.MINIO))) as stack:
        store = stack.s3.target.client(timeout_s=60)
        await run_main_job(stack.bootstrap, aquifer_command(stack.address), store, BUCKET)
    assert (tmp_path / "minio" / BUCKET).is_dir()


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
