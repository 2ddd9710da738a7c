"""The deleted part of a segment ends below the log start, wherever that lies."""

import builders
import pytest
from aquifer_core.errors import RemoteResourceNotFoundError
from aquifer_core.formats.batches.filler import filler
from aquifer_core.formats.batches.record_batch import validate_crc
from aquifer_core.formats.indexes.transaction_index import AbortedTransaction
from aquifer_core.segment import IndexType
from aquifer_storage.domain.trash import parts, segment_reads
from aquifer_storage.domain.trash.parts import Part, _cut

LOG = b"".join(
    [builders.record_batch(0, 3), filler(range(3, 6), 0).data, builders.record_batch(6, 3)]
)
OPEN_AT_5 = parts._open_at(
    9, [], [AbortedTransaction(producer_id=1, first_offset=5, last_offset=10, last_stable_offset=5)]
)


class Stored:
    async def fetch_log_segment(self, _segment, start, end):
        yield LOG[start : end + 1]


async def cut(end_offset, final=()):
    part = Part(builders.segment(LOG, start_offset=0).metadata, end_offset, final)
    return [batch async for batches in _cut(Stored(), part) for batch in batches]


@pytest.mark.parametrize("end_offset", range(9))
async def test_a_cut_can_lie_in_records_or_in_an_accepted_gap(end_offset):
    batches = await cut(end_offset)
    validate_crc(batches[-1])
    assert batches[-1].last_offset == end_offset
    assert [each.is_control for each in batches] == [False, True, False][: end_offset // 3 + 1]


@pytest.mark.parametrize("read_bytes", [7, 100, 1 << 20])
@pytest.mark.parametrize(
    ("final", "expected"),
    [
        ([range(1)], [(0, 2), (3, 1), (6, 3)]),
        ([range(7)], [(3, 1), (6, 2)]),
        ([range(1, 2), range(7, 8)], [(0, 2), (3, 1), (6, 2)]),
    ],
)
async def test_a_cut_drops_final_records_and_keeps_markers(
    monkeypatch, read_bytes, final, expected
):
    monkeypatch.setattr(segment_reads, "_READ_BYTES", read_bytes)

    batches = await cut(8, final)

    assert [(each.base_offset, each.record_count) for each in batches] == expected


@pytest.mark.parametrize(
    ("snapshots", "outcomes"),
    [
        ([b"damaged"], {}),
        ([OPEN_AT_5, b"damaged"], {5: None}),
        ([OPEN_AT_5, None], {5: None}),
        ([OPEN_AT_5, parts._open_at(19, [], [])], {5: True}),
    ],
)
async def test_an_unreadable_snapshot_leaves_an_outcome_unknown(snapshots, outcomes):
    where = builders.topic_id_partition()
    last, later = builders.remote_segment(where, 0, 9), builders.remote_segment(where, 10, 19)

    class Indexes:
        async def fetch_index(self, segment, kind):
            if (snapshot := snapshots[segment is later]) is None:
                raise RemoteResourceNotFoundError("the segment has expired")
            return snapshot if kind is IndexType.PRODUCER_SNAPSHOT else b""

    assert await parts.find_outcomes(Indexes(), last, [later]) == outcomes
