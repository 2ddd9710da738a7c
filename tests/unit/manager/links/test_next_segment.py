"""A link's segments have the source's bytes, and the indexes that a replica would build."""

import io

import pytest
from aquifer_core.errors import CorruptRecordError
from aquifer_core.formats.batches.control_records import ControlRecordType, marker_of
from aquifer_core.formats.batches.filler import filler
from aquifer_core.formats.batches.record_batch import (
    RecordBatch,
    iter_batches,
    patch_header,
    rebuild_batch,
)
from aquifer_core.formats.log_dir.producer_snapshot import decode_snapshot
from aquifer_manager.domain.links.configs import LinkedConfigs, SourceConfig
from aquifer_manager.domain.links.next_segment import (
    CopyEnd,
    DivergedError,
    NextSegment,
    may_be_same_batch,
)
from builders import topic_id_partition
from fixtures.broker.logs import client_batch, end_marker

WHERE = topic_id_partition()
FAR = 1 << 62


def placed(batch, offset, epoch=0):
    data = bytearray(batch)
    patch_header(data, 0, offset, epoch)
    return bytes(data)


def in_transaction(producer_id, offset):
    batch = client_batch(producer_id=producer_id, epoch=0, sequence=0, transactional=True)
    return placed(batch, offset)


class Segment(NextSegment):
    def __init__(self, log_start=0, before=None, last_epoch=-1):
        self.scratch = io.BytesIO()
        super().__init__(log_start, before or CopyEnd(offset=log_start), last_epoch, self.scratch)

    def finished(self):
        metadata, self.data = self.finish(WHERE, 0)
        return metadata


def test_a_batch_is_recognised_after_compaction_but_not_with_other_records():
    def at(offset, count=2, **fields):
        return RecordBatch(placed(client_batch(count, **fields), offset))

    emptied = rebuild_batch(at(4), b"", record_count=0)
    for same in (at(4), emptied, at(6), filler(range(3, 9), 0)):
        assert may_be_same_batch(at(4), same)
        assert may_be_same_batch(same, at(4))
    for other in (at(4, value=b"other"), at(5), at(4, 3)):
        assert not may_be_same_batch(at(4), other)
    assert not may_be_same_batch(emptied, at(4, producer_id=7, epoch=0, sequence=0))


def test_batches_keep_their_bytes_and_epochs_and_a_torn_one_waits():
    log = placed(client_batch(3), 0, 2) + placed(client_batch(2), 3, 5)
    segment = Segment()

    assert not segment.add(log + placed(client_batch(), 5, 5)[:-1], FAR)

    metadata = segment.finished()
    assert segment.scratch.getvalue() == log
    assert (metadata.start_offset, metadata.end_offset) == (0, 4)
    assert dict(metadata.segment_leader_epochs) == {2: 0, 5: 3}


def test_a_repeated_fetch_adds_nothing_and_undecided_batches_stay_out():
    first, second = placed(client_batch(2), 0), placed(client_batch(), 2)
    segment = Segment()
    segment.add(first, FAR)
    segment.add(first + second + placed(client_batch(), 3), 3)

    assert segment.finished().end_offset == 2
    assert segment.scratch.getvalue() == first + second


def test_the_gaps_of_compaction_belong_to_the_segment_and_to_the_epoch_before():
    first = Segment()
    first.add(placed(client_batch(2), 0, 1), FAR)
    second = Segment(0, first.end, 1)

    assert second.add(placed(client_batch(), 10, 3), FAR)
    second.fill(20, 3)

    metadata = second.finished()
    assert (metadata.start_offset, metadata.end_offset) == (2, 19)
    assert dict(metadata.segment_leader_epochs) == {1: 2, 3: 10}


def test_a_log_that_starts_inside_a_batch_gets_the_whole_batch():
    segment = Segment(log_start=7)
    segment.add(placed(client_batch(5), 5), FAR)

    assert (segment.finished().start_offset, segment.end.offset) == (5, 10)


@pytest.mark.parametrize(("offset", "epoch"), [(1, 4), (2, 3)])
def test_another_history_is_not_joined(offset, epoch):
    first = Segment()
    first.add(placed(client_batch(2), 0, 4), FAR)

    with pytest.raises(DivergedError):
        Segment(0, first.end, 4).add(placed(client_batch(2), offset, epoch), FAR)


def test_an_abort_is_indexed_from_its_first_offset_in_an_earlier_segment():
    first = Segment()
    idempotent = placed(client_batch(producer_id=9, epoch=0, sequence=0), 2)
    first.add(in_transaction(7, 0) + in_transaction(8, 1) + idempotent, FAR)
    assert first.finished().txn_index_empty
    second = Segment(0, first.end, 0)
    second.add(placed(end_marker(8, 0, commit=False), 3), FAR)
    second.add(placed(end_marker(7, 0, commit=True), 4), FAR)

    assert not second.finished().txn_index_empty
    [aborted] = second._file.aborted.values()
    assert (aborted.producer_id, aborted.first_offset, aborted.last_stable_offset) == (8, 1, 0)
    snapshots = [decode_snapshot(segment.data.producer_snapshot) for segment in (first, second)]
    assert [[entry.producer_id for entry in entries] for entries in snapshots] == [[7, 8], []]


def test_a_forced_promotion_aborts_what_is_open():
    first = Segment()
    first.add(in_transaction(7, 0), FAR)
    markers = Segment(0, first.end, 0)
    markers.abort_transactions(1000, 0)

    assert dict(markers.finished().segment_leader_epochs) == {1000: 1}
    [marker] = iter_batches(markers.scratch.getvalue())
    assert (marker.producer_id, marker_of(marker).control_type) == (7, ControlRecordType.ABORT)
    assert not markers.end.transactions


def test_an_old_message_format_is_refused_by_name():
    old = bytearray(placed(client_batch(), 1))
    old[16] = 1

    with pytest.raises(CorruptRecordError, match="offset 1 have message format v1"):
        Segment().add(placed(client_batch(), 0) + old, FAR)


def test_defaults_that_decide_what_is_kept_are_copied_and_storage_configs_are_not():
    configs = LinkedConfigs.of(
        [
            SourceConfig("retention.ms", "-1", is_own=False),
            SourceConfig("cleanup.policy", "compact", is_own=False),
            SourceConfig("delete.retention.ms", "500", is_own=False),
            SourceConfig("segment.bytes", "1073741824", is_own=False),
            SourceConfig("segment.ms", "60000", is_own=True),
            SourceConfig("remote.storage.enable", "true", is_own=True),
            SourceConfig("local.retention.ms", "1", is_own=True),
            SourceConfig("vendor.placement", "east", is_own=True),
        ]
    )

    assert configs.copied.keys() == {
        "retention.ms",
        "cleanup.policy",
        "delete.retention.ms",
        "segment.ms",
    }
    assert (configs.unknown, configs.tombstone_ms) == (("vendor.placement",), 500)
    assert (configs.is_tiered, configs.expires) == (True, False)
