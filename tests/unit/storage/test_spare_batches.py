"""A filler gives way to the batch that another copy has at its offsets, if that reveals no aborted record."""

from dataclasses import replace

import builders
import pytest
from aquifer_core.errors import RemoteResourceNotFoundError
from aquifer_core.formats.batches.filler import filler
from aquifer_core.formats.batches.record_batch import patch_header
from aquifer_core.formats.indexes.transaction_index import AbortedTransaction
from aquifer_core.journal.entries import batch_of
from aquifer_core.segment import SegmentRewrite
from aquifer_storage.domain.trash import parts, segment_reads
from aquifer_storage.domain.trash.spare_batches import find_spare_batches, overlaps_among
from fixtures.stored_journal import client_batch, marker

PARTITION = builders.topic_id_partition()


def batch(letter, offset, epoch):
    """The letters are data, transactional data, commit, abort, and a dash for a filler."""
    if letter in "ca":
        return bytes(batch_of(marker(offset, 1, commit=letter == "c")).data)
    if letter == "-":
        return bytes(filler(range(offset, offset + 1), epoch).data)
    data = bytearray(client_batch(producer=1, transactional=letter == "t").data)
    patch_header(data, 0, offset, epoch)
    return bytes(data)


class Store:
    def __init__(self, open_from=None):
        self.logs = {}
        entry = AbortedTransaction(
            producer_id=1, first_offset=open_from, last_offset=99, last_stable_offset=0
        )
        self.snapshot = parts._open_at(9, [], [] if open_from is None else [entry])

    def add(self, letters, epoch=0):
        log = b"".join(batch(letter, offset, epoch) for offset, letter in enumerate(letters))
        segment = builders.segment(log, partition=PARTITION, start_offset=0).metadata
        self.logs[segment.segment_id] = log
        return segment

    async def fetch_log_segment(self, segment, start, end):
        if segment.segment_id not in self.logs:
            raise RemoteResourceNotFoundError("the segment is gone")
        yield self.logs[segment.segment_id][start : end + 1]

    async def fetch_index(self, _segment, _kind):
        return self.snapshot


@pytest.fixture(autouse=True, params=[50, 1 << 20])
def _read_bytes(monkeypatch, request):
    monkeypatch.setattr(segment_reads, "_READ_BYTES", request.param)


@pytest.mark.parametrize(
    ("later", "earlier", "open_from", "expected"),
    [
        ("d--d", "dddd", None, "dddd"),
        ("d--d", "dd", None, "dd-d"),
        ("d--d", "d-dd", None, "d-dd"),
        ("-tc", "ttc", None, "ttc"),
        ("-ta", "tta", None, "-ta"),
        ("-a-c", "tatc", None, "-atc"),
        ("--tc", "tatc", None, "--tc"),
        ("-t", "tt", 0, "tt"),
        ("-t", "tt", 1, "-t"),
        ("-t", "tt", None, "-t"),
    ],
)
async def test_batches_return(later, earlier, open_from, expected):
    store = Store(open_from)
    segment = store.add(later)

    spares = await find_spare_batches(store, segment, [store.add(earlier)])

    cut = parts._cut(store, parts.Part(segment, segment.end_offset, spares=spares))
    log = b"".join([each.data async for batches in cut for each in batches])
    assert log == store.logs[store.add(expected).segment_id]


async def test_only_an_intact_batch_of_the_same_leader_epoch_is_taken():
    store = Store()
    segment, gone, damaged, intact = map(store.add, ["-", "d", "d", "d"])
    del store.logs[gone.segment_id]
    store.logs[damaged.segment_id] = store.logs[damaged.segment_id][:-1] + b"!"
    unusable = [gone, damaged, store.add("d", epoch=1)]

    assert not await find_spare_batches(store, segment, unusable)
    assert (await find_spare_batches(store, segment, [*unusable, intact]))[0].segment == intact


async def test_a_compacted_segment_takes_nothing():
    store = Store()
    compacted = replace(store.add("-d"), rewrite=SegmentRewrite(generation=1, compacted_below=2))

    assert not await find_spare_batches(store, compacted, [store.add("dd")])


def test_only_segments_that_share_offsets_overlap():
    spans = [(0, 19), (5, 9), (19, 24), (25, 29)]
    long, inner, touching, apart = (builders.remote_segment(PARTITION, *each) for each in spans)

    assert overlaps_among([apart, touching, inner, long]) == {
        long.segment_id: [inner, touching],
        inner.segment_id: [long],
        touching.segment_id: [long],
    }
