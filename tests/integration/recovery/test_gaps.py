"""A gap in the journal costs only its own records, and `status` reports it. A damaged journal takes no more."""

import builders
import psycopg
import pytest
from aquifer_core.journal.placeholder import coordinates_of
from confluent_kafka import KafkaError, Producer
from fixtures.broker.node import bootstrap
from fixtures.clients.kafka_clients import in_thread
from fixtures.clients.wire_transactions import read_committed
from fixtures.polling import eventually
from fixtures.stack.recoverable_cluster import ClusterWithCoordinator
from fixtures.stored_journal import LostCluster, client_batch, placed

pytestmark = pytest.mark.wide


@pytest.fixture
async def cluster(tmp_path, metadata_dsn):
    async with ClusterWithCoordinator(tmp_path, metadata_dsn, linked=True) as made:
        await made.start(1)
        yield made


def log_of(cluster, topic):
    return cluster.nodes[1].services.logs.find(topic, 0)


async def roll(cluster, topic):
    await cluster.nodes[1].services.partitions.catch_up([(topic, [0])])
    return await log_of(cluster, topic).roll_active()


async def until_tiered(cluster, topic, end_offset):
    await eventually(
        lambda: log_of(cluster, topic).highest_offset_in_remote_storage >= end_offset - 1
    )


async def served(cluster, topic):
    return await read_committed(bootstrap(cluster.nodes[1]), topic)


@pytest.mark.parametrize(
    ("offsets", "gap"),
    [((3, 4, 5), "0-2"), ((0, 4, 5), "1-3"), ((0, 1, 2), "3-5")],
    ids=["first", "middle", "last"],
)
async def test_consumers_and_tiering_pass_a_gap_in_the_journal(
    tmp_path, metadata_dsn, offsets, gap
):
    partition = builders.topic_id_partition("t")
    async with (
        ClusterWithCoordinator(tmp_path, metadata_dsn) as cluster,
        cluster.session() as session,
    ):
        storage = session.storage
        lost = LostCluster(cluster.store, storage.address, storage.channel)
        stored = await lost.upload(partition, *(client_batch() for _ in offsets))
        await lost.mirrored(partition, *map(placed, stored, offsets, strict=True))
        lost.write_manifest(partition, offsets={"t": (0, 6)})

        report = await cluster.json("aquifer metadata rebuild --apply", exit_code=1)
        await cluster.start(1)

        assert await cluster.produce("t", [b"new"]) == [6]
        assert await served(cluster, "t") == [b"v", b"v", b"v", b"new"]
        await until_tiered(cluster, "t", await roll(cluster, "t"))
        await eventually(lambda: log_of(cluster, "t").diskless.released_offset == 7)
        assert await cluster.until_errors("offsets_missing") == report["findings"]
        assert (await cluster.follow(report["findings"][0]["remedy"]))["accepted_gaps"] == [
            {"partition": 0, "offsets": gap}
        ]
        await cluster.until_errors()


@pytest.mark.parametrize("arrives", [True, False])
async def test_the_start_of_a_missing_segment_waits_although_its_end_has_returned(
    tmp_path, metadata_dsn, arrives
):
    partition = builders.topic_id_partition("t")
    async with (
        ClusterWithCoordinator(tmp_path, metadata_dsn) as cluster,
        cluster.session() as session,
    ):
        lost = LostCluster(cluster.store, session.storage.address, session.storage.channel)
        stored = [(await lost.upload(partition, client_batch()))[0] for _ in range(4)]
        entries = list(map(placed, stored, range(4), strict=True))
        await lost.tiered_as(partition, entries[1:3])
        late = {path: path.read_bytes() for path in cluster.store.glob("t-*/0/*")}
        for path in late:
            path.unlink()
        await lost.tiered_as(partition, entries[:1])
        await lost.tiered_as(partition, entries[3:])
        await lost.mirrored(partition, *entries[2:])
        for each in stored[:2]:
            lost.wal_file(coordinates_of(each).file).unlink()
        lost.write_manifest(partition, offsets={"t": (0, 4)})
        await cluster.json("aquifer metadata rebuild --apply", exit_code=1)
        await cluster.start(1)
        assert await cluster.produce("t", [b"new"]) == [4]
        await roll(cluster, "t")
        await eventually(lambda: log_of(cluster, "t").diskless.released_offset == 5)
        [finding] = await cluster.until_errors("offsets_missing")

        if arrives:
            for path, data in late.items():
                path.write_bytes(data)
            await cluster.json("aquifer metadata rebuild --apply", exit_code=1)
            await cluster.json("aquifer scrub t --heal")
        else:
            await cluster.follow(finding["remedy"])

        await cluster.until_errors()
        assert await served(cluster, "t") == [*[b"v"] * (3 + arrives), b"new"]


async def test_a_partition_that_no_broker_can_load_takes_no_records(cluster, metadata_dsn):
    await cluster.json("aquifer topics create t --diskless-mode coordinator")
    await cluster.produce("t", [b"v"])
    await cluster.stop_all()
    with psycopg.connect(metadata_dsn) as connection:
        assert connection.execute("DELETE FROM coordinated_chunk").rowcount
    await cluster.start(1)

    await cluster.until_errors("journal_damaged", "partition_not_loaded", "shard_not_served")

    errors = []
    producer = Producer({"bootstrap.servers": bootstrap(cluster.nodes[1]), "retries": 0})
    producer.produce("t", b"refused", on_delivery=lambda error, _: errors.append(error.code()))
    await in_thread(lambda: producer.flush(30))
    assert errors == [KafkaError.NOT_ENOUGH_REPLICAS]
