"""The deleted part of a segment ends below the log start, wherever that lies."""

import builders
import pytest
from aquifer_core.formats.batches.filler import filler
from aquifer_core.formats.batches.record_batch import iter_batches, validate_crc
from aquifer_core.formats.indexes.builder import IndexBuilder
from aquifer_storage.domain.trash.parts import _cut

LOG = b"".join(
    [builders.record_batch(0, 3), filler(range(3, 6), 0).data, builders.record_batch(6, 3)]
)


class Stored:
    async def fetch_log_segment(self, _segment, start, end):
        yield LOG[start : end + 1]


@pytest.mark.parametrize("end_offset", range(9))
async def test_a_cut_can_lie_in_records_or_in_an_accepted_gap(end_offset):
    source = builders.segment(LOG, start_offset=0).metadata
    log = await _cut(Stored(), source, end_offset, IndexBuilder(0, 4096))
    batches = list(iter_batches(b"".join([bytes(each) async for each in log.chunks()])))
    validate_crc(batches[-1])
    assert batches[-1].last_offset == end_offset
    assert [each.is_control for each in batches] == [False, True, False][: end_offset // 3 + 1]
