"""A rebuild from a bucket that lacks both a segment and mirror objects, but has a later segment."""

import time

import builders
import pytest
from aquifer_admin.recovery.journal import stand_ins
from aquifer_core.formats.batches.record_batch import patch_max_timestamp_and_type
from aquifer_core.journal.entries import batch_of, encode_floor
from aquifer_core.journal.placeholder import coordinates_of
from fixtures.stack.journal_cluster import JournalCluster
from fixtures.stored_journal import LostCluster, client_batch, marker, placed, producers_after

pytestmark = pytest.mark.wide

T = builders.topic_id_partition("t")
APPLY = "aquifer metadata rebuild --apply"


@pytest.fixture
async def cluster(tmp_path, metadata_dsn):
    async with JournalCluster(tmp_path, metadata_dsn) as running:
        yield running


@pytest.fixture
async def lost(cluster):
    async with cluster.session() as session:
        storage = session.storage
        made = LostCluster(cluster.store, storage.address, storage.channel)
        made.write_manifest(T)
        yield made


async def written(lost, *batches):
    """Returns the entries of batches, each in a file of its own, and of markers, which are
    functions of their offsets.
    """
    return [
        each(offset) if callable(each) else placed((await lost.upload(T, each))[0], offset)
        for offset, each in enumerate(batches)
    ]


async def leave(lost, entries, *, segments, mirrored):
    """Stores the segments of some ranges of offsets, and the mirror objects of some offsets."""
    for offsets in segments:
        producers = producers_after(*entries[: offsets.stop])
        await lost.tiered_as(T, entries[offsets.start : offsets.stop], producers)
    for offset, entry in enumerate(entries):
        path = await lost.mirrored(T, entry)
        if offset not in mirrored:
            path.unlink()


async def rebuilt(cluster, exit_code=0):
    """Returns the log's row of the report, which a dry run must foretell."""
    planned = (await cluster.json("aquifer metadata rebuild", exit_code))["journal"]
    assert (await cluster.json(APPLY, exit_code))["journal"] == planned
    return planned["partitions"][0]


def of_producer(count, producer=1, **options):
    return [client_batch(producer=producer, sequence=each, **options) for each in range(count)]


def transaction(batches):
    return of_producer(batches, producer=2, transactional=True)


def commit(offset):
    return marker(offset, 2, commit=True)


def abort(offset):
    return marker(offset, 2, commit=False)


def with_append_time(entry):
    data = bytearray(entry)
    patch_max_timestamp_and_type(data, 1, 7000)
    return bytes(data)


@pytest.mark.parametrize("mirrored", [{0}, {0, 1}, {0, 1, 2}])
async def test_the_batches_return_to_their_offsets(cluster, lost, mirrored):
    entries = await written(lost, *of_producer(5))
    await leave(lost, entries, segments=[range(1), range(3, 4), range(4, 5)], mirrored=mirrored)

    for _ in range(2):
        row = await rebuilt(cluster)
        assert (row["untiered_from"], row["next_offset"], row["gaps"]) == (1, 5, [])
        assert await cluster.entries(T) == entries[1:]


async def test_the_later_segment_keeps_its_order_times_and_markers(cluster, lost):
    *before, last = of_producer(3)
    entries = await written(
        lost,
        *before,
        *transaction(1),
        commit,
        client_batch(keys=[b"a"]),
        client_batch(keys=[b"b"]),
        last,
    )
    entries[4], entries[5] = (
        with_append_time(placed(batch_of(entries[other]), offset))
        for offset, other in ((4, 5), (5, 4))
    )
    await leave(lost, entries, segments=[range(1), range(2, 7)], mirrored={0})

    assert (await rebuilt(cluster))["gaps"] == []
    assert await cluster.entries(T) == entries[1:]


async def test_the_last_batch_of_a_producer_keeps_its_offset(cluster, lost):
    first, second, third = of_producer(3)
    entries = await written(lost, first, *of_producer(1, producer=2), second, third)
    await leave(lost, entries, segments=[range(1), range(3, 4)], mirrored={0})

    assert (await rebuilt(cluster))["gaps"] == []
    assert await cluster.entries(T) == entries[1:]


async def test_an_aborted_batch_stays_aborted(cluster, lost):
    entries = await written(lost, *of_producer(1), *transaction(1), abort)
    await leave(lost, entries, segments=[range(1), range(2, 3)], mirrored={0})

    assert (await rebuilt(cluster))["open_transactions"] == 0
    assert await cluster.entries(T) == entries[1:]


async def test_a_deleted_batch_does_not_return(cluster, lost):
    entries = await written(lost, *of_producer(1, producer=2), *of_producer(2))
    lost.write_manifest(T, offsets={"t": (1, 1)})
    await leave(lost, entries, segments=[range(2, 3)], mirrored=())

    await rebuilt(cluster, exit_code=1)

    stored = {coordinates_of(batch_of(entry)) for entry in await cluster.entries(T)}
    assert coordinates_of(batch_of(entries[0])) not in stored


def remove_file(lost, entry):
    """Returns a function that puts the WAL file of an entry back."""
    path = lost.wal_file(coordinates_of(batch_of(entry)).file)
    late = path.read_bytes()
    path.unlink()
    return lambda: path.write_bytes(late)


async def test_the_gap_waits_for_its_wal_file(cluster, lost):
    entries = await written(lost, *of_producer(3))
    await leave(lost, entries, segments=[range(1), range(2, 3)], mirrored={0})
    arrive = remove_file(lost, entries[1])

    row = await rebuilt(cluster, exit_code=1)
    assert (row["untiered_from"], len(row["gaps"])) == (3, 1)
    assert len(await lost.wal.scan()) == 2

    arrive()
    await cluster.json(APPLY)
    assert await cluster.entries(T) == entries[1:]


@pytest.mark.parametrize("mirrored", [{0, 1}, {0, 1, 2, 3, 4, 5, 6}], ids=["in a hole", "mirrored"])
async def test_a_later_segment_supplies_the_batches_whose_wal_files_are_missing(
    cluster, lost, mirrored
):
    plain = [client_batch(keys=[key]) for key in (b"a", b"b")]
    entries = await written(lost, *of_producer(3), *plain, *transaction(1), commit)
    entries[4] = with_append_time(entries[4])
    await leave(lost, entries, segments=[range(1), range(2, 7)], mirrored=mirrored)
    expected = await lost.materialised(entries[1:])
    for number in (2, 4, 5):
        remove_file(lost, entries[number])
    before = await lost.wal.scan()
    await cluster.json("aquifer metadata rebuild")
    assert await lost.wal.scan() == before

    for loses_database in (False, True, False):
        row = await rebuilt(cluster)
        assert (row["untiered_from"], row["next_offset"], row["gaps"]) == (1, 7, [])
        assert await lost.materialised(await cluster.entries(T)) == expected
        if loses_database:
            await cluster.lose_database()


async def test_a_repeat_does_not_append_the_batches_that_a_segment_has_supplied(cluster, lost):
    entries = await written(lost, *(client_batch(keys=[b"%d" % each]) for each in range(4)))
    await leave(lost, entries, segments=[range(1), range(2, 3)], mirrored={0, 1, 2, 3})
    remove_file(lost, entries[2])
    arrive = remove_file(lost, entries[3])
    assert (await rebuilt(cluster, exit_code=1))["untiered_from"] == 1

    arrive()
    await lost.tiered_as(T, entries[1:2])

    assert (await rebuilt(cluster))["next_offset"] == 4


@pytest.mark.parametrize(("missing", "untiered_from"), [([3], 1), ([1, 3], 4)])
async def test_it_supplies_them_for_an_old_gap_only_if_all_of_that_returns(
    cluster, lost, missing, untiered_from
):
    """Otherwise the gap's own segment could not fill the rest once brokers have run."""
    entries = await written(lost, *of_producer(4))
    await leave(lost, entries, segments=[range(1), range(3, 4)], mirrored={0, 1, 2, 3})
    lost.wal_epoch = time.time_ns() // 1_000_000
    await lost.mirrored(None, encode_floor(lost.wal_epoch - 1))
    for number in missing:
        remove_file(lost, entries[number])

    row = await rebuilt(cluster, exit_code=int(len(missing) > 1))

    assert row["untiered_from"] == untiered_from


async def test_a_gap_stays_if_the_later_segments_would_have_to_supply_too_much(
    cluster, lost, monkeypatch
):
    entries = await written(lost, *of_producer(3))
    await leave(lost, entries, segments=[range(1), range(2, 3)], mirrored={0, 1, 2})
    remove_file(lost, entries[2])
    monkeypatch.setattr(stand_ins, "MAX_BYTES", 10)

    assert len((await rebuilt(cluster, exit_code=1))["gaps"]) == 1
    assert len(await lost.wal.scan()) == 2


@pytest.mark.parametrize("end", [4, 5], ids=["in the mirror", "in the later segment"])
async def test_a_commit_is_never_turned_into_an_abort(cluster, lost, end):
    begun, continued = transaction(2)
    entries = await written(lost, begun, *of_producer(2), continued, commit)
    await leave(lost, entries, segments=[range(1), range(3, end)], mirrored={0, 4})
    remove_file(lost, entries[1])

    assert (await rebuilt(cluster, exit_code=1))["untiered_from"] == end
    assert await cluster.entries(T) == entries[end:]


async def test_a_late_segment_is_kept_although_another_spans_its_gap(cluster, lost):
    entries = await written(lost, *of_producer(3))
    await leave(lost, entries, segments=[range(1, 2)], mirrored={0, 1, 2})
    await lost.tiered_as(T, [entries[0], entries[2]])
    assert (await cluster.json("aquifer metadata rebuild"))["retire"] == 1

    lost.record_gap(range(1, 2))

    planned = await cluster.json("aquifer metadata rebuild")
    assert (planned["retire"], planned["superseded"]) == (0, 1)


async def test_a_part_of_the_gap_returns(cluster, lost):
    entries = await written(lost, *of_producer(4))
    await leave(lost, entries, segments=[range(1), range(3, 4)], mirrored={0})
    remove_file(lost, entries[1])

    for _ in range(2):
        row = await rebuilt(cluster, exit_code=1)
        assert (row["untiered_from"], len(row["gaps"])) == (2, 1)
        assert await cluster.entries(T) == entries[2:]
