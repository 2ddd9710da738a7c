"""What a rebuild makes of one partition's entries and stored batches."""

import random
from contextlib import closing
from itertools import count

import pytest
from aquifer.common.v1.segment_pb2 import RemoteLogSegmentMetadata
from aquifer_admin.recovery.journal.holes import find_passed, split_at_log_start
from aquifer_admin.recovery.journal.replay import Evidence, LogReplay
from aquifer_admin.recovery.journal.spool import Spool
from aquifer_admin.recovery.journal.tiered import TieredPart, find_tiered_part
from aquifer_admin.recovery.journal.wal_reader import in_order_of_arrival
from aquifer_core.cluster_metadata.recovery import EPOCH_GAP
from aquifer_core.cluster_metadata.transactions import Decision
from aquifer_core.cluster_metadata.wal import WalFile, WalFileId
from aquifer_core.formats.batches.record_batch import TimestampType, validate_crc
from aquifer_core.formats.log_dir.producer_snapshot import ProducerSnapshotEntry, StoredProducer
from aquifer_core.journal.entries import Kind, Marker, Notice, Outcome, batch_of
from aquifer_core.journal.logs import NO_LOG
from aquifer_core.journal.placeholder import coordinates_of, make_placeholder
from aquifer_core.producers.state import ProducerState
from fixtures.stored_journal import client_batch, marker, placed

FILE = WalFileId(1, 1, 1, 1)
NEW_EPOCH = 2 * EPOCH_GAP
_positions = count()


def stored(records=1, **producer):
    return make_placeholder(client_batch(records, **producer), FILE, next(_positions))


def in_transaction(sequence, epoch=0):
    return stored(producer=7, epoch=epoch, sequence=sequence, transactional=True)


def segment(start, end):
    return RemoteLogSegmentMetadata(
        start_offset=start, end_offset=end, segment_leader_epochs={3: start}
    )


@pytest.fixture
def spool():
    with closing(Spool()) as made:
        yield made


def replay(spool, entries=(), batches=(), *, start=0, files=(FILE,), **evidence):
    spool.add_entries(10, [(NO_LOG, each) for each in entries])
    for each in batches:
        spool.add_batch(NO_LOG, each, 5000)
    log = LogReplay(Evidence(**evidence), TieredPart(start), ProducerState(), files)
    passed = find_passed(spool.undecided(NO_LOG), spool.entries(NO_LOG))
    placement = split_at_log_start(passed, spool.gaps(NO_LOG, 0, 0), start)
    found = list(log.mirrored(spool.entries(NO_LOG), placement))
    found += log.unmirrored(spool.undecided(NO_LOG), 0, notices=spool.notices(NO_LOG))
    return log, found


def test_batches_that_the_mirror_lacks_follow_it_in_a_new_leader_epoch(spool):
    first, refused, second, third = stored(2), stored(), stored(3), stored()
    outcome = Outcome(coordinates_of(refused).encode(), 56, -1, -1).encode()

    log, found = replay(spool, [placed(first, 0, 4), outcome], [first, refused, second, third])

    epoch = 4 + NEW_EPOCH
    assert found == [placed(first, 0, 4), placed(second, 2, epoch), placed(third, 5, epoch)]
    assert (log.reordered_from, log.rewind_offset, log.end_offset) == (2, 2, 6)
    assert log.bounds.leader_epoch == epoch
    assert (log.gaps, log.damage) == ([], [])


@pytest.mark.parametrize("first_batches", [0, 1])
def test_a_second_rebuild_orders_batches_above_the_epochs_that_followed_the_first(
    spool, first_batches
):
    """Nothing was mirrored in between, so only consumers know those epochs."""
    first, kept = replay(spool, (), [stored() for _ in range(first_batches)])
    after_an_election = first.bounds.leader_epoch + EPOCH_GAP + 1

    _, found = replay(spool, kept, [stored()], leader_epoch=first.bounds.leader_epoch)

    assert found[:-1] == kept
    assert batch_of(found[-1]).partition_leader_epoch > after_an_election


@pytest.mark.parametrize("seed", range(20))
def test_idempotent_producers_keep_their_order_without_duplicates(spool, seed):
    """DL-58: retries are stored again, in any order, across a new epoch and the end of the sequence numbers."""
    sent = {
        1: [(0, each) for each in range(12)] + [(1, 0), (1, 1)],
        2: [(0, each % 2**31) for each in range(2**31 - 4, 2**31 + 4)],
    }
    mirrored = [placed(stored(producer=1, sequence=each), each) for each in range(7)]
    batches = [
        stored(producer=producer, epoch=epoch, sequence=sequence)
        for producer in sent
        for epoch, sequence in sent[producer] * 2
    ]
    random.Random(seed).shuffle(batches)

    log, found = replay(spool, mirrored, batches)

    ordered = list(map(batch_of, found))
    for producer, expected in sent.items():
        own = [each for each in ordered if each.producer_id == producer]
        assert [(each.producer_epoch, each.base_sequence) for each in own] == expected
    assert [each.base_offset for each in ordered] == list(range(22))
    assert log.left_out == len(batches) - 15


def test_producers_keep_their_turns_despite_a_late_retry(spool):
    first, second, retry = stored(producer=1), stored(producer=1, sequence=1), stored(producer=1)
    plain, other = stored(), stored(producer=2)
    _, found = replay(spool, (), [first, plain, second, other, retry])
    assert found == [placed(b, n, NEW_EPOCH) for n, b in enumerate([first, plain, second, other])]


@pytest.mark.parametrize("first", [0, 2**31 - 3])
def test_batches_that_their_producer_has_passed_fill_the_holes_of_the_mirror(spool, first):
    sent, retries = (
        [stored(producer=1, sequence=(first + n) % 2**31) for n in range(6)] for _ in range(2)
    )
    whole, unproven = [placed(each, n) for n, each in enumerate(sent)], stored(producer=2)

    log, found = replay(spool, [whole[n] for n in (0, 3, 5)], [unproven, *sent, *retries])

    assert found == [*whole, placed(unproven, 6, NEW_EPOCH)]
    assert (log.gaps, log.reordered_from, log.rewind_offset, log.left_out) == ([], 1, 1, 6)


def test_a_hole_takes_no_batch_of_a_later_one_and_its_rest_is_a_gap(spool):
    sent = [stored(producer=1, sequence=n) for n in range(7)]
    whole = [placed(each, n) for n, each in enumerate(sent)]

    log, found = replay(spool, [whole[n] for n in (0, 3, 6)], [sent[2], sent[4], sent[5]])

    assert found == [whole[0], placed(sent[2], 1), *whole[3:]]
    assert log.gaps == [range(2, 3)]


def test_a_hole_takes_no_batch_that_may_have_been_deleted(spool):
    later = placed(stored(producer=1, sequence=2), 2)
    log, found = replay(spool, [later], [stored(producer=1)], start=1)
    assert (found, log.gaps) == ([later], [range(1, 2)])


def test_a_batch_whose_predecessor_was_never_stored_is_left_out(spool):
    log, found = replay(spool, [placed(stored(producer=1), 0)], [stored(producer=1, sequence=2)])
    assert (len(found), log.left_out, log.damage) == (1, 1, [])


@pytest.mark.parametrize("later", [in_transaction(1), in_transaction(0, epoch=1)], ids=["v1", "v2"])
@pytest.mark.parametrize("markers", [[], [marker(1, 7, commit=False)]], ids=["open", "aborted"])
def test_an_unmirrored_transactional_batch_is_restored_but_never_committed(spool, later, markers):
    mirrored = [placed(in_transaction(0), 0), *markers]
    log, found = replay(spool, mirrored, [later])
    assert found == [*mirrored, placed(later, len(mirrored), NEW_EPOCH)]
    assert log.producers.first_unstable_offset == 2 * len(markers)
    assert log.open_transactions == 1


def test_a_commit_after_a_gap_does_not_commit_what_the_gap_may_have_aborted(spool):
    entries = [
        placed(in_transaction(0), 0),
        placed(in_transaction(1), 2),
        marker(3, 7, commit=True),
    ]
    entries += [placed(in_transaction(2), 4), marker(5, 7, commit=True)]

    log, found = replay(spool, entries)

    assert [Marker.decode(each).commit for each in found if each[0] == Kind.MARKER] == [False, True]
    assert log.gaps == [range(1, 2)]
    assert "producer 7 at offsets 0-3" in log.damage[0]


def test_a_commit_does_not_commit_what_a_former_owner_aborted(spool):
    entries = [
        placed(in_transaction(0), 0),
        placed(in_transaction(1), 1),
        marker(2, 7, commit=True),
    ]
    _, found = replay(spool, entries, displaced_aborts={7: [1]})
    assert found[-1] == marker(2, 7, commit=False)


def test_offsets_that_the_mirror_had_reached_are_never_given_again(spool):
    log, found = replay(spool, [placed(stored(), 0)], end_offset=9)
    assert (log.gaps, log.end_offset) == ([range(1, 9)], 9)
    assert (found[-1][0], batch_of(found[-1]).base_offset) == (Kind.MARKER, 8)


def test_deleted_records_are_no_gap_and_still_reveal_duplicates(spool):
    entries = [placed(stored(2, producer=1), 3), placed(stored(4), 5)]
    log, found = replay(spool, entries, [stored(2, producer=1)], start=6)
    assert (found, log.gaps, log.left_out) == (entries[1:], [], 1)


def test_a_missing_file_is_named_and_its_offsets_stay(spool):
    log, found = replay(spool, [placed(stored(), 0), placed(stored(), 1)], files=())
    assert len(found) == 2
    assert log.damage == [f"WAL file {FILE}, which has offset 0, is missing"]


def test_log_append_time_is_that_of_the_file(spool):
    _, [entry] = replay(spool, (), [stored()], log_append_time=True)
    validate_crc(batch := batch_of(entry))
    assert (batch.timestamp_type, batch.max_timestamp_ms) == (TimestampType.LOG_APPEND_TIME, 5000)


@pytest.mark.parametrize(
    ("ranges", "start", "has_journal", "expected"),
    [
        ([], 4, False, (4, 4, -1, [])),
        ([(0, 9), (5, 14), (6, 7)], 0, False, (0, 15, 3, [])),
        ([(0, 9)], 10, False, (10, 10, -1, [])),
        ([(0, 9), (20, 29)], 0, True, (0, 10, 3, [])),
        ([(20, 29)], 0, True, (0, 0, -1, [])),
        ([(0, 9), (20, 29)], 0, False, (0, 30, 3, [range(10, 20)])),
        ([(0, 9), (20, 29)], 20, False, (20, 30, 3, [])),
        ([(20, 29)], 5, False, (5, 30, 3, [range(5, 20)])),
    ],
)
def test_the_journal_takes_over_after_the_segments_or_at_a_gap_that_it_can_fill(
    ranges, start, has_journal, expected
):
    part = find_tiered_part([segment(*each) for each in ranges], start, lambda _: has_journal)
    assert (part.start_offset, part.released_offset, part.released_epoch, part.gaps) == expected


@pytest.mark.parametrize("abandoned_end", [14, 30])
def test_records_that_were_given_up_before_a_conversion_do_not_displace_the_journal(abandoned_end):
    kept = RemoteLogSegmentMetadata(
        start_offset=10, end_offset=14, segment_leader_epochs={3: 10, 4: 12}
    )
    part = find_tiered_part([segment(0, 9), kept, segment(10, abandoned_end)], 0, lambda _: True)
    assert (part.last, part.released_epoch, part.gaps) == (kept, 4, [])


def test_a_brokers_files_keep_their_order_when_uploads_overtake_each_other():
    files = [
        WalFile(id=WalFileId(1, broker, 1, sequence), size_bytes=1, created_ms=created_ms)
        for broker, sequence, created_ms in [(2, 0, 10), (1, 0, 30), (1, 1, 20), (2, 1, 40)]
    ]
    assert in_order_of_arrival(reversed(files)) == files


def outcomes(entries):
    return [
        (each.offset, each.commit)
        for each in (Marker.decode(entry) for entry in entries if entry[0] == Kind.MARKER)
        if each.producer_id == 7
    ]


COMMITTED = Decision(producer_id=7, producer_epoch=0, coordinator_epoch=5, committed=True)


def test_a_decision_from_the_manifest_ends_its_transaction_before_the_next_one_begins(spool):
    log, found = replay(
        spool, [placed(in_transaction(0), 0)], [in_transaction(1)], decisions=[COMMITTED]
    )

    assert (outcomes(found), log.end_offset, log.open_transactions) == ([(1, True)], 3, 1)


@pytest.mark.parametrize("its_marker", ["mirrored", "in a gap", "expired"])
def test_an_old_decision_never_ends_a_later_transaction(spool, its_marker):
    earlier = [placed(in_transaction(0), 0), Marker(1, 0, 1, 7, 0, 5, True).encode()]
    kept = {"mirrored": earlier, "in a gap": earlier[:1], "expired": []}[its_marker]

    log, _ = replay(
        spool, [*kept, placed(in_transaction(1), 2)], decisions=[COMMITTED], start=0 if kept else 2
    )

    assert (log.end_offset, log.open_transactions) == (3, 1)


@pytest.mark.parametrize("committed", [True, False])
def test_a_transaction_that_is_open_at_a_gap_keeps_the_outcome_in_its_segment(committed):
    entry = ProducerSnapshotEntry(7, 0, 0, 0, 0, 1, current_txn_first_offset=0)
    producers = ProducerState(10, [StoredProducer(entry=entry, committed=committed)])
    log = LogReplay(Evidence(), TieredPart(0, segment(0, 9)), producers, [FILE])

    found = list(
        log.mirrored([placed(in_transaction(1), 20, 3), marker(21, 7, commit=not committed)])
    )

    assert outcomes(found) == [(10, committed), (21, not committed)]
    assert (log.gaps, log.damage) == ([range(10, 20)], [])


def test_a_producer_of_old_records_outlasts_the_first_checkpoint():
    batch = placed(stored(producer=7, epoch=0, sequence=0), 0)
    now_ms = batch_of(batch).max_timestamp_ms + 10_000
    log = LogReplay(Evidence(), TieredPart(0), ProducerState(), [FILE])
    assert [*log.mirrored([batch]), *log.unmirrored([], now_ms)] == [batch]

    producers = ProducerState.from_snapshot(1, log.producers.to_snapshot())

    assert [producers.remove_expired(now_ms + age_ms, 1000) for age_ms in (999, 1000)] == [0, 1]


@pytest.mark.parametrize("commit", [True, False])
def test_a_notice_ends_no_transaction_whose_own_marker_a_gap_may_hide(spool, commit):
    """Offset 1 had the marker of the first transaction, and offset 2 a batch of the next, which has
    the other outcome.
    """
    notices = [Notice(1, 7, 0, 0, 0, commit), Notice(3, 7, 0, 0, 0, not commit)]
    entries = [placed(in_transaction(0), 0), *(notice.encode() for notice in notices)]

    log, _ = replay(spool, entries, end_offset=4)

    assert (log.gaps, log.open_transactions) == ([range(1, 4)], 1)
