"""A rebuild from a bucket that lacks both a segment and mirror objects, but has a later segment."""

import builders
import pytest
from aquifer_core.formats.batches.record_batch import patch_max_timestamp_and_type
from aquifer_core.journal.entries import batch_of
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
        made = LostCluster(cluster.store, storage.address, storage.connection)
        made.write_manifest(T)
        yield made


async def written(lost, *batches):
    """Returns the entries of batches, each in a file of its own, and of markers, which are functions of their offsets."""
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


@pytest.mark.parametrize("missing", [1, 2])
async def test_the_gap_waits_for_a_wal_file(cluster, lost, missing):
    entries = await written(lost, *of_producer(3))
    await leave(lost, entries, segments=[range(1), range(2, 3)], mirrored={0})
    path = lost.wal_file(coordinates_of(batch_of(entries[missing])).file)
    late = path.read_bytes()
    path.unlink()

    row = await rebuilt(cluster, exit_code=1)
    assert (row["untiered_from"], len(row["gaps"])) == (3, 1)

    path.write_bytes(late)
    await cluster.json(APPLY)
    assert await cluster.entries(T) == entries[1:]


@pytest.mark.parametrize("end", [4, 5], ids=["in the mirror", "in the later segment"])
async def test_a_commit_is_never_turned_into_an_abort(cluster, lost, end):
    begun, continued = transaction(2)
    entries = await written(lost, begun, *of_producer(2), continued, commit)
    await leave(lost, entries, segments=[range(1), range(3, end)], mirrored={0, 4})
    lost.wal_file(coordinates_of(batch_of(entries[1])).file).unlink()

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
    lost.wal_file(coordinates_of(batch_of(entries[1])).file).unlink()

    assert len((await rebuilt(cluster, exit_code=1))["gaps"]) == 1
    assert await cluster.entries(T) == entries[2:]
