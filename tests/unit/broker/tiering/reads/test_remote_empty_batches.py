"""Remote reads of a topic that was compacted before it was tiered."""

import asyncio
from contextlib import suppress

import pytest
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.values import FetchIsolation
from aquifer_broker.tiering.manager.client import ManagerClient
from aquifer_broker.tiering.reads.admission.admission import ReadAdmission
from aquifer_broker.tiering.reads.admission.budget import ReadBudget
from aquifer_broker.tiering.reads.fetch_paths import DirectFetchPath, ManagerFetchPath
from aquifer_broker.tiering.reads.interface import RemoteReadRequest
from aquifer_broker.tiering.reads.purgatory import RemoteReads
from aquifer_broker.tiering.reads.remote_log import TieredRemoteLog
from aquifer_broker.tiering.reads.stall_detection import StallDetector
from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.errors import OffsetOutOfRangeError, RemoteResourceNotFoundError
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.ids import KafkaUuid
from aquifer_core.segment import RemoteLogSegmentMetadataUpdate
from aquifer_core.state import RemoteLogSegmentState
from aquifer_rpc.channel import connect
from fixtures.broker.empty_batches import offsets_of, replicate, segments_of
from fixtures.manager.segments import Segment, put
from fixtures.manager.service import manager_bench
from fixtures.polling import eventually

COMMITTED = FetchIsolation.TXN_COMMITTED


class Tiered:
    """A log of which only the last segment is local. Each read of the store takes one of `turns`."""

    def __init__(self, log, bench, client, path):
        self.log, self._bench, self._path = log, bench, path
        self.asked, self.turns = [], asyncio.Semaphore(1000)
        admission = ReadAdmission(ReadBudget(max_reads=10, budget_bytes=1 << 20))
        self.reads = RemoteReads(self, admission, deadline_s=60.0)
        self._remote = TieredRemoteLog(client, self.reads, None, StallDetector(60.0))

    async def fill(self, layout):
        log = self.log
        await replicate(log, layout)
        for batches in segments_of(layout)[:-1]:
            offsets = offsets_of(b"".join(batches))
            aborted = log.aborted_transactions(0, log.log_end_offset)
            aborted = [each for each in aborted if each.last_offset in offsets]
            await self.put(batches, aborted=aborted)
        log.update_highest_offset_in_remote_storage(offsets[-1])
        await log.apply_local_retention()
        assert log.local_log_start_offset == offsets[-1] + 1

    async def lose(self, start_offset, *, is_listed):
        metadata = self._bench.metadata
        lost = await metadata.remote_log_segment_metadata(
            self.log.topic_id_partition, 0, start_offset
        )
        await self._bench.storage.delete_log_segment_data(lost)
        if not is_listed:
            state = RemoteLogSegmentState.DELETE_SEGMENT_STARTED
            await metadata.update_remote_log_segment_metadata(
                RemoteLogSegmentMetadataUpdate(
                    segment_id=lost.segment_id, event_timestamp_ms=1, state=state, broker_id=1
                )
            )

    async def put(self, batches, **fields):
        segment = Segment(tip=self.log.topic_id_partition, batches=batches, **fields)
        await put(segment, self._bench.storage, self._bench.metadata)

    async def fetch(self, request, deadline_s):
        self.asked.append(request.fetch_offset)
        await self.turns.acquire()
        return await self._path.fetch(request, deadline_s)

    async def read(self, offset, max_bytes=10_000, *, min_one_batch=True, isolation=COMMITTED):
        request = RemoteReadRequest(
            log=self.log,
            leader_epoch=0,
            fetch_offset=offset,
            max_bytes=max_bytes,
            min_one_batch=min_one_batch,
            isolation=isolation,
        )
        return await self._remote.read(request)


@pytest.fixture(params=["direct", "manager"])
async def tiered(workshop, tmp_path, request):
    log = await workshop.open(LogConfig(remote_storage_enable=True, local_retention_bytes=1))
    async with (
        manager_bench(tmp_path / "manager") as bench,
        connect(f"127.0.0.1:{bench.manager.server.port}") as channel,
    ):
        client = ManagerClient(channel, broker_id=1, incarnation=KafkaUuid.random())
        is_direct = request.param == "direct"
        path = DirectFetchPath(client, bench.storage) if is_direct else ManagerFetchPath(client)
        made = Tiered(log, bench, client, path)
        yield made
        await made.reads.close()


async def test_a_read_starts_at_the_next_records(tiered):
    await tiered.fill("rRRrr|rR|RC|Rrr|rR|R|Rrr")
    for isolation in (FetchIsolation.HIGH_WATERMARK, COMMITTED):
        for offset, expected in ((1, [3, 4]), (6, [10, 11]), (13, [16, 17])):
            for max_bytes, count in ((1, 1), (100, 1), (10_000, 2)):
                read = await tiered.read(offset, max_bytes, isolation=isolation)
                assert offsets_of(read.records) == expected[:count]
            read = await tiered.read(offset, 61, min_one_batch=False, isolation=isolation)
            assert not read.records


async def test_aborted_transactions_and_the_last_stable_offset(tiered):
    await tiered.fill("T|t|a|R|ta|RR|t")
    for offset, batches, first_offsets in ((0, [1], [0]), (3, [4, 5], [4]), (6, [7], [])):
        read = await tiered.read(offset)
        assert offsets_of(read.records) == batches
        assert [each.first_offset for each in read.aborted_transactions] == first_offsets


async def test_a_small_fetch_passes_many_empty_batches_at_once(tiered):
    await tiered.fill("R" * 300 + "r|r")
    assert offsets_of((await tiered.read(0, 1)).records) == [300]
    assert tiered.asked == [0, 1]


async def test_fetches_that_expire_on_a_slow_store_do_not_start_over(tiered):
    await tiered.fill("R|R|R|r|r")
    tiered.turns = asyncio.Semaphore(0)
    for count in range(1, 5):
        expiring = asyncio.create_task(tiered.read(0))
        await eventually(lambda count=count: len(tiered.asked) == count)
        expiring.cancel()
        with suppress(asyncio.CancelledError):
            await expiring
        tiered.turns.release()
    assert offsets_of((await tiered.read(0)).records) == [3]
    assert tiered.asked == [0, 1, 2, 3]


@pytest.mark.parametrize("is_listed", [True, False])
async def test_a_read_passes_a_gap_only_once_it_is_accepted(tiered, is_listed):
    await tiered.fill("rr|rr|rr|r")
    await tiered.lose(2, is_listed=is_listed)

    tiered.log.losses.gaps = lambda: [Gap(0, 2, 4)]
    with pytest.raises((OffsetOutOfRangeError, RemoteResourceNotFoundError)):
        await tiered.read(2)

    tiered.log.losses.gaps = lambda: [Gap(0, 2, 4, accepted=True)]
    assert RecordBatch((await tiered.read(2)).records).last_offset == 3


@pytest.mark.parametrize("guessed", [{0: 0, 5: 4}, {5: 4}])
async def test_a_late_segment_is_read_although_its_epoch_seemed_to_begin_after_it(tiered, guessed):
    """A lineage that is put together from segments gives the offsets of a missing one to the epoch before."""
    await tiered.fill("rr|rr|rr|r")
    await tiered.lose(2, is_listed=False)
    tiered.log.leader_epochs.clear()
    for entry in guessed.items():
        tiered.log.leader_epochs.assign(*entry)
    with pytest.raises(OffsetOutOfRangeError):
        await tiered.read(2)

    await tiered.put(segments_of("rr|rr")[1], epochs={5: 2})
    assert offsets_of((await tiered.read(2)).records) == [2, 3]
