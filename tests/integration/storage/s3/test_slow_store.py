"""Readers with short timeouts on a high-latency store."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, cast

import pytest
from aquifer_broker.hosting.partition import Partition
from aquifer_broker.log.values import FetchIsolation
from aquifer_broker.tiering.reads.interface import RemoteReadRequest
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_storage.adapters.filesystem import FilesystemObjectStore
from aquifer_storage.domain.options import StorageOptions
from aquifer_storage.domain.remote_storage import RemoteStorage
from fixtures.broker.tiered_broker import TieredBroker, fill
from fixtures.polling import eventually
from fixtures.storage.hooked_object_store import HookedObjectStore

WAIT_S = 0.5
"""`remote.fetch.max.wait.ms` by default."""


class SlowReads:
    """While `is_on`, every request that reads outlasts three fetches, however long the machine takes for them."""

    is_on = False
    given_up = 0

    async def before(self, operation: str, key: str) -> None:
        if operation in ("get", "read"):
            goal = self.given_up + 3
            await eventually(lambda: not self.is_on or self.given_up >= goal)


@pytest.fixture
def slow() -> SlowReads:
    return SlowReads()


@pytest.fixture
def objects(tmp_path: Path, slow: SlowReads) -> HookedObjectStore:
    return HookedObjectStore(FilesystemObjectStore(tmp_path / "segments"), slow.before)


@pytest.fixture(params=["manager", "direct"])
async def tiered(
    request: pytest.FixtureRequest, tmp_path: Path, objects: HookedObjectStore
) -> AsyncIterator[TieredBroker]:
    made = TieredBroker(tmp_path)
    made.properties["aquifer.remote.fetch.path"] = request.param
    made.storage = cast(
        Any, RemoteStorage(objects, options=StorageOptions(), writer_version="test")
    )
    await made.start_manager()
    await made.start()
    yield made
    await made.stop()
    await made.stop_manager()


async def fetched(tiered: TieredBroker, hosted: Partition, offset: int) -> bytes:
    """The records of one fetch; empty on timeout."""
    request = RemoteReadRequest(
        log=hosted.log,
        leader_epoch=hosted.leader_epoch,
        fetch_offset=offset,
        max_bytes=1 << 20,
        min_one_batch=True,
        isolation=FetchIsolation.HIGH_WATERMARK,
    )
    try:
        async with asyncio.timeout(WAIT_S):
            read = await tiered.tiering.remote_log.read(request)
    except TimeoutError:
        return b""
    pieces = getattr(read.records, "pieces", None)
    return b"".join(pieces if pieces is not None else [cast(bytes, read.records)])


async def test_a_reader_progresses_though_each_request_takes_longer_than_it_waits(
    tiered: TieredBroker, objects: HookedObjectStore, slow: SlowReads
) -> None:
    """SR-19: a read continues after its fetch times out, and a later fetch uses the result."""
    hosted = await tiered.create()
    await fill(hosted, 1)
    await tiered.copied(hosted, 9)
    await eventually(lambda: hosted.log.local_log_start_offset >= 10, timeout_s=60)
    slow.is_on = True
    before = objects.count("read", ".log")
    offset, offsets = 0, []
    async with asyncio.timeout(120):
        while offset < 10:
            records = await fetched(tiered, hosted, offset)
            slow.given_up += not records
            for batch in iter_batches(records):
                offsets.append(batch.base_offset)
                offset = batch.next_offset
    slow.is_on = False
    assert offsets == list(range(0, 10, 2))
    assert slow.given_up >= 2, "a request takes as long as several waits"
    assert objects.count("read", ".log") - before == 1, "the chunk was asked for once"
