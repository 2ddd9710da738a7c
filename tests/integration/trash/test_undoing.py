"""Deleted topics and segments return with their offsets, through the commands of docs/operate/trash.md."""

import json
import os
import re
from contextlib import AsyncExitStack

import pytest
from aquifer_broker.hosting.reconciler import Reconciler
from aquifer_broker.log import trash_keeper
from aquifer_client import GrpcRemoteLogMetadataManager
from aquifer_core.errors import AlreadyExistsError, InvalidRequestError, RemoteResourceNotFoundError
from aquifer_core.ids import KafkaUuid
from aquifer_storage.adapters.filesystem import FilesystemObjectStore
from fixtures.polling import eventually
from fixtures.stack.console import running_console
from fixtures.stack.trash_cluster import REBUILD, TIERED, Cluster


@pytest.mark.wide
async def test_a_deleted_topic_is_found_by_name_and_can_replace_its_successor(cluster):
    await cluster.create("tiered")
    await cluster.tier("tiered")
    topic_id = (await cluster.topics())["tiered"].topic_id
    await cluster.delete("tiered")

    for line in ("topics describe tiered", "why tiered"):
        asked = await cluster.run(f"aquifer {line}")
        assert topic_id in asked.err
        assert "`aquifer trash restore tiered`" in asked.err
    assert (await cluster.json("aquifer status"))["trash"]["deleted_topics"] == 1
    for options in ("--partitions 0", "--config remote.storage.enable=false"):
        await cluster.json(f"aquifer topics create tiered --topic-id={topic_id} {options}", 1)
    await cluster.create("tiered", "")
    await cluster.write("tiered", 5)
    with pytest.raises(AlreadyExistsError, match="--replace"):
        await cluster.json("aquifer trash restore tiered")
    await cluster.json("aquifer trash restore tiered --replace --yes")
    await cluster.assert_serves("tiered", range(10))

    await cluster.delete("tiered")
    with pytest.raises(InvalidRequestError, match="choose one with --topic-id"):
        await cluster.json("aquifer trash restore tiered")
    await cluster.json(f"aquifer topics create tiered --topic-id={topic_id}")
    await cluster.assert_serves("tiered", range(10))


@pytest.mark.wide
@pytest.mark.parametrize("topic", TIERED)
async def test_expired_segments_return_as_a_topic_of_their_own(cluster, topic):
    await cluster.create(topic)
    await cluster.tier(topic)
    await cluster.stop(1)  # for a second leader epoch
    await cluster.start(1)
    await cluster.tier(topic)
    await cluster.delete_records(topic, 20)
    await cluster.until_trashed(topic, 20)
    await cluster.tier(topic)
    await cluster.write(topic)

    typo = await cluster.run(f"aquifer topics alter {topic} --set retention.ms=30")

    assert typo.code == 0
    assert (
        f"warning: This deletes all 20 records of {topic} now. `aquifer trash restore {topic} --as"
        in typo.err
    )

    async def has_moved():
        """The log start rises first, and a segment gets its reason when it reaches the store's trash."""
        rows = await cluster.until_trashed(topic, 40)
        found = [(each["reason"], each["start_offset"], each["end_offset"]) for each in rows]
        return found == [("below_log_start", 0, 19), ("retention_time", 20, 39)]

    await eventually(has_moved, interval_s=0.2)
    with pytest.raises(RemoteResourceNotFoundError) as refused:
        await cluster.json(f"aquifer trash restore {topic}")
    await cluster.follow(refused.value.message)
    restored = f"{topic}-restored"
    await cluster.assert_serves(restored, range(40))
    assert not [each for each in cluster.stored(restored) if each.suffix != ".manifest"]
    await cluster.json(f"aquifer scrub {restored}")
    await cluster.until_errors()

    await cluster.wait_for_manifest(lambda found: restored in json.dumps(found["topics"]))
    await cluster.stop_all()
    cluster.lose_disks(1)
    await cluster.lose_database()
    await cluster.json(REBUILD)
    await cluster.start(1)
    await cluster.assert_serves(restored, range(40))

    await cluster.delete(restored)
    await cluster.json("aquifer trash empty --yes")
    await eventually(lambda: not cluster.stored(restored) and not cluster.stored(topic))


@pytest.mark.wide
async def test_a_restored_topic_skips_what_the_trash_lacks(cluster):
    await cluster.create("tiered")
    for _ in range(3):
        await cluster.tier("tiered")
    await cluster.json("aquifer topics alter tiered --set local.retention.ms=1")
    await eventually(
        lambda: cluster.nodes[1].services.logs.find("tiered", 0).local_log_start_offset == 30
    )
    options = "--set remote.storage.enable=false --set remote.log.delete.on.disable=true"
    left = await cluster.run(f"aquifer topics alter tiered {options}")
    assert "This deletes all 30 records" in left.err
    [row] = await cluster.until_trashed("tiered", 30)
    assert row["reason"] == "tiering_disabled"
    sorted(cluster.store.glob("tiered-*/0/*.log"))[1].unlink()

    done = await cluster.json("aquifer trash restore tiered --as back", exit_code=1)

    assert done["partitions"][0]["gaps"] == ["10-19"]
    assert done["failures"] == ["offsets 10-19 of partition 0: its data is not in the store"]
    values = await cluster.read("back", 20)
    assert values == [b"%d" % each for each in (*range(10), *range(20, 30))]
    await cluster.until_errors()


async def _store_unlisted(cluster, topic):
    """Stores the data of a segment without its manifest, as a replica of the bucket may have it. Returns its path."""
    [folder] = cluster.store.glob(f"{topic}-*/0")
    path = folder / f"{20:020d}-{KafkaUuid.random()}.log"
    objects = FilesystemObjectStore(cluster.store)
    await objects.put(str(path.relative_to(cluster.store)), b"records")
    await objects.close()
    return path


@pytest.mark.wide
@pytest.mark.parametrize("topic", ["tiered", "coordinated"])
async def test_erasing_a_topic_takes_data_without_a_manifest_and_spares_what_others_use(
    cluster, topic
):
    await cluster.create(topic)
    await cluster.tier(topic)
    await cluster.tier(topic)
    await cluster.delete_records(topic, 10)
    await cluster.until_trashed(topic, 10)
    unlisted = await _store_unlisted(cluster, topic)
    foreign = unlisted.with_name(f"{30:020d}-{KafkaUuid.random()}.log")
    foreign.write_bytes(b"of another plugin")
    await cluster.json(f"aquifer trash restore {topic} --as back")
    await cluster.delete(topic)

    await cluster.json(f"aquifer trash empty {topic} --yes")

    await eventually(lambda: not unlisted.exists())
    async with AsyncExitStack() as stack:
        metadata = GrpcRemoteLogMetadataManager()
        stack.push_async_callback(metadata.close)
        await metadata.configure({"endpoints": cluster._addresses["metadata"]})

        async def is_finished():
            return not [each async for each in metadata.list_partition_deletions()]

        await eventually(is_finished)
    assert foreign.exists()
    assert len(list(unlisted.parent.glob(f"{0:020d}-*.log"))) == 1
    await cluster.assert_serves("back", range(10))


@pytest.mark.wide
async def test_a_topic_can_opt_out_and_the_rest_shows_in_cost_and_console(cluster):
    await cluster.create("private", "--tiered --config aquifer.trash.enable=false")
    await cluster.create("tiered")
    for topic in ("private", "tiered"):
        await cluster.tier(topic)
        await cluster.tier(topic)
        await cluster.delete_records(topic, 10)
    await eventually(lambda: len(list(cluster.store.glob("private-*/0/*.log"))) == 1)
    await cluster.until_trashed("tiered", 10)
    for topic in ("private", "tiered"):
        await cluster.delete(topic)

    await eventually(lambda: not cluster.stored("private") and not cluster.on_disks("private"))
    [cost] = (await cluster.json("aquifer cost"))["trash"]
    assert (cost["topic"], cost["segments"]) == ("tiered", 2)
    assert cost["store_cost"] > 0
    endpoints = {name: cluster.address(name) for name in ("metadata", "storage", "manager")}
    async with running_console(endpoints) as visitor:
        page = await visitor.until("/trash", "Deleted topics 1", "tiered below log start 1 10")
    assert "private" not in page.text
    assert (await cluster.run("aquifer trash empty")).code == 2


@pytest.mark.wide
async def test_a_terminal_is_asked_first(cluster):
    await cluster.create("classic")
    await cluster.write("classic")

    async def typed(answer, line):
        ours, theirs = os.openpty()
        try:
            os.write(ours, answer)
            return await cluster.run(line, stdin=os.ttyname(theirs))
        finally:
            os.close(ours)
            os.close(theirs)

    refused = await typed(b"n\n", "aquifer topics alter classic --set retention.ms=30")
    assert refused.code == 1
    assert "This deletes all 10 records of classic now. That cannot be undone." in refused.err
    assert "retention.ms" not in (await cluster.topics())["classic"].configs
    harmless = await typed(b"n\n", "aquifer topics alter classic --set retention.ms=1h")
    assert (harmless.code, harmless.err) == (0, "")
    compacting = await typed(b"n\n", "aquifer topics alter classic --set cleanup.policy=compact")
    assert "Compaction then deletes each of the 10 records" in compacting.err
    deleted = await typed(b"y\n", "aquifer topics delete classic")
    assert deleted.code == 0
    assert re.search(r"all 10 records.*can bring them back for 1d", " ".join(deleted.err.split()))


@pytest.mark.wide
async def test_a_topic_leaves_the_trash_when_its_time_is_up(tmp_path, metadata_dsn, monkeypatch):
    monkeypatch.setattr(trash_keeper, "_INTERVAL_S", 0.2)
    async with Cluster(tmp_path, metadata_dsn, linked=True, undelete_grace_s=2) as cluster:
        await cluster.start(1)
        await cluster.create("tiered")
        await cluster.tier("tiered")
        await cluster.tier("tiered")
        await cluster.delete_records("tiered", 10)
        await eventually(lambda: len(list(cluster.store.glob("tiered-*/0/*.manifest"))) == 1)

        await cluster.delete("tiered")

        await eventually(lambda: not cluster.stored("tiered") and not cluster.on_disks("tiered"))


@pytest.mark.wide
async def test_a_store_that_is_older_than_the_trash_has_one(tmp_path, metadata_dsn):
    """As after the loss of an upgraded cluster's database, which leaves one that looks new."""
    marker = tmp_path / "store/_aquifer/store.json"
    marker.parent.mkdir(parents=True)
    marker.write_text('{"format_version": 1, "store_id": "old"}')

    async with Cluster(tmp_path, metadata_dsn, linked=True, undelete_grace_s=None) as cluster:
        await cluster.start(1)
        trash = (await cluster.json("aquifer status"))["trash"]

    assert (trash["grace_ms"], trash["notice"]) == (86_400_000, None)


@pytest.mark.wide
async def test_a_broker_that_missed_tiering_going_off_and_on_copies_its_log_again(
    cluster, monkeypatch
):
    await cluster.create("tiered")
    await cluster.tier("tiered")
    await cluster.tier("tiered")
    await cluster.json("aquifer topics alter tiered --set remote.log.delete.on.disable=true")
    services = cluster.nodes[1].services
    log = services.logs.find("tiered", 0)

    async def never_untiered(reconciler, due, apply=Reconciler._apply_topics, **options):
        if reconciler._view is (view := cluster.nodes[1].view):
            await eventually(
                lambda: view.topic("tiered").configs["remote.storage.enable"] == "true"
            )
        await apply(reconciler, due, **options)

    monkeypatch.setattr(Reconciler, "_apply_topics", never_untiered)
    await cluster.json("aquifer topics alter tiered --set remote.storage.enable=false")
    await cluster.until_trashed("tiered", 20)
    enable = "aquifer topics alter tiered --set remote.storage.enable=true"
    await eventually(lambda: cluster.json(f"{enable} --set local.retention.ms=1"))

    await eventually(lambda: log.local_log_start_offset == 20)
    assert len(list(cluster.store.glob("tiered-*/0/*.manifest"))) == 2
    await cluster.assert_serves("tiered", range(20))
