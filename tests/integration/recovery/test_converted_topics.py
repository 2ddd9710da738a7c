"""The database is lost or rolled back during a topic's conversion, or after it."""

import shutil
from functools import partial

import pytest
from aquifer_core.config.conversion import Phase, conversion_of
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE, is_coordinated, is_true
from aquifer_manager.adapters import manifest_writer
from aquifer_manager.adapters.manifest_writer import ManifestWriter
from aquifer_manager.domain.retention.partition_deletion_task import PartitionDeletionTask
from aquifer_metadata.domain.conversion import phases
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient
from fixtures.broker.node import bootstrap
from fixtures.clients.kafka_clients import in_thread
from fixtures.conversion import hold_phase
from fixtures.polling import eventually
from fixtures.stack.recoverable_cluster import ClusterWithCoordinator

pytestmark = pytest.mark.wide

CONVERT = "aquifer topics alter t --set diskless.enable=true --set diskless.mode=coordinator"
APPLY = "aquifer metadata rebuild --apply"
CONFIRM = "aquifer metadata confirm --apply"
VALUES = [b"%d" % each for each in range(40)]


@pytest.fixture
async def cluster(tmp_path, metadata_dsn, monkeypatch):
    """With ten records in partition 0 of an untiered topic, and none in partition 1."""
    monkeypatch.setattr(phases, "limit_ms", lambda _: 600_000)
    async with ClusterWithCoordinator(tmp_path, metadata_dsn) as cluster:
        await cluster.start(1)
        await cluster.json("aquifer topics create t --partitions 2")
        await cluster.produce("t", VALUES[:10])
        await cluster.wait_for_manifest(lambda each: each["topics"])
        yield cluster


async def until_coordinated(cluster):
    await eventually(lambda: is_coordinated(cluster.nodes[1].view.topic("t").configs))


def phase_of(cluster):
    return conversion_of(cluster.nodes[1].view.topic("t").configs).phase


async def _do_nothing(*_, **__):
    return


@pytest.mark.parametrize("database", ["lost", "rolled back"])
async def test_the_journal_wins_over_an_older_manifest_and_a_returning_disk(
    cluster, database, tmp_path
):
    await cluster.stop(1)
    old_disk = shutil.copytree(cluster.log_dir(1), tmp_path / "old disk")
    backup = await cluster.back_up()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ManifestWriter, "_write", _do_nothing)
        await cluster.start(1)
        await cluster.produce("t", VALUES[10:20])
        await cluster.json(CONVERT)
        await until_coordinated(cluster)
        assert await cluster.produce("t", VALUES[20:30]) == list(range(20, 30))
        await cluster.stop_all()
    await cluster.wait_for_manifest(lambda each: each["topics"][0]["configs"] == {})
    cluster.lose_disks(1)
    old_disk.rename(cluster.log_dir(1))
    await (cluster.lose_database() if database == "lost" else cluster.restore_backup(backup))

    rows = (await cluster.json(APPLY))["journal"]["partitions"]
    assert (rows[0]["untiered_from"], rows[0]["next_offset"]) == (20, 30)
    await cluster.start(1)

    topic = (await cluster.topics())["t"]
    assert (is_coordinated(topic.configs), len(topic.partitions)) == (True, 2)
    assert await cluster.produce("t", VALUES[30:]) == list(range(30, 40))
    assert await cluster.read("t", 40) == VALUES
    await cluster.until_errors()


@pytest.mark.parametrize("has_ended", [False, True])
async def test_a_manifest_of_the_sealed_topic_resumes_or_yields(cluster, has_ended):
    with pytest.MonkeyPatch.context() as patch:
        with hold_phase(Phase.SEALED):
            await cluster.json(CONVERT)
            await cluster.wait_for_manifest(
                lambda each: conversion_of(each["topics"][0]["configs"]).phase is Phase.SEALED
            )
            patch.setattr(ManifestWriter, "_write", _do_nothing)
            if not has_ended:
                await cluster.stop_all()
        if has_ended:
            await until_coordinated(cluster)
            await cluster.produce("t", VALUES[10:20])
            await cluster.stop_all()
    await cluster.lose_database()

    await cluster.json(APPLY)
    await cluster.start(1)
    await until_coordinated(cluster)

    count = 20 if has_ended else 10
    assert conversion_of((await cluster.topics())["t"].configs) is None
    assert await cluster.produce("t", VALUES[count:]) == list(range(count, 40))
    assert await cluster.read("t", 40) == VALUES


async def alter(cluster, *settings):
    await cluster.json("aquifer topics alter t " + " ".join(f"--set {each}" for each in settings))


def stored(cluster):
    return list(cluster.store.glob("t-*/**/*.manifest"))


async def test_a_log_without_records_continues_at_the_offset_of_its_hand_over(cluster):
    admin = AdminClient({"bootstrap.servers": bootstrap(cluster.nodes[1])})
    for each in admin.delete_records([TopicPartition("t", 0, 10)]).values():
        await in_thread(each.result, 60)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ManifestWriter, "_write", _do_nothing)
        await cluster.json(CONVERT)
        await until_coordinated(cluster)
        assert await cluster.produce("t", VALUES[10:20]) == list(range(10, 20))
        await cluster.stop_all()
    shutil.rmtree(cluster.store / "_aquifer/journal")
    await cluster.lose_database()

    [written, idle] = (await cluster.json(APPLY))["journal"]["partitions"]
    assert (written["start_offset"], written["next_offset"], idle["next_offset"]) == (10, 20, 0)
    await cluster.start(1)
    assert await cluster.read("t", 10) == VALUES[10:20]


@pytest.mark.parametrize("has_hand_over", [True, False])
async def test_a_compacted_topic_whose_conversion_only_the_segments_show_keeps_its_records(
    cluster, has_hand_over, tmp_path
):
    await alter(cluster, "cleanup.policy=compact")
    await cluster.wait_for_manifest(lambda each: each["topics"][0]["configs"])
    # The disk returns from a snapshot, which has the start of the log and the same leader epoch.
    old_disk = shutil.copytree(cluster.log_dir(1), tmp_path / "old disk")
    [segment] = old_disk.glob("**/t-0/*.log")
    segment.write_bytes(segment.read_bytes()[:-1])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ManifestWriter, "_write", _do_nothing)
        await cluster.json(CONVERT)
        await until_coordinated(cluster)
        await eventually(lambda: not cluster.nodes[1].services.logs.logs())
        await cluster.stop_all()
    for folder in ("journal",) if has_hand_over else ("journal", "conversions"):
        shutil.rmtree(cluster.store / "_aquifer" / folder, ignore_errors=True)
    cluster.lose_disks(1)
    old_disk.rename(cluster.log_dir(1))
    await cluster.lose_database()

    await cluster.json(APPLY)
    await cluster.start(1)
    assert await cluster.read("t", 10) == VALUES[:10]
    if not has_hand_over:
        [step] = (await cluster.json("aquifer why t"))["conversion"]["pending"]
        assert step["reason"] == "confirmation"
        await eventually(partial(cluster.json, CONFIRM))
    await until_coordinated(cluster)
    assert await cluster.read("t", 10) == VALUES[:10]


@pytest.mark.parametrize("cause", ["tiering switched off", "cancelled", "cancelled unnoticed"])
async def test_a_rebuild_deletes_the_segments_that_a_topic_had_given_up(cluster, cause):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(PartitionDeletionTask, "_start", _do_nothing)
        if cause == "tiering switched off":
            await alter(cluster, "remote.storage.enable=true")
            await cluster.nodes[1].services.logs.get("t", 0).roll_active()
            await eventually(partial(stored, cluster))
            await alter(cluster, "remote.storage.enable=false", "remote.log.delete.on.disable=true")
            await cluster.json("aquifer topics alter t --unset remote.log.delete.on.disable")
        await alter(cluster, "cleanup.policy=compact")
        await cluster.wait_for_manifest(
            lambda each: "cleanup.policy" in each["topics"][0]["configs"]
        )
        if cause == "cancelled unnoticed":
            patch.setattr(ManifestWriter, "_write", _do_nothing)
        if cause != "tiering switched off":
            with hold_phase(Phase.DRAINING):
                await cluster.json(CONVERT)
                await eventually(lambda: phase_of(cluster) is Phase.DRAINING)
                await cluster.json("aquifer topics alter t --unset diskless.mode")
        if cause != "cancelled unnoticed":
            await cluster.wait_for_manifest(
                lambda each: each["topics"][0]["partitions"][0]["given_up_ms"]
            )
        await cluster.stop_all()
    assert stored(cluster)
    await cluster.lose_database()

    await cluster.json(APPLY)
    await cluster.start(1)
    await eventually(partial(cluster.json, CONFIRM))

    configs = (await cluster.topics())["t"].configs
    assert (is_true(configs, REMOTE_STORAGE_ENABLE), conversion_of(configs)) == (False, None)
    await eventually(lambda: not stored(cluster))
    assert await cluster.read("t", 10) == VALUES[:10]


async def test_segments_that_are_newer_than_the_end_of_tiering_stay(cluster):
    await alter(cluster, "remote.storage.enable=true")
    await alter(cluster, "remote.storage.enable=false", "remote.log.delete.on.disable=true")
    await cluster.wait_for_manifest(lambda each: each["topics"][0]["partitions"][0]["given_up_ms"])

    async def enable():
        await alter(cluster, "remote.storage.enable=true")
        return True

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ManifestWriter, "_write", _do_nothing)
        await eventually(enable)
        await cluster.nodes[1].services.logs.get("t", 0).roll_active()
        await eventually(partial(stored, cluster))
        await cluster.stop_all()
    cluster.lose_disks(1)
    await cluster.lose_database()

    await cluster.json(APPLY)
    await cluster.start(1)
    assert await cluster.read("t", 10) == VALUES[:10]


async def test_a_hand_over_is_deleted_once_a_manifest_has_caught_up(cluster, monkeypatch):
    def hand_overs():
        return list(cluster.store.glob("_aquifer/conversions/*/*"))

    monkeypatch.setattr(manifest_writer, "_CLEANUP_INTERVAL_S", 0)
    await cluster.stop()
    await cluster.start(1)
    with hold_phase(Phase.SEALED):
        await cluster.json(CONVERT)
        await eventually(hand_overs)
        await alter(cluster, "segment.ms=77777")
        await cluster.wait_for_manifest(lambda each: "segment.ms" in each["topics"][0]["configs"])
        assert hand_overs()
    await until_coordinated(cluster)
    await eventually(lambda: not hand_overs())
