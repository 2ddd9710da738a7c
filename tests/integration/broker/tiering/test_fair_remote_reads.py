"""A greedy cold reader does not starve another."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from aquifer_broker.hosting.partition import Partition
from aquifer_broker.log.values import FetchIsolation
from aquifer_broker.tiering.reads.interface import RemoteRead, RemoteReadRequest
from aquifer_core.errors import QuotaExceededError
from aquifer_core.fakes.remote_storage import InMemoryRemoteStorageManager
from fixtures.broker.tiered_broker import TieredBroker, fill
from fixtures.polling import eventually

_MAX_READS = 8


class _SlowStorage(InMemoryRemoteStorageManager):
    """Holds reads until released."""

    def __init__(self) -> None:
        super().__init__()
        self.go = asyncio.Event()
        self.begun: list[int] = []

    async def fetch_records(
        self, metadata: Any, fetch_offset: int, *args: Any, **kwargs: Any
    ) -> AsyncIterator[bytes | memoryview]:
        self.begun.append(fetch_offset)
        await self.go.wait()
        async for piece in super().fetch_records(metadata, fetch_offset, *args, **kwargs):
            yield piece


@pytest.fixture
async def slow(tmp_path: Path) -> AsyncIterator[tuple[TieredBroker, _SlowStorage]]:
    """A broker that reads little at once, and its manager, over a storage that waits."""
    made = TieredBroker(tmp_path)
    made.storage = storage = _SlowStorage()
    made.properties["remote.log.reader.max.pending.tasks"] = str(_MAX_READS)
    await made.start_manager()
    await made.start()
    yield made, storage
    storage.go.set()
    await made.stop()
    await made.stop_manager()


async def test_greedy_client_does_not_starve_another(
    slow: tuple[TieredBroker, _SlowStorage],
) -> None:
    """A fair split between clients."""
    broker, storage = slow
    hosted = await broker.create()
    await fill(hosted, 3)
    await broker.copied(hosted, 29)
    greedy, modest = object(), object()

    async with asyncio.TaskGroup() as group:
        much = [group.create_task(_read(broker, hosted, at, greedy)) for at in range(20)]
        await eventually(lambda: sum(task.done() for task in much) == 20 - len(storage.begun) > 0)
        begun = len(storage.begun)
        little = group.create_task(_read(broker, hosted, 25, modest))
        await eventually(lambda: 25 in storage.begun)
        storage.go.set()

    assert 0 < begun < _MAX_READS
    refused = [task.result() for task in much if _refused(task.result())]
    assert len(refused) == 20 - begun
    assert 0 not in refused
    assert not _refused(little.result())


def _refused(outcome: RemoteRead | int) -> bool:
    return isinstance(outcome, int)


async def _read(
    broker: TieredBroker, hosted: Partition, offset: int, reader: object
) -> RemoteRead | int:
    """The records, or the throttle time in ms."""
    request = RemoteReadRequest(
        log=hosted.log,
        leader_epoch=hosted.leader_epoch,
        fetch_offset=offset,
        max_bytes=1,
        min_one_batch=True,
        isolation=FetchIsolation.HIGH_WATERMARK,
        reader=reader,
    )
    try:
        return await broker.tiering.remote_log.read(request)
    except QuotaExceededError as error:
        return error.retry_after_ms or 0
