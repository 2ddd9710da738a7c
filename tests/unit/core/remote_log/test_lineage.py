"""How much of a segment belongs to a lineage, and cutting a stream of batches there."""

from collections.abc import AsyncIterator

import builders
import pytest
from aquifer_core.capabilities.log_start import RecordedLogStart
from aquifer_core.remote_log.lineage import batches_until, last_offset_in, lineage_entries
from fixtures.manager.segments import batch


@pytest.mark.parametrize(
    ("lineage", "expected"),
    [
        ({0: 0, 1: 15}, 19),
        ({0: 0, 1: 15, 2: 18}, 17),
        ({0: 0, 2: 17}, 14),
        ({0: 0, 2: 12}, 11),
        ({0: 0, 2: 10}, None),
        ({1: 17}, 19),
        ({1: 20}, None),
        ({2: 12}, None),
        ({}, None),
    ],
)
def test_the_last_offset_of_a_segment_in_a_lineage(
    lineage: dict[int, int], expected: int | None
) -> None:
    segment = builders.remote_segment(builders.topic_id_partition(), 10, 19, {0: 10, 1: 15})
    assert last_offset_in(segment, lineage_entries(lineage)) == expected


@pytest.mark.parametrize("piece_bytes", [1, 7, 61, 100, 10_000])
@pytest.mark.parametrize("kept", [0, 2, 4])
async def test_a_stream_is_cut_at_a_batch_boundary(piece_bytes: int, kept: int) -> None:
    batches = [batch(3 * n, 3) for n in range(4)]
    data = b"".join(batches)

    async def pieces() -> AsyncIterator[bytes]:
        for start in range(0, len(data), piece_bytes):
            yield data[start : start + piece_bytes]

    found = [piece async for piece in batches_until(pieces(), 3 * kept - 1)]
    assert b"".join(found) == b"".join(batches[:kept])


@pytest.mark.parametrize(
    ("recorded_in", "lineage", "expected"),
    [
        (1, {1: 0}, 300),
        (1, {1: 0, 2: 400}, 300),
        (1, {1: 0, 2: 100, 3: 400}, 100),
        (2, {1: 0, 2: 100, 3: 400}, 300),
        (None, {1: 0, 2: 400}, 300),
        (None, {1: 0, 2: 100}, 100),
    ],
)
def test_a_log_start_stops_at_the_records_of_later_epochs(
    recorded_in: int | None, lineage: dict[int, int], expected: int
) -> None:
    start = RecordedLogStart(offset=300, leader_epoch=recorded_in)
    assert start.within(lineage_entries(lineage), log_end_offset=500) == expected
