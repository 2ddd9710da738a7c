"""A nearly full disk gives up deleted topics in plain sight, and takes them back once it has room."""

import shutil
from collections import namedtuple

import pytest
from aquifer_admin.moves import execution
from aquifer_admin.recovery.deleted_topic import crowding_text
from aquifer_admin.trash.contents import read_deleted_topics
from aquifer_admin.trash.losses import deletion_texts
from aquifer_broker.log.dirs import trash
from fixtures.polling import eventually
from fixtures.stack.trash_cluster import KINDS

pytestmark = pytest.mark.wide

Usage = namedtuple("Usage", "total used free")
SMALL_AND_CROWDED = Usage(10_000, 9_500, 500)
LARGE_AND_FULL = Usage(10**9, 10**9, 0)


@pytest.fixture
def set_disk(cluster, monkeypatch):
    """Sets the usage of a broker's disk, or with None its real one, and has the broker look at it."""
    usages, real = {}, shutil.disk_usage

    def usage(path):
        own = (each for key, each in usages.items() if f"/broker-{key}" in str(path))
        return next(own, None) or real(path)

    def set_disk(broker_id, usage):
        usages[broker_id] = usage
        cluster.nodes[broker_id].services.logs._trash.space_loop.wake()

    monkeypatch.setattr(shutil, "disk_usage", usage)
    monkeypatch.setattr(trash, "_REPORTING_S", 0)
    return set_disk


def hidden_partition(cluster):
    [topic] = cluster.nodes[1].services.view.hosted_topics()
    return topic.partitions[0]


async def listed(cluster):
    [topic] = (await cluster.json("aquifer trash list"))["topics"]
    return topic["offsets"], topic["missing_offsets"]


async def test_the_prompt_warns_of_a_nearly_full_disk(cluster, set_disk):
    await cluster.create("classic")
    await cluster.write("classic")

    async with cluster.session() as session:
        [before] = await deletion_texts(session, ["classic"])
        set_disk(1, SMALL_AND_CROWDED)
        [after] = await deletion_texts(session, ["classic"])

    assert "disk" not in before
    assert after.startswith(f"{before} But broker 1 has a disk that is nearly full")


async def test_a_topic_that_was_given_up_is_listed_as_missing_and_blocks_no_drain(
    cluster, set_disk
):
    await cluster.create("classic")
    await cluster.write("classic")
    await cluster.delete("classic")
    await cluster.start(2)
    assert await listed(cluster) == (10, 0)

    set_disk(1, SMALL_AND_CROWDED)

    async def is_missing():
        return await listed(cluster) == (0, 10)

    await eventually(is_missing, interval_s=0.2)
    set_disk(1, SMALL_AND_CROWDED)
    await eventually(lambda: hidden_partition(cluster).leader == 1)
    await eventually(is_missing, interval_s=0.2)
    notice = (await cluster.json("aquifer status"))["trash"]["notice"]
    assert notice.startswith("Deleted topics, such as classic, lack 10 records")
    await cluster.json("aquifer brokers drain 1 --apply")
    await eventually(is_missing, interval_s=0.2)
    done = await cluster.json("aquifer trash restore classic", exit_code=1)
    assert [each["code"] for each in done["findings"]] == ["log_end_fell"]


@pytest.mark.parametrize("topic", ["classic", "tiered", "diskless"])
async def test_a_replica_that_was_given_up_returns_once_there_is_room(cluster, set_disk, topic):
    await cluster.start(2)
    await cluster.create(topic, f"{KINDS[topic]} --replication-factor 2")
    await cluster.write(topic)
    await cluster.delete(topic)

    for broker_id in (1, 2):
        set_disk(broker_id, SMALL_AND_CROWDED)
        await eventually(lambda: hidden_partition(cluster).offline_replicas)
        findings = (await cluster.json("aquifer status"))["findings"]
        [remedy] = [e["remedy"] for e in findings if e["code"] == "partition_under_replicated"]
        assert remedy.startswith(f"make room on the disks of broker {broker_id}")
        async with cluster.session() as session:
            [deleted] = await read_deleted_topics(session.metadata)
            warning = crowding_text(await session.metadata.snapshot(), deleted)
        assert warning.startswith(f"Broker {broker_id} has no room for {topic}")
        set_disk(broker_id, None)
        await eventually(lambda: len(hidden_partition(cluster).isr) == 2)

    assert await listed(cluster) == (10, 0)
    await cluster.json(f"aquifer trash restore {topic}")
    await cluster.assert_serves(topic, range(10))


async def test_a_broker_that_has_given_up_one_of_two_replicas_is_drained(cluster, set_disk):
    await cluster.start(2)
    await cluster.create("classic", "--replication-factor 2")
    await cluster.write("classic")
    await cluster.delete("classic")
    await cluster.start(3)
    set_disk(1, SMALL_AND_CROWDED)
    await eventually(lambda: hidden_partition(cluster).offline_replicas)

    await cluster.json("aquifer brokers drain 1 --apply")

    await cluster.json("aquifer trash restore classic")
    await cluster.assert_serves("classic", range(10))


async def test_a_drain_onto_a_full_disk_says_so_and_ends_once_there_is_room(
    cluster, set_disk, monkeypatch
):
    await cluster.create("classic")
    await cluster.write("classic")
    await cluster.delete("classic")
    await cluster.start(2)
    set_disk(2, LARGE_AND_FULL)

    with monkeypatch.context() as patch:
        patch.setattr(execution, "_PATIENCE_S", 0)
        await cluster.run("aquifer brokers drain 1 --apply")
    await eventually(lambda: hidden_partition(cluster).offline_replicas)
    findings = (await cluster.json("aquifer status"))["findings"]
    [cause] = [each["cause"] for each in findings if each["code"] == "move_blocked"]
    assert "broker 2 has no room for a deleted topic" in cause

    set_disk(2, None)
    await cluster.json("aquifer brokers drain 1 --apply")
    await cluster.json("aquifer trash restore classic")
    await cluster.assert_serves("classic", range(10))


async def test_a_drain_keeps_deleted_topics_off_a_crowded_disk_or_warns(cluster, set_disk):
    await cluster.create("classic", "--partitions 4")
    await cluster.write("classic")
    await cluster.delete("classic")
    await cluster.start(2)
    set_disk(2, SMALL_AND_CROWDED)
    [warning] = (await cluster.json("aquifer brokers drain 1"))["warnings"]
    assert warning.startswith("brokers [2] have a nearly full disk")
    await cluster.start(3)

    done = await cluster.json("aquifer brokers drain 1 --apply")

    assert not done["warnings"]
    assert [each["target_replicas"] for each in done["moves"]] == [[3]] * 4
    await cluster.json("aquifer trash restore classic")
    await cluster.assert_serves("classic", range(10))


async def test_only_the_untiered_records_of_a_topic_that_was_given_up_are_missing(
    cluster, set_disk
):
    await cluster.create("tiered")
    await cluster.tier("tiered")
    await cluster.json("aquifer partitions pause tiered --reason test")
    await cluster.write("tiered", 5)
    await cluster.delete("tiered")
    assert await listed(cluster) == (15, 0)

    set_disk(1, SMALL_AND_CROWDED)

    async def is_missing():
        return await listed(cluster) == (10, 5)

    await eventually(is_missing, interval_s=0.2)
    set_disk(1, None)
    await eventually(lambda: hidden_partition(cluster).leader == 1)
    await eventually(is_missing, interval_s=0.2)
