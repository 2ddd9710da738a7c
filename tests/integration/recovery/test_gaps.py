"""A lost object costs only its own records, `status` or `scrub` says so, and the printed remedy works."""

import asyncio
import itertools
import shutil

import builders
import psycopg
import pytest
from confluent_kafka import KafkaError, Producer
from fixtures.broker.node import bootstrap
from fixtures.clients.kafka_clients import in_thread
from fixtures.clients.wire_transactions import WireProducer, read_committed
from fixtures.polling import eventually
from fixtures.stack.recoverable_cluster import ClusterWithCoordinator
from fixtures.stored_journal import LostCluster, client_batch, placed

pytestmark = pytest.mark.wide

KINDS = {
    "tiered": "--tiered",
    "diskless": "--diskless",
    "coordinated": "--diskless-mode coordinator",
}
PLACES = {"first": 0, "middle": 1, "last": 2}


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


async def write_three_segments(cluster, topic, options):
    """Each has a committed and an aborted record, whose markers are in the next. The producers take turns to abort."""
    await cluster.json(f"aquifer topics create {topic} {options} --config retention.ms=-1")
    producers = [
        WireProducer(cluster.nodes[1].port("PLAINTEXT"), f"{topic}-{each}") for each in "ab"
    ]
    for each in producers:
        assert not await each.init()
    for number in range(3):
        producers.reverse()
        await producers[0].send(topic, b"%d" % number)
        await producers[1].send(topic, b"aborted")
        end_offset = await roll(cluster, topic)
        assert not await producers[0].end(commit=True)
        assert not await producers[1].end(commit=False)
    await producers[0].until_state("CompleteCommit")
    await producers[1].until_state("CompleteAbort")
    await until_tiered(cluster, topic, end_offset)
    if "coordinator" in options:
        await eventually(
            lambda: (
                log_of(cluster, topic).journal.followed.journal_bounds.released_offset == end_offset
            )
        )


async def served(cluster, topic):
    return await read_committed(bootstrap(cluster.nodes[1]), topic)


@pytest.mark.parametrize("database", ["intact", "lost"])
async def test_a_lost_segment_costs_only_its_records_and_reveals_no_aborted_one(cluster, database):
    """The broker loses its disk too. A classic log that loses its database and last segment as well just ends earlier."""
    topics = {
        f"{kind}_{place}": (options, number)
        for (kind, options), (place, number) in itertools.product(KINDS.items(), PLACES.items())
        if database == "intact" or kind == "coordinated" or place != "last"
    }
    await asyncio.gather(
        *(write_three_segments(cluster, topic, options) for topic, (options, _) in topics.items())
    )
    await cluster.wait_for_manifest(lambda each: len(each["topics"]) == len(topics))
    await cluster.stop_all()
    cluster.lose_disks(1)
    for topic, (_, number) in topics.items():
        manifest = sorted(cluster.store.glob(f"{topic}-*/0/*.manifest"))[number]
        for each in manifest.parent.glob(f"{manifest.stem}.*"):
            each.unlink()
    # As the manager would have collected them.
    shutil.rmtree(cluster.store / "wal")
    await cluster.restart_storage()
    if database == "lost":
        await cluster.lose_database()
        await cluster.json("aquifer metadata rebuild --apply", exit_code=1)
    await cluster.start(1)

    async def check(topic, lost):
        await cluster.produce(topic, [b"new"])
        if lost:
            assert await cluster.read(topic, 1) == [b"0"]
        report = await cluster.json(f"aquifer scrub {topic}", exit_code=1)
        remedy = report["remedy"] or report["audit"][0]["remedy"]
        assert (await eventually(lambda: cluster.follow(remedy), interval_s=0.5))["accepted_gaps"]
        assert await served(cluster, topic) == [
            *(b"%d" % each for each in range(3) if each != lost),
            b"new",
        ], topic
        await until_tiered(cluster, topic, await roll(cluster, topic))

    # Clients share their few threads with the services.
    for place in PLACES.values():
        await asyncio.gather(
            *(check(topic, place) for topic, (_, number) in topics.items() if number == place)
        )
    await cluster.until_errors()


async def test_an_accepted_wal_file_stops_neither_consumers_nor_tiering_and_stays_accepted(cluster):
    topics = ("diskless", "coordinated")

    for topic in topics:
        await cluster.json(f"aquifer topics create {topic} {KINDS[topic]}")
        for value in (b"before", b"lost!", b"after"):
            await cluster.produce(topic, [value])
    lost = [
        each
        for each in cluster.store.glob("wal/**/*")
        if each.is_file() and b"lost!" in each.read_bytes()
    ]
    await cluster.stop_all()
    for each in lost:
        each.unlink()
    await cluster.restart_storage()
    await cluster.start(1)

    for topic in topics:
        await cluster.until_errors()
        await cluster.json(f"aquifer partitions pause {topic}")
        report = await cluster.json(f"aquifer scrub {topic}", exit_code=1)
        assert [each["offsets"] for each in report["wal_findings"]] == [["1-1"]]
        await cluster.follow(report["remedy"])
        assert await served(cluster, topic) == [b"before", b"after"]

    await cluster.wait_for_manifest(lambda each: len(each["gaps"]) == 2)
    await cluster.stop_all()
    await cluster.lose_database()
    await cluster.json("aquifer metadata rebuild --apply")
    await cluster.start(1)
    await cluster.until_errors()
    for topic in topics:
        await cluster.json(f"aquifer partitions resume {topic}")
        await until_tiered(cluster, topic, await roll(cluster, topic))
        await cluster.json(f"aquifer scrub {topic}")
    await cluster.stop(1)
    cluster.lose_disks(1)
    await cluster.start(1)
    assert [await served(cluster, topic) for topic in topics] == [[b"before", b"after"]] * 2


@pytest.mark.parametrize(
    ("offsets", "gap"),
    [((3, 4, 5), "0-2"), ((0, 4, 5), "1-3"), ((0, 1, 2), "3-5")],
    ids=list(PLACES),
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
        lost = LostCluster(cluster.store, storage.address, storage.connection)
        stored = await lost.upload(partition, *(client_batch() for _ in offsets))
        await lost.mirrored(partition, *map(placed, stored, offsets))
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


async def test_a_partition_that_no_broker_can_load_takes_no_records(cluster, metadata_dsn):
    await cluster.json(f"aquifer topics create t {KINDS['coordinated']}")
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
