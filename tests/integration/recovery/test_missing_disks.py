"""A broker that runs without its disk serves no empty log, until the disk returns or the operator gives it up."""

import asyncio
import shutil

import pytest
from fixtures.polling import eventually
from fixtures.stack.recoverable_cluster import ClusterWithCoordinator

pytestmark = pytest.mark.wide

KINDS = {"classic": "classic", "tiered": "tiered", "led": "leader-based"}
OLD, NEW = [b"old"] * 10, [b"new"] * 5
LOST = "log_missing"


@pytest.fixture
async def cluster(tmp_path, metadata_dsn):
    async with ClusterWithCoordinator(tmp_path, metadata_dsn, undelete_grace_s=3600) as made:
        yield made


async def fill(cluster, kinds, options=""):
    for topic, kind in kinds.items():
        await cluster.json(f"aquifer topics create {topic} --kind {kind} {options}")
        await cluster.produce(topic, OLD)


def unmount(cluster, *broker_ids):
    for broker_id in broker_ids:
        cluster.log_dir(broker_id).rename(cluster.root / f"disk-{broker_id}")


def mount(cluster, *broker_ids):
    for broker_id in broker_ids:
        cluster.log_dir(broker_id).rename(cluster.root / f"below-mount-{broker_id}")
        (cluster.root / f"disk-{broker_id}").rename(cluster.log_dir(broker_id))


async def missing(cluster, brokers, count):
    """Waits until the command lists so many logs, and returns them by topic."""

    async def listed():
        logs = (await cluster.json(f"aquifer brokers accept-loss {brokers}"))["logs"]
        return len(logs) == count and {log["topic"]: log for log in logs}

    return await eventually(listed)


async def test_every_kind_waits_for_its_only_disk_and_returns_whole(cluster):
    await cluster.start(1)
    await fill(cluster, KINDS | {"deleted": "classic", "coordinated": "coordinated"})
    await cluster.json("aquifer topics delete deleted --yes")
    await eventually(lambda: any(cluster.log_dir(1).glob("deleted-0.*-stray")))
    await cluster.stop(1)
    unmount(cluster, 1)

    for _ in range(2):
        await cluster.start(1)
        logs = await missing(cluster, 1, 4)
        assert {topic: log["in_trash"] for topic, log in logs.items()} == {
            **dict.fromkeys(KINDS, False),
            "deleted": True,
        }
        assert {log["known_end_offset"] for log in logs.values()} == {10}
        [finding] = await cluster.until_errors(LOST)
        assert "`aquifer brokers accept-loss 1`" in finding["remedy"]
        assert await cluster.read("coordinated", 10) == OLD
        assert not [path for path in cluster.log_dir(1).iterdir() if "-0" in path.name]
        await cluster.stop(1)

    mount(cluster, 1)
    await cluster.start(1)
    await cluster.until_errors()
    await cluster.json("aquifer trash restore deleted")
    for topic in (*KINDS, "deleted"):
        assert await cluster.produce(topic, NEW) == list(range(10, 15))
        assert await cluster.read(topic, 15) == OLD + NEW


async def test_logs_that_are_given_up_continue_after_the_known_offsets(cluster):
    await cluster.start(1)
    await fill(cluster, KINDS)
    await cluster.until_errors()
    await cluster.nodes[1].services.logs.find("tiered", 0).roll_active()
    await eventually(lambda: any(cluster.store.glob("tiered-*/0/*.manifest")))
    await cluster.produce("tiered", OLD)
    await cluster.stop(1)
    unmount(cluster, 1)
    await cluster.start(1)

    logs = await missing(cluster, 1, 3)
    ends = {name: (e["kept_end_offset"], e["known_end_offset"]) for name, e in logs.items()}
    assert ends == {"classic": (0, 10), "tiered": (10, 20), "led": (0, 10)}

    [pin] = (await cluster.json("aquifer wal"))["pins"]
    assert (pin["topic"], pin["reason"]) == ("led", "no_leader")

    only = await cluster.json("aquifer brokers accept-loss 1 --topic classic --apply")
    assert [log["topic"] for log in only["logs"]] == ["classic"]
    assert (await missing(cluster, 1, 2)).keys() == {"tiered", "led"}
    await cluster.accept_lost_disks(1)
    for topic, (kept, known) in ends.items():
        assert await cluster.produce(topic, NEW) == list(range(known, known + 5))
        assert await cluster.read(topic, kept + 5) == OLD[:kept] + NEW
    await cluster.until_errors()

    tiered, led = (cluster.nodes[1].services.logs.find(topic, 0) for topic in ("tiered", "led"))
    await cluster.json("aquifer topics alter tiered --set local.retention.ms=1")
    for log in (tiered, led):
        await log.roll_active()
    await eventually(lambda: tiered.local_log_start_offset == 25)
    await eventually(lambda: led.highest_offset_in_remote_storage == 14)
    assert await cluster.read("tiered", 15) == OLD + NEW
    for topic in ("tiered", "led"):
        await cluster.json(f"aquifer scrub {topic}")

    # The old disk would replace the new records.
    await cluster.stop(1)
    mount(cluster, 1)
    await cluster.start(1)
    await missing(cluster, 1, 3)


async def test_replicas_refill_by_themselves_but_not_from_nothing(cluster):
    await cluster.start(1, 2, 3)
    await fill(cluster, KINDS, "--replication-factor 3")

    async def until_in_sync():
        view = cluster.nodes[1].view
        await eventually(lambda: all(len(info.isr) == 3 for _, info in view.hosted_partitions()))
        await cluster.until_errors()

    for broker_id in (1, 2, 3):
        await cluster.stop(broker_id)
    cluster.lose_disks(3)
    await cluster.start(1, 2, 3)
    await until_in_sync()

    await asyncio.gather(*map(cluster.stop, (1, 2, 3)))
    unmount(cluster, 1, 2, 3)
    await cluster.start(1, 2, 3)
    await missing(cluster, "1 2 3", 9)
    await cluster.until_errors(LOST)

    await cluster.stop(1, 2, 3)
    mount(cluster, 1, 2, 3)
    await cluster.start(1, 2, 3)
    await until_in_sync()
    for topic in KINDS:
        assert await cluster.read(topic, 10) == OLD

    await cluster.stop(1, 2, 3)
    cluster.lose_disks(1, 2, 3)
    await cluster.start(1, 2, 3)
    await cluster.accept_lost_disks(1, 2, 3)
    await until_in_sync()
    for topic in KINDS:
        assert await cluster.produce(topic, NEW) == list(range(10, 15))
        assert await cluster.read(topic, 5) == NEW


async def test_a_replica_that_is_behind_does_not_stand_in_for_a_missing_one(cluster):
    await cluster.start(1, 2)
    await fill(cluster, {"t": "classic"}, "--replication-factor 2")
    await cluster.stop(2)
    await cluster.produce("t", NEW)
    await cluster.stop(1)
    folder = cluster.log_dir(1) / "t-0"
    shutil.move(folder, cluster.root / "moved")

    await cluster.start(1, 2)
    await cluster.until_errors(LOST)
    log = (await missing(cluster, 1, 1))["t"]
    assert (log["kept_end_offset"], log["known_end_offset"]) == (10, 15)

    await cluster.accept_lost_disks(1)
    assert await cluster.produce("t", [b"next"]) == [15]
    assert await cluster.read("t", 11) == [*OLD, b"next"]
    await cluster.until_errors()


async def test_a_restore_names_the_records_that_were_given_up_in_the_trash(cluster):
    await cluster.start(1)
    await fill(cluster, {"t": "classic"})
    await cluster.json("aquifer topics delete t --yes")
    await eventually(lambda: any(cluster.log_dir(1).glob("t-0.*-stray")))
    await cluster.stop(1)
    cluster.lose_disks(1)
    await cluster.start(1)
    await cluster.accept_lost_disks(1)

    done = await cluster.run("aquifer trash restore t")

    assert (done.code, "whose loss was accepted" in " ".join(done.err.split())) == (1, True), done
    assert await cluster.produce("t", [b"next"]) == [10]


async def test_a_namesake_in_the_trash_does_not_stand_in_for_a_missing_log(cluster):
    await cluster.start(1)
    await fill(cluster, {"t": "classic"}, "--partitions 4")
    await cluster.json("aquifer topics delete t --yes")
    await eventually(lambda: len(list(cluster.log_dir(1).glob("t-*-stray"))) == 4)
    await cluster.json("aquifer topics create t --kind classic --partitions 4")
    await eventually(lambda: len(list(cluster.nodes[1].services.logs.logs())) == 4)
    await cluster.stop(1)
    for folder in cluster.log_dir(1).glob("t-?"):
        shutil.rmtree(folder)

    await cluster.start(1)

    assert not (await missing(cluster, 1, 4))["t"]["in_trash"]
    assert not any(cluster.log_dir(1).glob("t-?"))


async def test_wal_files_stay_until_the_loss_of_a_logs_end_is_accepted(cluster):
    await cluster.start(1)
    await fill(cluster, {"led": "leader-based"})
    await cluster.stop(1)
    shutil.copytree(cluster.log_dir(1), cluster.root / "snapshot")
    await cluster.start(1)
    await cluster.produce("led", NEW)
    await cluster.until_errors()
    await cluster.stop(1)
    cluster.lose_disks(1)
    (cluster.root / "snapshot").rename(cluster.log_dir(1))
    await cluster.start(1)

    async def is_held():
        [pin] = (await cluster.json("aquifer wal"))["pins"]
        return pin["reason"] == "loss_not_accepted"

    assert await is_held()
    [finding] = await cluster.until_errors("log_end_fell")
    assert await is_held()
    await cluster.follow(finding["remedy"], choice=-1)
    assert not await is_held()
