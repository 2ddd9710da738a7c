"""Recovery beside a running cluster, beside a neighbour, and from logs that were set aside."""

import pytest
from aquifer_core.config.topic import may_have_placeholders
from aquifer_core.errors import PreconditionError
from fixtures.metadata import metadata_service
from fixtures.metadata.cluster_calls import create
from fixtures.polling import eventually
from fixtures.stack.recoverable_cluster import RecoverableCluster, documented

pytestmark = pytest.mark.wide

(REBUILD,) = documented("Rehearse a recovery")
COLD = {
    "retention.ms": "-1",
    "segment.bytes": "16384",
    "remote.storage.enable": "true",
    "local.retention.ms": "1",
}
RECORDS = [b"%04d" % number * 250 for number in range(50)]


@pytest.fixture
async def cluster(tmp_path, metadata_dsn):
    async with RecoverableCluster(tmp_path, metadata_dsn, linked=True) as running:
        await running.start(1)
        yield running


second_metadata_dsn = pytest.fixture(metadata_service.metadata_dsn.__wrapped__)


@pytest.fixture
def second(cluster, second_metadata_dsn):
    """Another database with services of its own, on the same store."""
    return lambda **storage: RecoverableCluster(
        cluster.root / "second", second_metadata_dsn, store=cluster.store, linked=True, **storage
    )


async def tier(cluster, topic, records=RECORDS):
    await create(cluster.stub, topic, configs=COLD)
    await cluster.produce(topic, records)
    log = cluster.nodes[1].services.logs.find(topic, 0)
    await log.roll_active()
    await eventually(lambda: log.local_log_start_offset == len(records))


def contents(store):
    return {each: each.read_bytes() for each in store.glob("[!.]*/**/*") if each.is_file()}


async def test_a_running_cluster_is_rehearsed_read_only_and_taken_over_once_stopped(
    cluster, second
):
    await tier(cluster, "orders")
    await cluster.wait_for_manifest(lambda found: found["topics"])
    await eventually(lambda: list(cluster.store.glob("_aquifer/owners/*")))
    await cluster.stop("manager")

    before = contents(cluster.store)
    async with second(read_only=True) as rehearsal:
        assert (await rehearsal.json(REBUILD))["cluster"]["read_only"]
        await rehearsal.start(1)
        assert await rehearsal.read("orders", 50) == RECORDS
        with pytest.raises(PreconditionError, match="read-only"):
            await rehearsal.json("aquifer store check")
        await rehearsal.stop()
        await rehearsal.lose_database()
    assert contents(cluster.store) == before

    async with second() as new:
        with pytest.raises(PreconditionError, match="is running"):
            await new.json(REBUILD)
        assert await new.topics() == {}
        await cluster.stop()
        await new.json(REBUILD)

        async def is_fenced():
            status = await cluster.json("aquifer status", exit_code=1)
            return "recovered into another database" in str(status["services"])

        await eventually(is_fenced, interval_s=0.3)

    await cluster.json(REBUILD)
    await cluster.start(1)
    assert await cluster.read("orders", 50) == RECORDS


async def test_a_neighbours_newer_topic_of_the_same_name_is_left_alone(cluster, second):
    await tier(cluster, "orders")
    await cluster.wait_for_manifest(lambda found: found["topics"])
    cluster_id = (await cluster.snapshot()).cluster_id
    await cluster.stop()
    async with second() as neighbour:
        await neighbour.json("aquifer store share")
        await neighbour.start(1)
        await tier(neighbour, "orders", RECORDS[::-1])
        theirs = (await neighbour.topics())["orders"].topic_id
    await cluster.lose_database()
    cluster.lose_disks(1)

    rebuilt = await cluster.json(f"{REBUILD} --cluster-id={cluster_id}")
    assert rebuilt["other_topics"] == [
        {"topic": "orders", "topic_id": theirs, "ownership": "foreign"}
    ]
    assert theirs not in [row["topic_id"] for row in rebuilt["partitions"]]
    await cluster.start(1)
    assert await cluster.read("orders", 50) == RECORDS


async def test_strays_and_diskless_logs_come_back(cluster):
    await create(cluster.stub, "emptied")
    await cluster.wait_for_manifest(lambda found: found["topics"])
    await cluster.stop("manager")
    await create(cluster.stub, "unknown")
    await create(
        cluster.stub, "diskless", configs={"diskless.enable": "true", "diskless.mode": "leader"}
    )
    names = ["diskless", "emptied", "unknown"]
    for name in names:
        await cluster.produce(name, RECORDS)
    await cluster.stop()
    await cluster.lose_database()
    logs = cluster.log_dir(1)
    for name in ("emptied-0", "unknown-0"):
        (logs / name).rename(logs / f"{name}.{'0' * 32}-stray")
    (logs / "emptied-0").mkdir()
    (logs / "emptied-0" / f"{0:020d}.log").touch()
    (topic_id,) = logs.glob("emptied-0.*/partition.metadata")
    (logs / "emptied-0" / topic_id.name).write_bytes(topic_id.read_bytes())

    await cluster.json(REBUILD)
    await cluster.start(1)
    for name in names:
        assert await cluster.read(name, 50) == RECORDS
    configs = (await cluster.topics())["diskless"].configs
    assert may_have_placeholders(configs)
    assert configs["remote.storage.enable"] == "true"
