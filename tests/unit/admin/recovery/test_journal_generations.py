"""Which generation of the journal a rebuild reads, and what it writes as the next."""

import pytest
from aquifer_admin.recovery.journal import writer
from aquifer_core.cluster_metadata.recovery import EPOCH_GAP
from aquifer_core.journal.entries import encode_floor
from aquifer_core.journal.generations import SEALING_TERM
from aquifer_core.journal.store import Chunk
from fixtures.memory_recovery import CORRUPT, KEY, MemoryRecovery
from fixtures.stored_journal import placed

NEW_EPOCH = 2 * EPOCH_GAP


@pytest.fixture
def lost(monkeypatch):
    """The offsets 0 to 2 have a mirror object and a WAL file each. A rebuild writes each entry by itself."""
    monkeypatch.setattr(writer, "_PART_BYTES", 50)
    monkeypatch.setattr(writer, "_CHUNK_ENTRIES", 1)
    made = MemoryRecovery()
    made.entries = [
        placed(made.bucket.upload(producer=1, sequence=each), each) for each in range(3)
    ]
    made.objects = [made.bucket.mirror(each) for each in made.entries]
    return made


def is_sealed(lost):
    return any(each.term == SEALING_TERM for each in lost.bucket.stored)


def start_coordinator(lost):
    bucket, journal = lost.bucket, lost.database.journal
    bucket.head, bucket.term, bucket.wal_epoch = journal.info.head, 20, journal.wal_epoch
    bucket.mirror(encode_floor(bucket.wal_epoch - 1))


@pytest.mark.parametrize(
    ("harm", "reported"),
    [
        (dict.pop, "rounds 2-2 are missing"),
        (lambda stored, name: stored.update({name: CORRUPT}), "5/0-10-2 is corrupt: it fails"),
        (lambda stored, name: stored.update({name: stored[name][:-1]}), "is incomplete"),
    ],
    ids=["missing", "corrupt", "truncated"],
)
async def test_a_lost_round_is_damage_until_it_is_restored_and_its_batch_is_kept(
    lost, harm, reported
):
    intact = dict(lost.bucket.stored)
    harm(lost.bucket.stored, lost.objects[1])
    for _ in range(2):
        outcome = await lost.rebuild()
        assert reported in outcome.journal.damage[0]
        assert outcome.journal.partitions[0].gaps == []
        assert lost.database.entries() == lost.entries
        assert (outcome.is_complete, is_sealed(lost)) == (False, False)
    start_coordinator(lost)

    lost.bucket.stored |= intact
    assert (await lost.rebuild()).is_complete
    assert (lost.database.entries(), is_sealed(lost)) == (lost.entries, True)


async def test_a_batch_that_an_earlier_attempt_placed_in_a_hole_is_not_doubled(lost):
    bucket = lost.bucket
    del bucket.files[next(iter(bucket.files))], bucket.stored[lost.objects[0]]
    late = bucket.stored.pop(lost.objects[1])
    for _ in range(2):
        [log] = (await lost.rebuild()).journal.partitions
        assert (log.reordered_from, log.gaps) == (0, [range(1, 2)])

    bucket.stored[lost.objects[1]] = late
    await lost.rebuild()

    assert lost.database.entries() == lost.entries[1:]


async def test_collected_rounds_and_files_are_no_damage(lost):
    lost.bucket.tier(0, 2)
    lost.bucket.stored.clear()
    lost.bucket.files.clear()
    lost.bucket.wal_epoch = 6
    lost.bucket.mirror(encode_floor(5), last := placed(lost.bucket.upload(), 3))
    assert (await lost.rebuild()).is_complete
    assert lost.database.entries() == [last]


async def test_a_chunk_in_the_database_fills_a_gap(lost):
    del lost.bucket.stored[lost.objects[1]]
    lost.database.journal.stored_chunks[KEY] = [Chunk(KEY, 0, 2, 5, 5, b"".join(lost.entries[:2]))]
    for _ in range(2):
        assert (await lost.rebuild()).journal.partitions[0].gaps == []
        assert lost.database.entries() == lost.entries


async def test_damaged_wal_files_are_reported_and_move_no_offset(lost):
    files = lost.bucket.files
    missing, corrupt, corrupt_section = files
    del files[missing]
    files |= {corrupt: CORRUPT, corrupt_section: b""}
    assert (await lost.rebuild()).journal.damage == [
        "it fails its checksum",
        f"t-0: its section of WAL file {corrupt_section} is corrupt",
        f"t-0: WAL file {missing}, which has offset 0, is missing",
    ]
    assert (lost.database.entries(), is_sealed(lost)) == (lost.entries, False)


async def test_of_two_owners_the_later_keeps_its_offsets(lost):
    bucket, fork = lost.bucket, lost.bucket.head
    former, later = bucket.upload(), bucket.upload()
    bucket.mirror(placed(former, 3))
    bucket.head, bucket.term = fork, 11
    bucket.mirror(placed(later, 3))
    assert (await lost.rebuild()).is_complete
    assert lost.database.entries()[3:] == [placed(later, 3), placed(former, 4, NEW_EPOCH)]


async def test_a_sealed_generation_prevails_over_the_late_rounds_of_the_former(lost):
    first, second = lost.bucket.upload(), lost.bucket.upload()
    await lost.rebuild()
    lost.bucket.mirror(placed(second, 3), placed(first, 4))
    lost.lose_database()
    assert (await lost.rebuild()).journal.generation == 2
    assert lost.database.entries()[3:] == [
        placed(first, 3, NEW_EPOCH),
        placed(second, 4, NEW_EPOCH),
    ]


@pytest.mark.parametrize("is_readable", [True, False])
async def test_an_unsealed_generation_prevails_once_brokers_may_have_used_it(lost, is_readable):
    bucket = lost.bucket
    intact, files = bucket.stored.pop(lost.objects[1]), dict(bucket.files)
    del bucket.files[list(files)[1]]
    await lost.rebuild()
    bucket.files |= files
    start_coordinator(lost)
    name = bucket.mirror(placed(bucket.upload(), 3, NEW_EPOCH))
    if not is_readable:
        bucket.stored[name] = CORRUPT
    bucket.stored[lost.objects[1]] = intact
    lost.lose_database()

    [log] = (await lost.rebuild()).journal.partitions

    assert (log.gaps, log.next_offset) == ([range(1, 2)], 4)
    assert log.reordered_from == (None if is_readable else 3)


async def test_a_rehearsal_writes_only_to_the_database(lost):
    last = placed(lost.bucket.upload(), 3)
    lost.database.journal.kept.append(lost.bucket.order(last))
    lost.bucket.is_read_only = True
    await lost.rebuild()
    assert list(lost.bucket.stored) == lost.objects
    assert lost.database.entries() == [*lost.entries, last]


# First the round that only the database has. Then each part goes to the mirror before the database:
# the entries, and the pieces of the producer snapshot.
WRITES = ["restore cluster", "claim", "mirror", *["mirror", "journal"] * (5 + 3)]


@pytest.mark.parametrize("loses_database", [False, True])
@pytest.mark.parametrize("writes", range(3, len(WRITES) + 1))
async def test_a_repeat_gives_the_same_log_after_any_write(lost, writes, loses_database):
    unordered, unmirrored = lost.bucket.upload(), placed(lost.bucket.upload(), 3)
    lost.database.journal.kept.append(lost.bucket.order(unmirrored))
    lost.writes.last = writes
    with pytest.raises(InterruptedError):
        await lost.rebuild()
    assert lost.writes.names == WRITES[:writes]
    assert is_sealed(lost) == (writes >= len(WRITES) - 1)
    assert lost.database.awaits_journal == (writes < len(WRITES))
    if loses_database:
        lost.lose_database()

    assert (await lost.rebuild()).is_complete

    assert lost.database.entries() == [*lost.entries, unmirrored, placed(unordered, 4, NEW_EPOCH)]
    assert lost.database.journal.info.head == lost.bucket.rounds()[-1].head


@pytest.mark.parametrize("loses_database", [False, True])
async def test_a_repeat_keeps_what_the_database_had_of_a_corrupt_last_object(lost, loses_database):
    bucket = lost.bucket
    second, first = bucket.upload(), bucket.upload()
    tail = [placed(first, 3), placed(second, 4)]
    name = bucket.mirror(*tail)
    lost.database.journal.kept = bucket.rounds()
    bucket.stored[name] = CORRUPT
    for _ in range(2):
        [damage] = (await lost.rebuild()).journal.damage
        assert "5/0-10-4 is corrupt" in damage
        assert lost.database.entries() == [*lost.entries, *tail]
        if loses_database:
            lost.lose_database()


@pytest.mark.parametrize("is_missing", [False, True])
async def test_a_repeat_keeps_what_the_database_had_of_an_earlier_object(lost, is_missing):
    lost.database.journal.kept = lost.bucket.rounds()
    lost.bucket.stored[lost.objects[1]] = CORRUPT
    if is_missing:
        del lost.bucket.stored[lost.objects[1]]
    for _ in range(2):
        assert (await lost.rebuild()).journal.partitions[0].gaps == []
        assert lost.database.entries() == lost.entries
        lost.lose_database()


@pytest.mark.parametrize("after", ["a longer repeat", "its collection", "a rebuild"])
async def test_a_mirror_write_that_lands_late_changes_nothing(lost, after):
    bucket, (_, name, following), expected = lost.bucket, lost.objects, lost.entries
    late = bucket.stored.pop(name)
    bucket.stored[following] = late + bucket.stored[following]
    if after == "its collection":
        bucket.tier(0, 2)
        bucket.stored.clear()
        bucket.files.clear()
        bucket.wal_epoch = 6
        expected = [placed(bucket.upload(), 3)]
        bucket.mirror(encode_floor(5), *expected)
    if after == "a rebuild":
        await lost.rebuild()
        lost.lose_database()

    bucket.stored[name] = late

    assert (await lost.rebuild()).is_complete
    assert lost.database.entries() == expected
