"""`aquifer status` fails when a log's bounds move without a reason, and only then."""

import asyncio

import pytest
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient
from fixtures.broker.node import bootstrap
from fixtures.clients.kafka_clients import in_thread
from fixtures.polling import eventually
from fixtures.stack.recoverable_cluster import ClusterWithCoordinator

pytestmark = pytest.mark.wide

KINDS = {
    "classic": "",
    "tiered": "--tiered",
    "diskless": "--kind leader-based",
    "coordinated": "--diskless-mode coordinator",
}


@pytest.fixture
async def cluster(tmp_path, metadata_dsn):
    """Each topic has ten records."""
    async with ClusterWithCoordinator(tmp_path, metadata_dsn) as made:
        await made.start(1)
        for topic, options in KINDS.items():
            await made.json(f"aquifer topics create {topic} {options}")
            await produce(made, topic)
        yield made


def log_of(cluster, topic):
    return cluster.nodes[1].services.logs.find(topic, 0)


async def produce(cluster, topic):
    await cluster.produce(topic, [b"v"] * 10)
    await cluster.nodes[1].services.partitions.catch_up([(topic, [0])])


async def until_starts(cluster, offset):
    await eventually(lambda: {log_of(cluster, each).log_start_offset for each in KINDS} == {offset})


async def accept(cluster, findings):
    for each in findings:
        assert not (await cluster.follow(each["remedy"], choice=-1))["accepted_gaps"]
    await cluster.until_errors()


async def test_a_start_may_rise_only_by_delete_records_and_retention(cluster):
    admin = AdminClient({"bootstrap.servers": bootstrap(cluster.nodes[1])})
    deletions = admin.delete_records([TopicPartition(each, 0, 2) for each in KINDS])
    await in_thread(lambda: [each.result(30) for each in deletions.values()])
    await until_starts(cluster, 2)
    await cluster.until_errors()

    for topic in KINDS:
        await log_of(cluster, topic).increase_log_start_offset(5, reason="a fault")
    findings = await cluster.until_errors("log_start_rose")

    assert sorted(each["subject"] for each in findings) == sorted(f"{each}-0" for each in KINDS)
    assert all("offsets 2-4 " in each["cause"] for each in findings)
    await accept(cluster, findings)
    assert [len(await cluster.read(each, 5)) for each in KINDS] == [5] * len(KINDS)

    for topic in KINDS:
        await log_of(cluster, topic).roll_active()
        await cluster.json(f"aquifer topics alter {topic} --set retention.ms=1")
    await until_starts(cluster, 10)
    await cluster.until_errors()


async def test_a_fall_is_found_after_a_rebuild_although_producers_have_passed_it(cluster):
    await cluster.until_errors()
    await cluster.wait_for_manifest(
        lambda manifest: sum(each["end_offset"] == 10 for each in manifest["bounds"]) >= 3
    )
    await cluster.stop_all()
    cluster.lose_disks(1)
    await cluster.lose_database()
    await eventually(lambda: cluster.json("aquifer metadata rebuild --apply"), interval_s=0.5)
    await cluster.start(1)
    for _ in range(2):
        await asyncio.gather(*(produce(cluster, each) for each in KINDS))

    findings = await cluster.until_errors("log_end_fell")

    assert sorted(each["subject"] for each in findings) == ["classic-0", "diskless-0", "tiered-0"]
    assert all("fell from 10 to 0" in each["cause"] for each in findings)
    await accept(cluster, findings)
