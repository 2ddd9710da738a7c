"""Reads after an unclean election: epoch 1 replaced the records of epoch 0 from offset 15 on."""

from pathlib import Path

import pytest
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_core.remote_log.lineage import lineage_entries
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_manager.domain.fetch.fetcher import FETCH_BACKOFF
from aquifer_manager.domain.fetch.offset_for_timestamp import OffsetForTimestamp, TimestampQuery
from aquifer_manager.domain.fetch.segment_finder import SegmentFinder
from fixtures.manager.fetches import (
    TIP,
    FailingMetadata,
    Indexes,
    Reads,
    aborted,
    committed,
    request,
)
from fixtures.manager.segments import batch
from fixtures.manager.telemetry import NoTelemetry

EPOCHS = {0: 0, 1: 15}
LINEAGE = lineage_entries(EPOCHS)


def _batches(first: int, last: int, epoch: int) -> list[bytes]:
    """A record's timestamp is its offset, plus 100 in epoch 1."""
    return [batch(n, epoch=epoch, timestamp_ms=100 * epoch + n) for n in range(first, last + 1)]


class Diverged(Reads):
    """Producer 1 aborted before the election, 2 and 3 in given-up records, and 4 after the election."""

    def __init__(self, directory: Path) -> None:
        self.failing = FailingMetadata()
        super().__init__(metadata=self.failing, index_directory=directory)
        self.segments: list[RemoteLogSegmentMetadata] = []

    async def fill(self) -> None:
        straddling = [aborted(1, 12, 2, producer=1), aborted(2, 17, 18, producer=2)]
        self.segments = [
            await self.put(*_batches(0, 9, 0)),
            await self.put(*_batches(10, 19, 0), aborted=straddling),
            await self.put(*_batches(20, 29, 0), aborted=[aborted(3, 25, 26, producer=3)]),
            await self.put(
                *_batches(15, 24, 1), epochs={1: 15}, aborted=[aborted(4, 16, 17, producer=4)]
            ),
        ]

    async def offsets(self, offset: int, epoch: int) -> list[tuple[int, int]]:
        _, data = await self.fetch(
            offset, leader_epoch=epoch, lineage=LINEAGE, local_log_start_offset=25
        )
        return [(each.base_offset, each.partition_leader_epoch) for each in iter_batches(data)]

    async def offset_at(self, timestamp_ms: int) -> tuple[int, int] | None:
        finder = SegmentFinder(
            self.metadata, self.indexes, clock=self.clock, telemetry=NoTelemetry()
        )
        search = OffsetForTimestamp(
            self.storage,
            finder,
            Indexes(self.storage),
            pool=self.pool,
            clock=self.clock,
            backoff=FETCH_BACKOFF,
        )
        query = TimestampQuery(
            topic_id_partition=TIP,
            lineage=EPOCHS,
            timestamp_ms=timestamp_ms,
            log_start_offset=0,
            local_log_start_offset=25,
        )
        found = await search.find(query, 30.0)
        return None if found is None else (found.offset, found.leader_epoch)


@pytest.fixture
async def reads(tmp_path: Path) -> Diverged:
    made = Diverged(tmp_path)
    await made.fill()
    return made


@pytest.mark.parametrize("metadata_down", [False, True])
async def test_a_fetch_ends_at_the_divergence(reads: Diverged, metadata_down: bool) -> None:
    if metadata_down:
        reads.indexes.set_target(TIP, LINEAGE, 0, 24)
        await reads.indexes.update()
        reads.failing.away = True
    assert await reads.offsets(10, 0) == [(n, 0) for n in range(10, 15)]
    assert await reads.offsets(15, 1) == [(n, 1) for n in range(15, 25)]


async def test_a_run_has_no_segment_after_the_divergence(reads: Diverged) -> None:
    plan = await reads.service.plan(request(0, lineage=LINEAGE, reach_bytes=1 << 30), 30.0)
    assert [plan.segment, *plan.following] == reads.segments[:2]


@pytest.mark.parametrize("offset", [0, 10])
@pytest.mark.parametrize("reach_bytes", [0, 1 << 30])
async def test_given_up_markers_abort_nothing_and_hide_no_later_one(
    reads: Diverged, offset: int, reach_bytes: int
) -> None:
    wanted = committed(offset, lineage=LINEAGE, reach_bytes=reach_bytes)
    plan = await reads.service.plan(wanted, 30.0)
    assert [each.producer_id for each in plan.aborted] == [1, 4]


async def test_a_search_by_time_sees_only_the_lineage(reads: Diverged) -> None:
    found = [await reads.offset_at(timestamp_ms) for timestamp_ms in (12, 14, 15, 22, 120, 125)]
    assert found == [(12, 0), (14, 0), (15, 1), (15, 1), (20, 1), None]
