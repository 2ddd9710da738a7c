"""`aquifer trash restore --as` returns exactly the records between a log's two starts, wherever they are stored."""

import dataclasses

import pytest
from aquifer_admin.trash import requests
from aquifer_core.errors import PreconditionError, RemoteResourceNotFoundError, UnavailableError
from aquifer_core.runtime import patience
from aquifer_metadata.adapters.postgres.remote_log import fates
from aquifer_storage.adapters.filesystem import FilesystemObjectStore
from aquifer_storage.domain.ports import Surcharge
from fixtures.broker.node import bootstrap
from fixtures.clients.wire_transactions import WireProducer, read_committed
from fixtures.polling import eventually
from fixtures.stack.read_replica import EARLIEST, LATEST
from fixtures.stack.trash_cluster import REBUILD, TIERED, Cluster

DISABLE = "--set remote.storage.enable=false --set remote.log.delete.on.disable=true"


async def assert_restores(cluster, topic, offsets):
    name = f"{topic}-from-{offsets.start}"
    await cluster.until_trashed(topic, len(offsets))
    await cluster.json(f"aquifer trash restore {topic} --as {name}")
    await cluster.assert_serves(name, offsets)
    assert not (await cluster.json(f"aquifer trash list {topic}"))["segments"]


@pytest.mark.wide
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
    await cluster.wait_for_manifest(
        lambda found: any(each["start_offset"] for each in found["kept_starts"])
    )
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
@pytest.mark.parametrize("topic", TIERED)
async def test_a_transaction_that_aborted_before_the_log_start_stays_hidden(cluster, topic):
    await cluster.create(topic)
    await cluster.produce(topic, [b"plain"])
    producer = WireProducer(cluster.nodes[1].port("PLAINTEXT"), "ended", 1)
    assert not await producer.init()
    await producer.send(topic, b"aborted")
    assert not await producer.end(commit=False)
    await cluster.side(topic).until_offset(LATEST, 3, isolation=1)
    await cluster.produce(topic, [b"deleted", b"live"])
    await cluster.delete_records(topic, 4)

    await cluster.json(f"aquifer trash restore {topic} --as back")

    await cluster.side("back").until_offset(LATEST, 4, isolation=1)
    assert await read_committed(bootstrap(cluster.nodes[1]), "back") == [b"plain", b"deleted"]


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


@pytest.mark.wide
async def test_erasing_says_if_the_store_cannot_be_asked_what_it_keeps(cluster, monkeypatch):
    async def denied(*_):
        raise UnavailableError("access is denied")

    await cluster.create("tiered")
    await cluster.delete("tiered")
    monkeypatch.setattr(FilesystemObjectStore, "surcharges", denied)

    done = await cluster.json("aquifer trash empty tiered --yes")

    assert "is unknown (not verified: access is denied" in done["kept_by_store"]


@pytest.mark.wide
async def test_a_restore_waits_for_the_segments_of_disabled_tiering(cluster, monkeypatch):
    await cluster.create("tiered")
    await cluster.tier("tiered")
    await cluster.tier("tiered")
    await cluster.stop(1, "manager")
    await cluster.json(f"aquifer topics alter tiered {DISABLE}")

    with monkeypatch.context() as patch:
        patch.setattr(patience, "_PATIENCE_S", 0.1)
        with pytest.raises(PreconditionError, match="only 2 deleted segments that a manager"):
            await cluster.json("aquifer trash restore tiered --as back")
    await cluster.start(1)
    await cluster.json("aquifer trash restore tiered --as back")

    await cluster.assert_serves("back", range(20))


async def _delete_while_untiered(cluster, offset):
    """Leaves offsets 0-9 in the trash and 0-19 on the disk, and deletes those below an offset."""
    await cluster.create("t", "--tiered")
    await cluster.tier("t")
    await cluster.write("t")
    await cluster.json(f"aquifer topics alter t {DISABLE}")
    await cluster.until_trashed("t", 10)
    await cluster.delete_records("t", offset)


async def _tier_again(cluster):
    alter = "aquifer topics alter t --set remote.storage.enable=true"
    await eventually(lambda: cluster.json(alter), interval_s=0.2)
    await cluster.tier("t")


async def _rebuild_from_the_manifest(cluster, offset):
    """The bucket's copy of the kept starts lags behind the manifest's summary."""
    await cluster.wait_for_manifest(
        lambda found: any(each["steps"][-1][1] == offset for each in found["kept_starts"])
    )
    await cluster.stop_all()
    await cluster.lose_database()
    await cluster.json(REBUILD)
    await cluster.start(1)


async def test_an_untiered_deletion_stays_final_through_a_rebuild(cluster):
    await _delete_while_untiered(cluster, 15)
    await _rebuild_from_the_manifest(cluster, 15)

    await _tier_again(cluster)

    await assert_restores(cluster, "t", range(10))
    await cluster.assert_serves("t", range(15, 30))


@pytest.mark.wide
@pytest.mark.parametrize("name", ["t", ""])
@pytest.mark.parametrize("is_rebuilt", [False, True])
async def test_records_that_were_erased_while_untiered_do_not_return_from_the_disk(
    cluster, monkeypatch, name, is_rebuilt
):
    monkeypatch.setattr(fates, "_CONFIRMATION_MS", 0)
    await _delete_while_untiered(cluster, 5)
    if is_rebuilt:
        await _rebuild_from_the_manifest(cluster, 5)

    await cluster.json(f"aquifer trash empty {name} --yes")

    await _tier_again(cluster)
    await cluster.delete_records("t", 8)
    await assert_restores(cluster, "t", range(5, 8))


@pytest.mark.wide
async def test_disabling_tiering_says_that_untiered_records_leave_the_trash(cluster):
    await cluster.create("tiered")
    await cluster.json("aquifer partitions pause tiered --reason test")
    await cluster.write("tiered")
    await cluster.delete_records("tiered", 7)
    await cluster.until_trashed("tiered", 7)

    done = await cluster.run(f"aquifer topics alter tiered {DISABLE}")

    assert "can end the grace period of 7 deleted records" in " ".join(done.err.split())


@pytest.mark.wide
@pytest.mark.parametrize("restored_earlier", [0, 2])
@pytest.mark.parametrize("late", ["", "retention_time", "retention_time below_log_start"])
async def test_a_restore_of_one_reason_leaves_the_other_records_restorable(
    cluster, monkeypatch, late, restored_earlier
):
    """The segments of the `late` reasons reach the trash just after the command has listed it.

    An earlier restore into a topic of the same name has taken `restored_earlier` records.
    """
    read_trash = requests.read_trash

    async def read_too_early(*args):
        monkeypatch.setattr(requests, "read_trash", read_trash)
        trash = await read_trash(*args)
        arrived = [row for row in trash.segments if row.reason not in late.split()]
        return dataclasses.replace(trash, segments=arrived)

    await cluster.create("coordinated")
    await cluster.tier("coordinated")
    if restored_earlier:
        await cluster.delete_records("coordinated", restored_earlier)
        await cluster.json("aquifer trash restore coordinated --as newer")
        await cluster.json("aquifer topics delete newer --yes")
    await cluster.json("aquifer topics alter coordinated --set retention.ms=1 --yes")
    await cluster.json("aquifer partitions run-task coordinated 0 expiration")
    await cluster.until_trashed("coordinated", 10 - restored_earlier)
    await cluster.json("aquifer topics alter coordinated --set retention.ms=-1")
    await cluster.tier("coordinated")
    await cluster.delete_records("coordinated", 15)
    await cluster.until_trashed("coordinated", 15 - restored_earlier)
    monkeypatch.setattr(requests, "read_trash", read_too_early)

    await cluster.json("aquifer trash restore coordinated --as newer --reason below_log_start")
    await cluster.json("aquifer trash restore coordinated --as older --reason retention_time")

    await cluster.assert_serves("older", range(restored_earlier, 10))
    await cluster.assert_serves("newer", range(10, 15))


@pytest.mark.wide
@pytest.mark.parametrize("other", ["--reason retention_time", ""])
async def test_a_restore_is_not_passed_off_as_one_of_other_reasons(cluster, other):
    await cluster.create("coordinated")
    await cluster.tier("coordinated")
    await cluster.delete_records("coordinated", 10)
    await cluster.until_trashed("coordinated", 10)
    restore = "aquifer trash restore coordinated --as back"
    first = await cluster.json(f"{restore} --reason below_log_start")

    refused = await cluster.run(f"{restore} {other}")

    assert refused.code == 1
    assert "a restore with --reason below_log_start" in " ".join(refused.err.split())
    repeated = await cluster.json(f"{restore} --reason below_log_start")
    assert repeated["topic_id"] == first["topic_id"]


@pytest.mark.wide
@pytest.mark.parametrize("end", [17, 20], ids=["in place", "in the store's trash"])
async def test_a_final_deletion_between_two_others_does_not_return(cluster, end):
    await cluster.create("tiered")
    await cluster.write("tiered")
    await cluster.tier("tiered")
    await cluster.delete_records("tiered", 3)
    await cluster.json("aquifer topics alter tiered --set aquifer.trash.enable=false")
    await cluster.delete_records("tiered", 12)
    await cluster.json("aquifer topics alter tiered --unset aquifer.trash.enable")
    await cluster.delete_records("tiered", end)
    await eventually(lambda: end < 20 or not list(cluster.store.glob("tiered-*/0/*.manifest")))

    await cluster.json("aquifer trash restore tiered --as back")

    offsets = [*range(3), *range(12, end)]
    assert await cluster.read("back", len(offsets)) == [b"%d" % each for each in offsets]
    assert not (await cluster.json("aquifer trash list"))["segments"]
    assert len(list(cluster.store.glob("tiered-*/0/*.log"))) == (end < 20)


@pytest.mark.wide
async def test_what_was_deleted_before_tiering_began_does_not_return(cluster):
    await cluster.create("classic")
    await cluster.write("classic")
    await cluster.delete_records("classic", 4)
    await cluster.json("aquifer topics alter classic --set remote.storage.enable=true")
    await cluster.tier("classic")

    await cluster.delete_records("classic", 7)

    await assert_restores(cluster, "classic", range(4, 7))


@pytest.mark.wide
async def test_opting_out_later_does_not_hide_the_segments_of_disabled_tiering(cluster):
    await cluster.create("tiered", "--tiered --config local.retention.bytes=1")
    await cluster.tier("tiered")
    await cluster.write("tiered")
    log = cluster.nodes[1].services.partitions.get("tiered", 0).log
    await eventually(lambda: log.local_log_start_offset == 10)
    await cluster.json("aquifer topics alter tiered --unset local.retention.bytes")
    await cluster.tier("tiered")
    await cluster.json(f"aquifer topics alter tiered {DISABLE}")
    await cluster.until_trashed("tiered", 30)
    enable = "--set remote.storage.enable=true --set aquifer.trash.enable=false"
    await eventually(lambda: cluster.json(f"aquifer topics alter tiered {enable}"), interval_s=0.2)
    await cluster.tier("tiered")

    await cluster.json("aquifer trash restore tiered --as back")

    await cluster.assert_serves("back", range(30))


@pytest.mark.wide
async def test_switching_tiering_off_and_on_makes_no_live_record_final(cluster):
    await cluster.create("tiered")
    await cluster.tier("tiered")
    await cluster.json(f"aquifer topics alter tiered {DISABLE}")
    await eventually(lambda: not list(cluster.store.glob("tiered-*/0/*.manifest")))
    await cluster.json("aquifer trash empty tiered --yes")
    enable = "aquifer topics alter tiered --set remote.storage.enable=true"
    await eventually(lambda: cluster.json(enable), interval_s=0.2)
    await cluster.tier("tiered")

    await cluster.delete_records("tiered", 15)

    await assert_restores(cluster, "tiered", range(15))


@pytest.mark.wide
async def test_what_was_deleted_while_tiering_was_off_does_not_return(cluster):
    await cluster.create("tiered")
    await cluster.tier("tiered")
    await cluster.json(f"aquifer topics alter tiered {DISABLE}")
    await eventually(lambda: not list(cluster.store.glob("tiered-*/0/*.manifest")))
    await cluster.write("tiered")
    await cluster.delete_records("tiered", 15)
    enable = "aquifer topics alter tiered --set remote.storage.enable=true"
    await eventually(lambda: cluster.json(enable), interval_s=0.2)
    await cluster.tier("tiered")
    await cluster.delete_records("tiered", 25)

    [back] = (await cluster.json("aquifer trash restore tiered --as back"))["partitions"]

    assert (back["start_offset"], back["end_offset"]) == (0, 24)
    await cluster.side("back").until_offset(LATEST, 25)
    kept = [b"%d" % each for each in (*range(10), *range(15, 25))]
    assert await read_committed(bootstrap(cluster.nodes[1]), "back") == kept


@pytest.mark.wide
@pytest.mark.parametrize("is_emptied", [True, False])
async def test_a_deletion_while_tiering_is_off_does_not_return_once_it_is_on_again(
    cluster, is_emptied
):
    """The earlier segment has the first ten records. It stays in the trash on its own terms."""
    await cluster.create("tiered")
    await cluster.tier("tiered")
    await cluster.json(f"aquifer topics alter tiered {DISABLE} --yes")
    await cluster.until_trashed("tiered", 10)
    if is_emptied:
        await cluster.json("aquifer trash empty tiered --yes")
    await cluster.delete_records("tiered", 6)

    await eventually(
        lambda: cluster.json("aquifer topics alter tiered --set remote.storage.enable=true")
    )
    await cluster.tier("tiered")

    if is_emptied:
        assert not (await cluster.json("aquifer trash list tiered"))["segments"]
        await cluster.delete_records("tiered", 8)
        await assert_restores(cluster, "tiered", range(6, 8))
    else:
        await cluster.json("aquifer trash restore tiered --as back")
        await cluster.assert_serves("back", range(10))
