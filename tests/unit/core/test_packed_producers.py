"""Producers that are kept packed behave as entries do, and cost no objects."""

import gc
import random
from dataclasses import replace

import pytest
from aquifer_core.bounds.records import PRODUCERS_PER_PARTITION
from aquifer_core.formats.log_dir.producer_rows import add_outcomes, join_snapshots
from aquifer_core.formats.log_dir.producer_snapshot import decode_producers, encode_producers
from aquifer_core.journal.entries import Marker
from aquifer_core.producers.state import ProducerState
from aquifer_core.producers.values import AppendedBatch
from fixtures.coordinator.commits import snapshot_with


def write(state, producer, *, epoch=0, sequence=0, time_ms=0, is_transactional=False):
    offsets = range(state.map_end_offset, state.map_end_offset + 2)
    state.apply_records(
        producer, epoch, sequence, offsets, time_ms, is_transactional=is_transactional
    )


def end(state, producer, *, epoch=0, time_ms=0):
    marker = Marker(offset := state.map_end_offset, 0, time_ms, producer, epoch, 3, True)
    state.apply(marker.batch(), AppendedBatch(offset, offset, 0, time_ms), marker.record)
    state.on_high_watermark(offset + 1)


@pytest.mark.parametrize("seed", range(5))
def test_packed_and_live_producers_give_the_same_snapshots_and_changes_add_up(seed):
    rng, packed, live, parts = random.Random(seed), ProducerState(), ProducerState(), []
    packed.forget_changes()
    for _ in range(400):
        producer, time_ms = rng.randrange(4), rng.randrange(1000)
        entry = live.get(producer)
        epoch = (entry.epoch if entry else 0) + (rng.random() < 0.05)
        sequence = entry.last_sequence + 1 if entry and entry.epoch == epoch else 0
        is_marker = producer > 1 and rng.random() < 0.2
        for state in (packed, live):
            if is_marker:
                end(state, producer, epoch=epoch, time_ms=time_ms)
            else:
                write(
                    state,
                    producer,
                    epoch=epoch,
                    sequence=sequence,
                    time_ms=time_ms,
                    is_transactional=producer > 1,
                )
        if rng.random() < 0.2:
            parts.append(packed.take_changes())
            loaded = ProducerState.from_snapshot(0, join_snapshots(parts))
            for state in (packed, loaded):
                assert without_times(state) == without_times(live)
                assert state.first_unstable_offset == live.first_unstable_offset
            assert packed.size_bytes == loaded.size_bytes == len(packed.to_snapshot()) - 10
            for stored in decode_producers(packed.to_snapshot()):
                assert all(
                    each.timestamp_ms <= stored.entry.timestamp_ms
                    for each in stored.earlier_batches
                )


def without_times(state):
    """A marker's time replaces that of the last batch in a packed producer, as in a snapshot."""
    return [
        replace(each, earlier_batches=[batch[:3] for batch in each.earlier_batches])
        for each in decode_producers(state.to_snapshot())
    ]


def test_a_transaction_does_not_reopen_if_its_producer_expires_before_its_change_is_taken():
    state = ProducerState()
    write(state, 1, is_transactional=True)
    before = state.to_snapshot()
    state.forget_changes()
    end(state, 1)
    assert state.remove_expired(10, 1) == 1

    merged = join_snapshots([before, state.take_changes()])

    assert ProducerState.from_snapshot(0, merged).first_unstable_offset is None


def test_many_producers_load_in_steps_and_give_the_collector_nothing_to_visit():
    snapshot, state = snapshot_with(range(20_000), 5, batches=2), ProducerState()
    before = len(gc.get_objects())

    steps = len(list(state.load(snapshot)))
    for producer in range(2_000):
        write(state, producer, sequence=2, time_ms=9)

    assert steps >= 4
    assert len(gc.get_objects()) < before + 100
    assert state.remove_expired(10, 5) == 18_000
    assert (len(state), state.oldest_ms) == (2_000, 9)


def test_an_entry_from_get_stays_the_producers_state():
    state = ProducerState()
    write(state, 1)
    entry = state.get(1)

    write(state, 1, sequence=2)
    entry.last_timestamp_ms = 77

    assert entry.last_sequence == 3
    assert decode_producers(state.to_snapshot())[0].entry.timestamp_ms == 77


def test_room_is_made_before_the_limit_is_reached(monkeypatch):
    bound = replace(PRODUCERS_PER_PARTITION, most=100)
    monkeypatch.setattr("aquifer_core.producers.state.PRODUCERS_PER_PARTITION", bound)
    state = ProducerState()
    for producer in range(97):
        assert not state.make_room()
        write(state, producer)

    assert state.make_room()
    assert [each.producer_id for each in state.summaries()] == list(range(7, 97))


def test_outcomes_are_added_and_replaced_without_decoding_a_snapshot():
    state = ProducerState()
    for producer in (1, 2, 3, 2):
        write(state, producer, is_transactional=producer > 1)
    first, second, third = decode_producers(state.to_snapshot())

    decided = add_outcomes(add_outcomes(state.to_snapshot(), {2: True}), {2: False, 4: True})

    assert decided == encode_producers(
        [first, replace(second, committed=False), replace(third, committed=True)]
    )
    assert ProducerState.from_snapshot(8, decided).peek(2).txn_committed is False
