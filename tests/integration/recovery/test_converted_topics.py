"""The database is lost or rolled back during a topic's conversion, or after it."""

import shutil

import pytest
from aquifer_core.config.conversion import Phase, conversion_of
from aquifer_core.config.topic import is_coordinated
from aquifer_manager.adapters.manifest_writer import ManifestWriter
from aquifer_metadata.domain.conversion import phases
from fixtures.conversion import hold_phase
from fixtures.polling import eventually
from fixtures.stack.recoverable_cluster import ClusterWithCoordinator

CONVERT = "aquifer topics alter t --set diskless.enable=true --set diskless.mode=coordinator"
APPLY = "aquifer metadata rebuild --apply"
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


async def _no_manifest(*_):
    return


@pytest.mark.parametrize("database", ["lost", "rolled back"])
async def test_the_journal_wins_over_an_older_manifest_and_a_returning_disk(
    cluster, database, tmp_path
):
    await cluster.stop(1)
    old_disk = shutil.copytree(cluster.log_dir(1), tmp_path / "old disk")
    backup = await cluster.back_up()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ManifestWriter, "_write", _no_manifest)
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
            patch.setattr(ManifestWriter, "_write", _no_manifest)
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
