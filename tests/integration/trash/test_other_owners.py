"""A rebuild of broker nodes beside the segments of Apache Kafka."""

import builders
import psycopg
import pytest
from aquifer_client import GrpcRemoteStorageManager
from fixtures.metadata import metadata_service
from fixtures.stack.recoverable_cluster import RecoverableCluster
from fixtures.stack.trash_cluster import REBUILD, Cluster

pytestmark = pytest.mark.wide

ORDERS = builders.topic_id_partition("orders")
second_metadata_dsn = pytest.fixture(metadata_service.metadata_dsn.__wrapped__)


@pytest.fixture
async def cluster(tmp_path, metadata_dsn):
    async with Cluster(tmp_path, metadata_dsn, linked=True, undelete_grace_s=None) as made:
        await made.start(1)
        yield made


def sql(dsn, statement):
    with psycopg.connect(dsn) as connection:
        return connection.execute(statement).fetchall()


async def copy_as_kafka(address, *, is_deleted=False):
    built = builders.segment(
        builders.record_batch(0, 10), partition=ORDERS, start_offset=0, leader_epoch=0
    )
    storage = GrpcRemoteStorageManager()
    await storage.configure({"endpoints": address})
    try:
        await storage.copy_log_segment_data(built.metadata, built.data)
        if is_deleted:
            await storage.delete_log_segment_data(built.metadata)
    finally:
        await storage.close()


async def test_an_erasure_is_not_resumed_on_a_neighbours_segments(
    cluster, metadata_dsn, second_metadata_dsn
):
    """The operator has created the neighbour's topic id on the wrong cluster, and has erased it there."""
    async with RecoverableCluster(
        cluster.root / "kafka", second_metadata_dsn, store=cluster.store, linked=True
    ) as neighbour:
        await neighbour.json("aquifer store share")
        await copy_as_kafka(neighbour._addresses["storage"])
    theirs = cluster.stored("orders")
    options = f"--tiered --partitions {ORDERS.partition + 1} --topic-id={ORDERS.topic_id}"
    await cluster.json(f"aquifer topics create orders {options}")
    await cluster.delete("orders")
    await cluster.json("aquifer trash empty orders --yes")
    await cluster.wait_for_manifest(lambda found: found["erased_topics"])
    cluster_id = (await cluster.snapshot()).cluster_id
    await cluster.stop_all()
    await cluster.lose_database()

    rebuilt = await cluster.json(f"{REBUILD} --cluster-id={cluster_id}")
    await cluster.start(1)

    assert [each["ownership"] for each in rebuilt["other_topics"]] == ["unproven"]
    assert sql(metadata_dsn, "SELECT delete_state FROM remote_log_partition") == [(None,)]
    assert cluster.stored("orders") == theirs != []


async def test_a_restored_topic_of_kafka_outlasts_the_rebuild(cluster, metadata_dsn):
    def restored():
        names = "SELECT restored_name FROM kafka_topic WHERE restored_from IS NOT NULL"
        return sql(metadata_dsn, names)

    await cluster.create("tiered")
    row = f"('{ORDERS.topic_id.raw.hex()}', 'kafka')"
    sql(metadata_dsn, f"INSERT INTO kafka_topic (topic_id, cluster_id) VALUES {row} RETURNING 1")
    await copy_as_kafka(cluster.address("storage"), is_deleted=True)
    await cluster.json(f"aquifer trash restore orders --as back --topic-id={ORDERS.topic_id}")
    await cluster.wait_for_manifest(lambda found: found["topics"])
    await cluster.stop_all()
    await cluster.lose_database()

    await cluster.json(REBUILD)
    await cluster.start(1)

    assert restored() == [("back",)]
