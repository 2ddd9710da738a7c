"""A rebuild from a store in which some objects have not arrived."""

from dataclasses import replace

import builders
import pytest
from aquifer_admin.commands.metadata import _report
from aquifer_admin.recovery.recorded_gaps import find_arrived
from aquifer_core.cluster_metadata.recovery import EPOCH_GAP
from aquifer_core.errors import RemoteResourceNotFoundError
from aquifer_core.formats.batches.filler import filler
from aquifer_core.journal.placeholder import coordinates_of
from aquifer_core.leader_epoch import LeaderEpochEntry
from aquifer_core.remote_log.replacement import REPLACED_BROKER_ID
from aquifer_core.segment import SegmentRewrite
from aquifer_core.state import RemoteLogSegmentState
from aquifer_rpc.request_context import despite_outdated_database
from fixtures.memory_recovery import PARTITION, MemoryRecovery
from fixtures.stored_journal import placed
from rich.console import Console

TIERED = builders.topic_id_partition("tiered")


@pytest.fixture
def lost():
    made = MemoryRecovery()
    made.bucket.mirror()
    return made


async def served(lost, partition=PARTITION):
    return [
        (each.start_offset, each.end_offset)
        for each in await lost.database.listed(partition)
        if each.state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED
    ]


def reach_of(outcome, partition=PARTITION):
    rows = _report(outcome, applied=True).document["reach"]
    [row] = [each for each in rows if each["topic"] == partition.topic]
    return row["readable_until_offset"], row["readable_until_ms"], row["gaps"]


async def test_a_merge_without_its_data_replaces_nothing(lost):
    lost.bucket.tier(0, 4)
    lost.bucket.tier(5, 9)
    merged = lost.bucket.tier(0, 9, rewrite=SegmentRewrite(generation=1))
    merged.missing_keys.append("merged.log")

    for _ in range(2):
        outcome = await lost.rebuild()
        assert outcome.is_complete
        assert await served(lost) == [(0, 4), (5, 9)]
        assert reach_of(outcome) == (9, builders.BASE_TIMESTAMP_MS + 9, [])
        merged.ClearField("missing_keys")
    [retired] = [each for each in await lost.database.listed() if each.generation]
    assert retired.broker_id == REPLACED_BROKER_ID


@pytest.mark.parametrize("partition", [PARTITION, TIERED], ids=["coordinated", "tiered"])
@pytest.mark.parametrize("start", [0, 5, 10])
async def test_a_segment_without_data_keeps_its_place_and_is_a_gap_until_it_arrives(
    lost, partition, start
):
    stored = {each: lost.bucket.tier(each, each + 4, partition) for each in (0, 5, 10)}
    stored[start].missing_keys.append("late.log")

    assert not (await lost.preview()).is_complete
    outcome = await lost.rebuild()

    assert not outcome.is_complete
    assert lost.database.gaps == [range(start, start + 5)]
    assert await served(lost, partition) == [(0, 4), (5, 9), (10, 14)]
    until = (start - 1, builders.BASE_TIMESTAMP_MS + start - 1) if start else (None, None)
    assert reach_of(outcome, partition) == (*until, [f"{start}-{start + 4}"])
    stored[start].ClearField("missing_keys")
    assert (await lost.rebuild()).is_complete


async def test_the_journal_stands_in_for_a_segment_without_data(lost):
    entries = [placed(lost.bucket.upload(), each) for each in range(2)]
    lost.bucket.mirror(*entries)
    lost.bucket.tier(0, 1).missing_keys.append("late.log")

    assert (await lost.rebuild()).is_complete
    assert (await served(lost), lost.database.entries()) == ([], entries)


@pytest.mark.parametrize(("age_ms", "segments"), [(0, []), (-1, [(0, 1)])], ids=["own", "later"])
async def test_a_segment_without_data_does_not_displace_its_unmirrored_batches(
    lost, age_ms, segments
):
    """The producers of a segment that kept its place would make duplicates of them."""
    batch = lost.bucket.upload(producer=1, time_ms=builders.BASE_TIMESTAMP_MS + 1 - age_ms)
    lost.bucket.tier(0, 1).missing_keys.append("late.log")

    assert not (await lost.rebuild()).is_complete
    assert await served(lost) == segments
    assert lost.database.entries() == [placed(batch, 2, 2 * EPOCH_GAP)]


async def test_a_missing_first_segment_does_not_raise_the_log_start(lost):
    lost.bucket.tier(5, 9)
    [log] = (await lost.rebuild()).journal.partitions
    assert (log.start_offset, log.gaps) == (0, [range(5)])


async def test_a_missing_wal_file_is_a_recorded_gap(lost):
    stored = [lost.bucket.upload() for _ in range(3)]
    lost.bucket.mirror(*map(placed, stored, range(3), strict=True))
    del lost.bucket.files[coordinates_of(stored[1]).file]

    assert reach_of(await lost.rebuild()) == (0, 1000, ["1-1"])
    assert lost.database.gaps == [range(1, 2)]


async def test_a_gap_is_closed_by_records_but_not_by_a_segment_that_only_spans_it(lost):
    for start in (0, 5, 10, 15):
        lost.bucket.tier(start, start + 4)
    lost.bucket.mirror(placed(lost.bucket.upload(), 20), placed(lost.bucket.upload(), 22))
    await lost.rebuild()
    batches = {
        0: builders.record_batch(0, 5),
        5: bytes(filler(range(5, 10), 0).data),
        10: builders.record_batch(13, 2),
    }

    async def describe(request):
        if request.metadata.start_offset not in batches:
            raise RemoteResourceNotFoundError("its log is not in the store")
        return {"segment": {"metadata": request.metadata}}

    async def fetch(request):
        return [{"data": batches[request.metadata.start_offset]}]

    lost.bucket.DescribeSegment, lost.bucket.FetchRecords = describe, fetch
    with despite_outdated_database():
        found = await find_arrived(lost.clients, PARTITION, [range(2, 22)], has_wal_files=True)
    assert found == [range(2, 5), range(20, 21)]


async def test_the_text_names_the_missing_object_and_how_far_the_partition_got(lost):
    lost.bucket.tier(0, 4)
    lost.bucket.tier(5, 9).missing_keys.append("late.log")
    console = Console(width=250, record=True)
    console.print(_report(await lost.rebuild(), applied=True).body)
    text = console.export_text()
    assert all(each in text for each in ("late.log", "READABLE UNTIL", "5-9"))


@pytest.mark.parametrize("seen_by", ["the leader", "a later segment"])
@pytest.mark.parametrize("start", [5, 0], ids=["copy", "merge"])
async def test_a_segment_whose_offsets_were_given_again_stays_out_of_metadata(lost, seen_by, start):
    async def lineages(_):
        epochs = [LeaderEpochEntry(0, 0), LeaderEpochEntry(EPOCH_GAP, 5)]
        return {(str(TIERED.topic_id), 0): epochs}

    lost.bucket.tier(0, 4, TIERED)
    await lost.rebuild()
    lost.bucket.tier(start, 9, TIERED, rewrite=None if start else SegmentRewrite(generation=1))
    expected = [(0, 4)]
    if seen_by == "the leader":
        lost.database.live_brokers, lost.clients = [1], replace(lost.clients, lineages=lineages)
    else:
        lost.lose_database()
        lost.bucket.tier(5, 6, TIERED, segment_leader_epochs={EPOCH_GAP: 5})
        expected.append((5, 6))

    report = _report(await lost.rebuild(), applied=True).document

    assert await served(lost, TIERED) == expected
    assert [(x["offsets"], x["action"]) for x in report["unused_segments"]] == [
        (f"{start}-9", "late")
    ]
    assert not lost.database.gaps
