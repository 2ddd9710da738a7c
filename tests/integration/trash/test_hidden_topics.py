"""What protects a live topic also protects one in the trash."""

import asyncio
import json
import shutil

import pytest
from aquifer_admin.recovery import deleted_topic
from aquifer_broker.log.trash_keeper import TrashKeeper
from aquifer_broker.tiering.copy import broker_log_service
from aquifer_broker.tiering.copy.broker_log_service import BrokerLogs
from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from aquifer_core.errors import InvalidRequestError, PreconditionError, UnavailableError
from aquifer_metadata.adapters.postgres.trash.store import SqlTrashStore
from confluent_kafka import Consumer
from fixtures.clients.kafka_clients import in_thread, poll_messages
from fixtures.polling import eventually
from fixtures.stack.trash_cluster import KINDS, REBUILD


@pytest.mark.wide
async def test_deleted_topics_move_off_a_drained_broker_beside_their_namesakes(cluster):
    for topic in KINDS:
        await cluster.create(topic)
        await cluster.write(topic)
        await cluster.delete(topic)
    await cluster.create("classic")
    await cluster.write("classic", 5)
    await cluster.start(2)

    await cluster.json("aquifer brokers drain 1 --apply")
    await cluster.stop(1)
    cluster.lose_disks(1)
    await cluster.json("aquifer brokers remove 1")

    await cluster.assert_serves("classic", range(5))
    for topic in KINDS:
        await cluster.json(f"aquifer trash restore {topic} --replace --yes")
        await cluster.assert_serves(topic, range(10))
        assert (await cluster.topics())[topic].configs[EXPIRATION_PAUSED] == "true"
    await cluster.until_errors()


@pytest.mark.wide
async def test_a_drain_after_a_rebuild_waits_for_the_deleted_topics(cluster, monkeypatch):
    for topic in ("classic", "coordinated"):
        await cluster.create(topic)
        await cluster.write(topic)
        await cluster.delete(topic)
    await cluster.start(2)
    await cluster.wait_for_manifest(lambda found: len(found["deleted_topics"]) == 2)
    await cluster.stop_all()
    await cluster.lose_database()
    await cluster.json(REBUILD)
    with monkeypatch.context() as patch:
        patch.setattr(SqlTrashStore, "hide_saved", lambda _: asyncio.sleep(0))
        await cluster.start(1, 2)
        early = await cluster.run("aquifer brokers drain 1")
    assert early.code == 1
    assert "has no replicas" not in early.out
    assert "logs of topic 'classic'" in " ".join(early.err.split())

    await cluster.json("aquifer brokers drain 1 --apply")
    await cluster.stop(1)
    cluster.lose_disks(1)
    await cluster.json("aquifer brokers remove 1")
    await cluster.json("aquifer trash restore classic")
    await cluster.assert_serves("classic", range(10))


@pytest.mark.wide
async def test_a_replaced_disk_gets_its_deleted_topics_again(cluster):
    await cluster.start(2)
    await cluster.create("classic", "--replication-factor 2")
    await cluster.write("classic")
    await cluster.delete("classic")

    async def is_in_sync():
        status = await cluster.json("aquifer status")
        return all(each["code"] != "partition_under_replicated" for each in status["findings"])

    for broker_id in (1, 2):
        await cluster.stop(broker_id)
        cluster.lose_disks(broker_id)
        await cluster.start(broker_id)
        await eventually(is_in_sync, interval_s=0.2)

    await cluster.json("aquifer trash restore classic")
    await cluster.assert_serves("classic", range(10))


@pytest.mark.wide
@pytest.mark.parametrize("topic", ["tiered", "diskless", "coordinated"])
async def test_a_deleted_topic_tiers_its_last_records(cluster, topic):
    limit = "local.retention.ms" if topic == "tiered" else "segment.ms"
    await cluster.create(topic, f"{KINDS[topic]} --config {limit}=5000")
    await cluster.write(topic)

    await cluster.delete(topic)

    await eventually(lambda: list(cluster.store.glob(f"{topic}-*/0/*.manifest")))


@pytest.mark.wide
async def test_replacing_a_topic_waits_for_its_consumers_to_stop(cluster):
    await cluster.create("classic")
    await cluster.write("classic")
    await cluster.delete("classic")
    await cluster.create("classic")
    await cluster.write("classic", 5)
    consumer = Consumer(
        cluster._client() | {"group.id": "running", "auto.offset.reset": "earliest"}
    )
    try:
        consumer.subscribe(["classic"])
        await in_thread(lambda: poll_messages(consumer, 5))

        with pytest.raises(PreconditionError, match=r"'running'.*stop those consumers"):
            await cluster.json("aquifer trash restore classic --replace --yes")
    finally:
        await in_thread(consumer.close)

    await cluster.json("aquifer trash restore classic --replace --yes")
    await cluster.assert_serves("classic", range(10))


@pytest.mark.wide
@pytest.mark.parametrize("suffix", ["log", "manifest"])
async def test_a_restore_fails_if_the_store_has_lost_a_segment(cluster, suffix):
    await cluster.create("coordinated")
    await cluster.tier("coordinated")
    await cluster.delete("coordinated")
    next(cluster.store.glob(f"coordinated-*/0/*.{suffix}")).unlink()

    done = await cluster.run("aquifer trash restore coordinated")

    assert done.code == 1
    assert "the store lacks 1 range of offsets" in done.err


@pytest.mark.wide
@pytest.mark.parametrize("topic", ["diskless", "coordinated"])
@pytest.mark.parametrize("is_rebuilt", [False, True])
async def test_a_lost_wal_file_fails_status_and_its_remedy_spares_the_namesake(
    cluster, topic, is_rebuilt
):
    await cluster.create(topic)
    await cluster.write(topic, 5)
    lost = [each for each in cluster.store.glob("wal/**/*") if each.is_file()]
    await cluster.write(topic, 5)
    hidden = cluster.nodes[1].services.partitions.get(topic, 0).topic_id_partition
    await cluster.delete(topic)
    await cluster.create(topic, "--tiered")
    await cluster.tier(topic)
    await cluster.wait_for_manifest(lambda found: found["deleted_topics"] and found["topics"])
    await cluster.stop_all()
    for each in lost:
        each.unlink()
    await cluster.restart_storage()  # Its cache has the file.
    if is_rebuilt:
        await cluster.lose_database()
        await cluster.run(REBUILD)
    await cluster.start(1)
    partitions = cluster.nodes[1].services.partitions
    await eventually(lambda: (found := partitions.find(hidden)) and found.is_leader)
    await eventually(lambda: partitions.find(hidden).log.high_watermark == 10)
    await partitions.find(hidden).log.roll_active()

    async def error():
        findings = json.loads((await cluster.run("aquifer status --json")).out)["findings"]
        return [each for each in findings if each["severity"] == "error"]

    [finding] = await eventually(error, interval_s=0.2)
    assert f"{topic}-0 in the trash" in finding["cause"]
    await cluster.json(f"aquifer why {topic} --topic-id={hidden.topic_id}")
    await cluster.follow(finding["remedy"])

    await cluster.until_errors()
    await eventually(lambda: list(cluster.store.glob(f"{topic}-{hidden.topic_id}/0/*.manifest")))
    await cluster.assert_serves(topic, range(10))
    assert not (await cluster.topics())[topic].gaps
    await cluster.json(f"aquifer trash restore {topic} --replace --yes", exit_code=1)
    assert await cluster.side(topic).values(range(5, 10)) == [b"5", b"6", b"7", b"8", b"9"]


@pytest.mark.wide
async def test_a_paused_partition_in_the_trash_is_resumed_beside_its_namesake(cluster):
    await cluster.create("tiered")
    await cluster.json("aquifer partitions pause tiered 0 --reason test")
    await cluster.delete("tiered")
    await cluster.create("tiered")

    async def remedies():
        findings = (await cluster.json("aquifer status"))["findings"]
        return [each["remedy"] for each in findings if each["code"] == "tiering_paused"]

    [remedy] = await eventually(remedies, interval_s=0.2)
    await cluster.follow(remedy)

    assert not await remedies()


@pytest.mark.wide
async def test_a_restore_fails_if_it_cannot_look_for_the_segments(cluster, monkeypatch):
    async def refused(*_):
        raise UnavailableError("the store is down")

    await cluster.create("tiered")
    await cluster.delete("tiered")
    monkeypatch.setattr(deleted_topic, "_not_stored", refused)

    await cluster.json("aquifer trash restore tiered", exit_code=1)

    assert "tiered" in await cluster.topics()


@pytest.mark.wide
@pytest.mark.parametrize("topic", ["diskless", "coordinated"])
async def test_a_restore_fails_if_the_store_has_lost_a_wal_file(cluster, topic):
    await cluster.create(topic)
    await cluster.write(topic, 5)
    lost = [each for each in cluster.store.glob("wal/**/*") if each.is_file()]
    await cluster.write(topic, 5)
    await cluster.delete(topic)
    for each in lost:
        each.unlink()

    done = await cluster.run(f"aquifer trash restore {topic}")

    assert done.code == 1
    assert "WAL file" in " ".join(done.err.split())


@pytest.mark.wide
async def test_a_lost_segment_is_accepted_in_the_trash(cluster):
    await cluster.create("coordinated")
    for _ in range(3):
        await cluster.tier("coordinated")
    topic_id = (await cluster.topics())["coordinated"].topic_id
    await cluster.delete("coordinated")
    await cluster.stop_all()
    sorted(cluster.store.glob("coordinated-*/0/*.log"))[1].unlink()
    await cluster.restart_storage()
    await cluster.start(1)
    with pytest.raises(InvalidRequestError, match="is the id of topic 'coordinated'"):
        await cluster.json(f"aquifer scrub other 0 --topic-id={topic_id} --heal")

    done = await eventually(
        lambda: cluster.json(f"aquifer scrub coordinated --topic-id={topic_id} --accept-loss"),
        interval_s=0.2,
    )

    assert done["accepted_gaps"] == [{"partition": 0, "offsets": "10-19"}]
    restored = await cluster.run("aquifer trash restore coordinated")
    assert (restored.code, "such as 10-19 of partition 0" in " ".join(restored.err.split())) == (
        1,
        True,
    )
    expected = [b"%d" % each for each in (*range(10), *range(20, 30))]
    assert await cluster.read("coordinated", 20) == expected


@pytest.mark.wide
async def test_a_restore_fails_if_the_broker_finds_its_log_gone(cluster):
    await cluster.create("classic")
    await cluster.write("classic")
    await cluster.until_errors()
    services = cluster.nodes[1].services
    where = services.partitions.get("classic", 0).topic_id_partition
    await cluster.delete("classic")
    hidden = await eventually(lambda: services.partitions.find(where))
    await eventually(lambda: hidden.is_leader)
    shutil.rmtree(hidden.log.directory, ignore_errors=True)

    await cluster.json("aquifer trash restore classic", exit_code=1)

    await cluster.until_errors("log_missing")
    assert not (cluster.log_dir(1) / "classic-0").exists()


@pytest.mark.wide
async def test_a_listing_counts_a_log_that_is_on_its_way_to_the_trash(cluster, monkeypatch):
    monkeypatch.setattr(broker_log_service, "_SETTLING_S", 20)
    await cluster.create("classic")
    await cluster.write("classic")
    is_asked, open_log, catch_up = asyncio.Event(), TrashKeeper.open, BrokerLogs.catch_up

    async def late(*args):
        await is_asked.wait()
        return await open_log(*args)

    async def noted(*args):
        is_asked.set()
        return await catch_up(*args)

    monkeypatch.setattr(TrashKeeper, "open", late)
    monkeypatch.setattr(BrokerLogs, "catch_up", noted)
    await cluster.delete("classic")

    [topic] = (await cluster.json("aquifer trash list"))["topics"]

    assert (topic["offsets"], topic["disk_bytes"] > 0) == (10, True)


@pytest.mark.wide
async def test_a_replica_that_lost_its_log_in_the_trash_serves_once_it_is_given_up(cluster):
    await cluster.create("classic")
    await cluster.write("classic")
    await cluster.until_errors()
    await cluster.delete("classic")
    services = cluster.nodes[1].services
    [hidden] = await eventually(lambda: [e for e in services.partitions.hosted() if e.is_leader])
    shutil.rmtree(hidden.log.directory, ignore_errors=True)
    services.logs._trash.give_up(hidden.topic_id_partition)
    await cluster.json("aquifer trash restore classic", exit_code=1)
    await cluster.until_errors("log_missing")

    await cluster.accept_lost_disks(1)

    assert await cluster.produce("classic", [b"next"]) == [10]
