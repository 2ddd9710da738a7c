"""Batches whose WAL files have arrived are kept once and in order, whatever the mirror lacks and
however often the rebuild runs.
"""

import random

import builders
import pytest
from aquifer_core.journal.entries import Bounds, batch_of
from aquifer_core.journal.placeholder import coordinates_of
from aquifer_core.journal.store import Chunk
from fixtures.memory_recovery import KEY, MemoryRecovery
from fixtures.stored_journal import placed


class Lost(MemoryRecovery):
    def write(self, *batches):
        """Gives each pair of producer and record count a WAL file and a mirror object, and returns their entries."""
        entries, sequences, offset = [], {}, 0
        for producer, records in batches:
            sequence = sequences.get(producer, 0)
            batch = self.bucket.upload(producer=producer, sequence=sequence, records=records)
            entries.append(placed(batch, offset))
            self.bucket.mirror(entries[-1])
            sequences[producer], offset = sequence + records, offset + records
        self._rounds, self._files = dict(self.bucket.stored), dict(self.bucket.files)
        return entries

    async def rebuild_without(self, rounds, files=()):
        for stored, written, lacking in (
            (self.bucket.stored, self._rounds, rounds),
            (self.bucket.files, self._files, files),
        ):
            stored.update(written)
            for number in lacking:
                del stored[list(written)[number]]
        return (await self.rebuild()).journal.partitions[0]

    def sequences(self):
        return [batch_of(each).base_sequence for each in self.database.entries()]


@pytest.fixture
def lost():
    return Lost()


@pytest.mark.parametrize("rounds", [[1], [0, 1]], ids=["with its round", "alone"])
async def test_a_late_file_takes_its_offsets_back(lost, rounds):
    entries = lost.write((1, 1), (1, 3), (1, 1))
    await lost.rebuild_without([0, 1], files=[0])
    log = await lost.rebuild_without(rounds)
    assert (lost.database.entries(), log.gaps, log.reordered_from) == (entries, [], rounds[0])


async def test_a_late_round_does_not_reverse_a_producers_batches(lost):
    entries = lost.write((1, 1), (2, 1), (1, 1), (1, 1), (1, 1))
    await lost.rebuild_without([0, 2, 3], files=[0, 2])
    await lost.rebuild_without([0, 3], files=[0])
    assert lost.database.entries() == entries[1:]


async def test_a_late_round_that_names_a_retry_does_not_double_its_batch(lost):
    lost.bucket.upload(producer=1)
    entries = lost.write((2, 1), (1, 1), (1, 1))
    await lost.rebuild_without([0, 1], files=[1])
    await lost.rebuild_without([0], files=[1])
    assert lost.database.entries() == entries[1:]


async def test_an_appended_batch_loses_its_new_epoch_when_a_later_round_arrives(lost):
    entries = lost.write((1, 1), (1, 1), (1, 1))
    await lost.rebuild_without([1, 2], files=[0])
    await lost.rebuild_without([1])
    assert lost.database.entries() == entries


async def test_a_small_batch_does_not_pass_one_that_needs_a_later_hole(lost):
    entries = lost.write((2, 1), (2, 1), (1, 3), (1, 1), (1, 1))
    await lost.rebuild_without([0, 2, 3], files=[0])
    assert lost.database.entries() == entries[1:]


async def test_the_order_in_a_backup_outlasts_a_repeat(lost):
    second, first = (lost.bucket.upload(producer=each) for each in (1, 2))
    later = [lost.bucket.upload(producer=p, sequence=s) for p, s in ((1, 1), (1, 2), (2, 1))]
    entries = [placed(each, n) for n, each in enumerate([first, second, *later])]
    lost.bucket.order(*entries[:3])
    lost.bucket.mirror(*entries[3:])
    lost.database.journal.stored_chunks[KEY] = [Chunk(KEY, 0, 2, 5, 5, b"".join(entries[:2]))]
    for _ in range(2):
        await lost.rebuild()
        assert lost.database.entries() == entries


async def test_a_file_lost_with_its_segments_data_does_not_cost_the_later_batches(lost):
    batches = [
        lost.bucket.upload(producer=1, sequence=n, time_ms=builders.BASE_TIMESTAMP_MS + n)
        for n in range(4)
    ]
    del lost.bucket.files[coordinates_of(batches[1]).file]
    lost.bucket.tier(0, 1).missing_keys.append("late.log")
    for _ in range(2):
        await lost.rebuild()
        assert lost.sequences() == [0, 2, 3]


@pytest.mark.parametrize(
    ("batches", "rounds", "kept_from"),
    [
        ([(1, 1), (2, 1), (2, 1), (2, 1), (1, 1)], [0, 2], 1),
        ([(1, 1), (1, 1), (1, 1)], [0, 1], 1),
        ([(1, 3), (1, 1)], [0], 0),
    ],
    ids=["two holes", "a hole around it", "a batch around it"],
)
async def test_the_batches_above_the_log_start_get_their_offsets(lost, batches, rounds, kept_from):
    entries, lost.database.log_start_offset = lost.write(*batches), 1
    for _ in range(2):
        log = await lost.rebuild_without(rounds)
        assert (lost.database.entries(), log.gaps) == (entries[kept_from:], [])


async def test_a_deleted_batch_does_not_stand_in_for_one_whose_file_is_lost(lost):
    entries, lost.database.log_start_offset = lost.write((1, 1), (1, 1), (1, 1)), 1
    log = await lost.rebuild_without([0, 1], files=[1])
    assert (lost.database.entries(), log.gaps) == (entries[2:], [range(1, 2)])


async def test_a_retry_does_not_push_a_live_batch_below_the_log_start(lost):
    entries = lost.write((2, 1), (1, 1), (1, 1), (1, 1))
    lost.bucket.upload(producer=1, sequence=1)
    lost.database.log_start_offset = 1
    await lost.rebuild_without([1, 2])
    assert (lost.database.entries()[-3], lost.sequences()[-3:]) == (entries[1], [0, 1, 2])


@pytest.mark.parametrize("seed", range(40))
async def test_any_holes_are_filled_around_any_log_start(lost, seed):
    chance = random.Random(seed)
    batches = [(chance.randint(1, 3), chance.randint(1, 3)) for _ in range(8)]
    entries = lost.write(*batches, (1, 1), (2, 1), (3, 1))
    start = lost.database.log_start_offset = chance.randrange(sum(n for _, n in batches))
    rounds = chance.sample(range(len(batches)), chance.randint(1, 6))

    def live(some):
        return [each for each in some if batch_of(each).next_offset > start]

    for _ in range(2):
        await lost.rebuild_without(rounds)
        assert live(lost.database.entries()) == live(entries)


async def test_a_record_with_an_old_timestamp_does_not_displace_a_late_segment(lost):
    lost.bucket.tier(0, 9).missing_keys.append("late.log")
    lost.bucket.mirror(Bounds(0, 0, 10, 0).encode())
    lost.bucket.upload(time_ms=builders.BASE_TIMESTAMP_MS)
    journal = (await lost.rebuild()).journal
    assert (len(journal.awaited), journal.partitions[0].untiered_from) == (1, 10)


async def test_nor_does_it_beside_a_damaged_mirror_if_its_file_is_newer_than_the_segment(lost):
    lost.bucket.tier(0, 9).missing_keys.append("late.log")
    del lost.bucket.stored[lost.bucket.mirror(Bounds().encode())]
    lost.bucket.mirror(Bounds(0, 0, 10, 0).encode())
    lost.bucket.wal_epoch = builders.BASE_TIMESTAMP_MS + 30_000
    lost.bucket.upload(time_ms=builders.BASE_TIMESTAMP_MS)
    journal = (await lost.rebuild()).journal
    assert journal.damage
    assert (len(journal.awaited), journal.partitions[0].untiered_from) == (1, 10)


async def test_a_rebuild_names_the_offsets_at_which_a_deleted_batch_may_have_returned(lost):
    """No later batch of its producer proves where it was."""
    lost.write((1, 2), (2, 1))
    lost.database.log_start_offset = 2
    del lost.bucket.stored[next(iter(lost.bucket.stored))]
    journal = (await lost.rebuild()).journal
    assert any("offsets 3-4 may have records that were deleted" in each for each in journal.damage)
