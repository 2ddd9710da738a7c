"""Both fetch paths return the same records."""

from collections.abc import AsyncIterator, Callable

import pytest
from aquifer_broker.tiering.manager.client import ManagerClient
from aquifer_broker.tiering.reads.fetch_paths import DirectFetchPath, FetchPath, ManagerFetchPath
from aquifer_broker.tiering.reads.remote_fetch import RemoteFetch
from aquifer_core.errors import OffsetOutOfRangeError
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_core.ids import KafkaUuid
from aquifer_core.segment import IsolationLevel
from aquifer_rpc.channel import connect
from fixtures.broker.tiered_broker import TieredBroker, partition_of
from fixtures.manager.segments import Segment, batch, put

TIP = partition_of("events")


@pytest.fixture(params=["direct", "manager"])
async def path(tiered: TieredBroker, request: pytest.FixtureRequest) -> AsyncIterator[FetchPath]:
    async with connect(f"127.0.0.1:{tiered.manager.server.port}") as channel:
        manager = ManagerClient(channel, broker_id=1, incarnation=KafkaUuid.random())
        paths: dict[str, Callable[[], FetchPath]] = {
            "direct": lambda: DirectFetchPath(manager, tiered.storage),
            "manager": lambda: ManagerFetchPath(manager),
        }
        yield paths[request.param]()


def _fetch(offset: int, max_bytes: int = 1 << 20, *, min_one_batch: bool = True) -> RemoteFetch:
    return RemoteFetch(
        topic_id_partition=TIP,
        leader_epoch=0 if offset < 10 else 1,
        fetch_offset=offset,
        max_bytes=max_bytes,
        min_one_batch=min_one_batch,
        isolation=IsolationLevel.READ_COMMITTED,
        lineage=((0, 0), (1, 10)),
        local_log_start_offset=20,
    )


async def _put(tiered: TieredBroker, *batches: bytes, end_offset: int, epoch: int) -> None:
    first = next(iter_batches(batches[0])).base_offset
    segment = Segment(tip=TIP, batches=batches, end_offset=end_offset, epochs={epoch: first})
    await put(segment, tiered.storage, tiered.metadata)


async def _offsets(path: FetchPath, request: RemoteFetch) -> list[int]:
    fetched = await path.fetch(request, 30)
    return [each.base_offset for each in iter_batches(b"".join(fetched.pieces))]


async def test_a_read_gives_whole_batches_of_one_segment(
    tiered: TieredBroker, path: FetchPath
) -> None:
    await _put(tiered, batch(0, 3), batch(3, 3), end_offset=5, epoch=0)
    size_bytes = len(batch(0, 3))

    assert await _offsets(path, _fetch(0)) == [0, 3]
    assert await _offsets(path, _fetch(4)) == [3]
    assert await _offsets(path, _fetch(0, size_bytes + 1)) == [0]
    assert await _offsets(path, _fetch(0, 1)) == [0]
    assert await _offsets(path, _fetch(0, 1, min_one_batch=False)) == []


@pytest.mark.parametrize("max_bytes", [1, 1 << 20])
async def test_a_gap_at_the_end_of_a_segment_leads_into_the_next(
    tiered: TieredBroker, path: FetchPath, max_bytes: int
) -> None:
    """SR-23: otherwise a consumer would fetch an offset in the gap indefinitely."""
    await _put(tiered, batch(0, 3), end_offset=9, epoch=0)
    await _put(tiered, batch(10, 2, epoch=1), end_offset=19, epoch=1)

    assert await _offsets(path, _fetch(5, max_bytes)) == [10]
    assert await _offsets(path, _fetch(5, min_one_batch=False)) == [10]


async def test_gap_at_remote_end_is_reported(tiered: TieredBroker, path: FetchPath) -> None:
    await _put(tiered, batch(10, 2, epoch=1), end_offset=19, epoch=1)

    fetched = await path.fetch(_fetch(15), 30)

    assert fetched.plan.segment is None
    assert not fetched.pieces


async def test_an_offset_that_is_not_remote_is_refused(
    tiered: TieredBroker, path: FetchPath
) -> None:
    await _put(tiered, batch(0, 3), end_offset=2, epoch=0)

    with pytest.raises(OffsetOutOfRangeError):
        await path.fetch(_fetch(5), 30)


async def test_reads_stop_where_the_lineage_leaves_a_segment(
    tiered: TieredBroker, path: FetchPath
) -> None:
    """Epoch 0 went on past offset 10, where epoch 1 took over. The second read reuses the first one's plan."""
    await _put(tiered, *(batch(n, 2) for n in range(6, 14, 2)), end_offset=13, epoch=0)
    await _put(tiered, batch(14, 2), end_offset=15, epoch=0)
    await _put(tiered, batch(10, 5, epoch=1), batch(15, 5, epoch=1), end_offset=19, epoch=1)

    assert await _offsets(path, _fetch(6)) == [6, 8]
    assert await _offsets(path, _fetch(8)) == [8]
    assert await _offsets(path, _fetch(10)) == [10, 15]


@pytest.mark.parametrize("min_one_batch", [True, False])
async def test_a_gap_before_given_up_records_leads_to_those_that_replaced_them(
    tiered: TieredBroker, path: FetchPath, min_one_batch: bool
) -> None:
    await _put(tiered, batch(0, 3), batch(11, 4), end_offset=14, epoch=0)
    await _put(tiered, batch(10, 5, epoch=1), batch(15, 5, epoch=1), end_offset=19, epoch=1)

    assert await _offsets(path, _fetch(5, min_one_batch=min_one_batch)) == [10, 15]
