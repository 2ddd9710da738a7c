"""Fault-injecting stores: a filesystem store with small chunks, and the S3 server behind a proxy."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
from aquifer_core.runtime.clock import SystemClock
from aquifer_storage.adapters.filesystem import FilesystemObjectStore
from aquifer_storage.adapters.s3.client import S3Options
from aquifer_storage.adapters.s3.store import S3ObjectStore
from aquifer_storage.domain.remote_storage import RemoteStorage
from fixtures.faulty_s3 import FaultyS3
from fixtures.storage.hooked_object_store import COPY_OPTIONS, HookedObjectStore
from fixtures.storage.object_store import S3Endpoint


class SkippingClock(SystemClock):
    """Jumps to the end of each sleep, so that retries use up their timeout without waiting."""

    _skipped_s = 0.0

    def monotonic_s(self):
        return super().monotonic_s() + self._skipped_s

    async def sleep(self, seconds):
        end_s = self.monotonic_s() + seconds
        await asyncio.sleep(0)
        self._skipped_s += max(0.0, end_s - self.monotonic_s())


@pytest.fixture
async def files(tmp_path: Path) -> FilesystemObjectStore:
    store = FilesystemObjectStore(tmp_path)
    await store.check()
    return store


@pytest.fixture
def objects(files: FilesystemObjectStore) -> HookedObjectStore:
    return HookedObjectStore(files)


@pytest.fixture
async def storage(objects: HookedObjectStore) -> AsyncIterator[RemoteStorage]:
    storage = RemoteStorage(objects, options=COPY_OPTIONS, writer_version="1")
    yield storage
    await storage.close()


@pytest.fixture
async def behind_proxy(
    s3_server: S3Endpoint, bucket: str, faulty_s3: FaultyS3
) -> AsyncIterator[Callable[..., S3ObjectStore]]:
    """Opens the test's bucket behind the proxy that misbehaves, with options of `S3Options` as they are given."""
    async with AsyncExitStack() as stack:

        def opened(**options: Any) -> S3ObjectStore:
            store = S3ObjectStore(
                S3Options(
                    endpoint=faulty_s3.address,
                    bucket=bucket,
                    access_key=s3_server.access_key,
                    secret_key=s3_server.secret_key,
                    **options,
                ),
                clock=SkippingClock(),
            )
            stack.push_async_callback(store.close)
            return store

        yield opened
