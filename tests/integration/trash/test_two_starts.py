"""`aquifer trash restore --as` returns exactly the records between a log's two starts, wherever they are stored."""

import pytest
from aquifer_core.errors import RemoteResourceNotFoundError
from aquifer_storage.adapters.filesystem import FilesystemObjectStore
from aquifer_storage.domain.ports import Surcharge
from fixtures.broker.node import bootstrap
from fixtures.clients.wire_transactions import WireProducer, read_committed
from fixtures.stack.read_replica import EARLIEST, LATEST
from fixtures.stack.trash_cluster import REBUILD, TIERED, Cluster


async def assert_restores(cluster, topic, offsets):
    name = f"{topic}-from-{offsets.start}"
    await cluster.until_trashed(topic, len(offsets))
    await cluster.json(f"aquifer trash restore {topic} --as {name}")
    await cluster.assert_serves(name, offsets)
    assert not (await cluster.json(f"aquifer trash list {topic}"))["segments"]


async def test_deleted_records_return_from_inside_a_segment_and_from_before_the_roll(cluster):
    for topic in TIERED:
        await cluster.create(topic)
        await cluster.tier(topic)
        await cluster.write(topic)

        await cluster.delete_records(topic, 3)
        await assert_restores(cluster, topic, range(3))
        await cluster.delete_records(topic, 17)
        await assert_restores(cluster, topic, range(3, 17))

        await cluster.assert_serves(topic, range(17, 20))
    await cluster.until_errors()


@pytest.mark.wide
@pytest.mark.parametrize("topic", TIERED)
@pytest.mark.parametrize("event", ["restart", "rebuild"])
async def test_untiered_records_outlive(cluster, topic, event):
    await cluster.create(topic)
    await cluster.tier(topic)
    await cluster.write(topic)
    await cluster.delete_records(topic, 17)
    await cluster.wait_for_manifest(lambda found: found["topics"])

    await cluster.stop_all()
    if event == "rebuild":
        await cluster.lose_database()
        await cluster.json(REBUILD)
    await cluster.start(1)

    await cluster.side(topic).until_offset(EARLIEST, 17)
    await assert_restores(cluster, topic, range(17))


@pytest.mark.wide
@pytest.mark.parametrize("topic", ["tiered", "coordinated"])
async def test_erased_records_stay_erased_through_a_rebuild(cluster, topic):
    await cluster.create(topic)
    await cluster.tier(topic)
    await cluster.delete_records(topic, 4)
    await cluster.json(f"aquifer trash empty {topic} --yes")
    await cluster.wait_for_manifest(lambda found: found["kept_starts"])
    await cluster.delete_records(topic, 7)

    await cluster.stop_all()
    await cluster.lose_database()
    await cluster.json(REBUILD)
    await cluster.start(1)

    await cluster.side(topic).until_offset(EARLIEST, 7)
    await assert_restores(cluster, topic, range(4, 7))


@pytest.mark.wide
@pytest.mark.parametrize("topic", TIERED)
@pytest.mark.parametrize("commit", [True, False])
async def test_a_transaction_that_the_log_start_cuts_keeps_its_outcome(cluster, topic, commit):
    await cluster.create(topic)
    await cluster.produce(topic, [b"plain"])
    producer = WireProducer(cluster.nodes[1].port("PLAINTEXT"), "cut", 1)
    assert not await producer.init()
    await producer.send(topic, b"deleted")
    await producer.send(topic, b"live")
    assert not await producer.end(commit=commit)
    await cluster.side(topic).until_offset(LATEST, 4, isolation=1)
    await cluster.delete_records(topic, 2)

    await cluster.json(f"aquifer trash restore {topic} --as back")

    # An aborted transaction gets its marker again.
    await cluster.side("back").until_offset(LATEST, 2 if commit else 3, isolation=1)
    found = await read_committed(bootstrap(cluster.nodes[1]), "back")
    assert found == [b"plain", *[b"deleted"] * commit]


@pytest.mark.wide
async def test_records_inside_a_segment_leave_the_trash_when_their_time_is_up(
    tmp_path, metadata_dsn
):
    async with Cluster(tmp_path, metadata_dsn, linked=True, undelete_grace_s=2) as cluster:
        await cluster.start(1)
        await cluster.create("coordinated")
        await cluster.tier("coordinated")

        await cluster.delete_records("coordinated", 5)

        await cluster.until_trashed("coordinated", 0)
        with pytest.raises(RemoteResourceNotFoundError):
            await cluster.json("aquifer trash restore coordinated --as back")
        await cluster.assert_serves("coordinated", range(5, 10))


@pytest.mark.wide
async def test_erasing_needs_a_match_and_says_what_the_store_keeps(cluster, monkeypatch):
    async def versioned(*_):
        return {Surcharge.VERSIONING: "the bucket keeps versions"}

    await cluster.create("tiered")
    await cluster.tier("tiered")
    await cluster.delete_records("tiered", 4)
    with pytest.raises(RemoteResourceNotFoundError, match="nothing was erased"):
        await cluster.json("aquifer trash empty teired --yes")
    await cluster.until_trashed("tiered", 4)
    monkeypatch.setattr(FilesystemObjectStore, "surcharges", versioned)

    done = await cluster.run("aquifer trash empty tiered --yes")

    assert done.code == 0
    assert "still has the data: the bucket keeps versions" in " ".join(
        (done.out + done.err).split()
    )
    await cluster.until_trashed("tiered", 0)
    await cluster.assert_serves("tiered", range(4, 10))
