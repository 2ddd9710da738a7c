"""A transaction has the same outcome in all its partitions and its group offsets, through a rebuild."""

import asyncio

import pytest
from aquifer_client import cluster_manifests
from aquifer_client.journal.mirror import GrpcJournalMirror
from aquifer_core.errors import UnavailableError
from fixtures.broker.node import bootstrap
from fixtures.clients.wire_transactions import WireProducer, read_committed
from fixtures.metadata.cluster_calls import create
from fixtures.polling import eventually
from fixtures.stack.recoverable_cluster import ClusterWithCoordinator

pytestmark = pytest.mark.wide

COORDINATED = "--diskless-mode coordinator"
REBUILD = "aquifer metadata rebuild --apply"


@pytest.fixture
def durable():
    return False


@pytest.fixture
async def cluster(tmp_path, metadata_dsn, durable):
    async with ClusterWithCoordinator(
        tmp_path, metadata_dsn, undelete_grace_s=3600, durable=durable
    ) as made:
        await made.start(1)
        await made.json(f"aquifer topics create coordinated {COORDINATED}")
        await made.json("aquifer topics create classic")
        yield made


async def begin(cluster, value, *topics, protocol=1):
    producer = WireProducer(cluster.nodes[1].port("PLAINTEXT"), value.decode(), protocol)
    assert not await producer.init()
    for topic in topics:
        await producer.send(topic, value)
    return producer


async def served(cluster, *topics):
    return await asyncio.gather(
        *(read_committed(bootstrap(cluster.nodes[1]), each) for each in topics)
    )


@pytest.mark.parametrize("protocol", [1, 2])
async def test_a_decision_whose_markers_are_late_outlives_the_database(cluster, protocol):
    """One partition gets its markers. The others' batch coordinator and leader are down."""
    await cluster.start(2)
    await create(
        cluster.stub,
        "away",
        num_partitions=-1,
        replication_factor=-1,
        assignments=[{"partition": 0, "replicas": [2]}],
    )
    topics = ("classic", "coordinated", "away")
    committing, aborting = [
        await begin(cluster, each, *topics, protocol=protocol)
        for each in (b"committed", b"aborted")
    ]
    assert not await committing.send_offset("group", "classic", 1)
    await cluster.stop("coordinator", 2)
    assert not await committing.end(commit=True)
    assert not await aborting.end(commit=False)
    await cluster.wait_for_manifest(lambda each: len(each["decisions"]) == 2)
    await cluster.stop()
    await cluster.lose_database()

    await cluster.json(REBUILD)
    await cluster.start(1, 2)

    await cluster.until_errors()
    assert await served(cluster, *topics) == [[b"committed"]] * 3
    assert await (await begin(cluster, b"reader")).offset("group", "classic") == 1


async def test_an_old_decision_ends_no_later_transaction_and_the_operator_decides_those(cluster):
    topics = ("classic", "coordinated")
    producer = await begin(cluster, b"first", *topics)
    await cluster.stop("coordinator")
    assert not await producer.end(commit=True)
    await cluster.wait_for_manifest(lambda each: each["decisions"])
    await cluster.stop("manager")
    await cluster.start_coordinator()
    for topic in topics:
        await producer.send(topic, b"second")
    other = await begin(cluster, b"other", *topics)
    await cluster.stop_all()
    await cluster.lose_database()
    await cluster.json(REBUILD)
    await cluster.start(1)

    findings = await cluster.until_errors("transaction_hanging")

    assert len(findings) == 4
    assert await served(cluster, *topics) == [[b"first"]] * 2
    for remedy in {each["remedy"] for each in findings}:
        assert (
            len(
                (await cluster.follow(remedy, choice=str(other.producer_id) in remedy))[
                    "partitions"
                ]
            )
            == 2
        )
    await cluster.until_errors()
    assert await served(cluster, *topics) == [[b"first", b"other"]] * 2
    running = await begin(cluster, b"running", "classic")
    await cluster.json(f"aquifer transactions abort {running.producer_id}", exit_code=1)


@pytest.mark.parametrize("durable", [True])
async def test_no_manifest_has_the_offsets_of_a_commit_whose_marker_is_not_mirrored(
    cluster, monkeypatch
):
    producer = await begin(cluster, b"result", "coordinated")
    assert not await producer.send_offset("group", "classic", 1)
    await cluster.wait_for_manifest(lambda each: len(each["topics"]) == 2)

    async def unreachable(*_):
        raise UnavailableError("the store is unreachable")

    async def exports():
        async with cluster.session() as session:
            return (await session.metadata.describe_recovery()).manifest_sequence

    async def has_tried():
        return await exports() >= before + 2

    monkeypatch.setattr(cluster_manifests, "_MIRROR_WAITS_S", (0,))
    with monkeypatch.context() as patch:
        patch.setattr(GrpcJournalMirror, "put", unreachable)
        assert not await producer.end(commit=True)
        await producer.until_state("CompleteCommit")
        before = await exports()
        await eventually(has_tried)
        await cluster.wait_for_manifest(lambda each: each["decisions"] or not each["group_offsets"])
    await cluster.wait_for_manifest(lambda each: each["group_offsets"])
