"""A rebuild from a bucket that lacks both a segment and mirror objects, but has a later segment."""

import builders
import pytest
from aquifer_core.cluster_metadata.recovery import EPOCH_GAP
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
        client_batch(keys=[b"a"]),
        *of_producer(1, producer=2, transactional=True),
        lambda offset: marker(offset, 2, commit=True),
        client_batch(keys=[b"b"]),
        last,
    )
    entries[2], entries[5] = (
        with_append_time(placed(batch_of(entries[other]), offset))
        for offset, other in ((2, 5), (5, 2))
    )
    await leave(lost, entries, segments=[range(1), range(2, 7)], mirrored={0})

    assert (await rebuilt(cluster))["gaps"] == []
    assert await cluster.entries(T) == entries[1:]


async def test_the_last_batch_of_a_producer_is_appended(cluster, lost):
    entries = await written(lost, *of_producer(2), *of_producer(1, producer=2))
    await leave(lost, entries, segments=[range(1), range(2, 3)], mirrored={0})

    await rebuilt(cluster, exit_code=1)

    assert await cluster.entries(T) == [entries[2], placed(batch_of(entries[1]), 3, 2 * EPOCH_GAP)]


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


async def test_a_commit_in_the_later_segment_is_never_turned_into_an_abort(cluster, lost):
    first, second = of_producer(2)
    entries = await written(
        lost,
        *of_producer(1, producer=2, transactional=True),
        first,
        second,
        lambda offset: marker(offset, 2, commit=True),
    )
    await leave(lost, entries, segments=[range(1), range(2, 4)], mirrored={0})

    assert (await rebuilt(cluster, exit_code=1))["untiered_from"] == 4
