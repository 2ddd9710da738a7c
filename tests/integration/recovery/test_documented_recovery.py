"""Disasters, each recovered with the command lines read from docs/operate/recovery.md."""

import asyncio
import shutil
import time

import pytest
from aquifer.manager.v1 import remote_log_manager_service_pb2 as manager_pb2
from aquifer.manager.v1.remote_log_manager_service_pb2_grpc import RemoteLogManagerServiceStub
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_core.cluster_metadata.groups import DeliveryRange, ShareState
from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from aquifer_core.errors import InvalidConfigurationError
from aquifer_rpc.client.calls import call_unary
from aquifer_rpc.convert import tip_to_pb
from fixtures.metadata.cluster_calls import create
from fixtures.polling import eventually
from fixtures.stack.recoverable_cluster import RecoverableCluster, documented

_, REBUILD, STATUS = documented("Restore a lost or outdated database")
PREVIEW, KEEP_ORDERS, CONFIRM = documented("Resume expiration")
(REBUILD_ON_1_AND_4,) = documented("Recover with different brokers")

KEPT = {"retention.ms": "-1", "segment.bytes": "16384"}
TIERED = KEPT | {"remote.storage.enable": "true"}
COLD = TIERED | {"local.retention.ms": "1"}
PAUSED = {EXPIRATION_PAUSED: "true"}
RECORDS = [b"%04d" % number * 250 for number in range(50)]
MONTH_AGO_MS = int(time.time() - 30 * 86_400) * 1000


@pytest.fixture
async def cluster(tmp_path, metadata_dsn):
    async with RecoverableCluster(tmp_path, metadata_dsn) as running:
        yield running


def log_of(cluster, topic, broker_id=1):
    return cluster.nodes[broker_id].services.logs.find(topic, 0)


async def fill(cluster, topic, configs, **options):
    created = await create(cluster.stub, topic, configs=configs, **options)
    assert not created.error_reason, created
    await cluster.produce(topic, RECORDS, timestamp=MONTH_AGO_MS)
    if configs is COLD:
        leader = created.topic.partitions[0].leader
        await eventually(lambda: log_of(cluster, topic, leader).local_log_start_offset == 50)


async def commit(cluster, offset):
    offsets = [
        pb.GroupOffset(topic="orders", offset=offset, commit_timestamp_ms=int(time.time() * 1000))
    ]
    await call_unary(
        cluster.stub.CommitOffsets, pb.CommitOffsetsRequest(group_id="g", offsets=offsets)
    )
    await cluster.wait_for_manifest(lambda found: found["group_offsets"][0]["offset"] == offset)


async def committed(cluster):
    response = await call_unary(cluster.stub.FetchOffsets, pb.FetchOffsetsRequest(group_id="g"))
    return [each.offset for each in response.offsets]


@pytest.mark.wide
async def test_only_the_bucket_survives_and_the_brokers_are_new(cluster):
    await cluster.start(2)
    await fill(cluster, "orders", COLD)
    orders = cluster.nodes[2].view.topic("orders").topic_id
    done = (DeliveryRange(60, 61, 1, complete=True),)
    share = ShareState(topic_id=orders, partition=0, start_offset=60, ranges=done)
    await cluster.nodes[2].groups.reset_shares("queue", [share])
    await commit(cluster, 60)
    await cluster.stop()
    await cluster.lose_database()
    shutil.rmtree(cluster.root / "manager")
    newest = cluster.manifests()[-1]
    newest.with_name(f"{9999:020d}.json.gz").write_bytes(newest.read_bytes()[:-9])

    rebuilt = await cluster.json(REBUILD_ON_1_AND_4, exit_code=1)
    assert rebuilt["cluster"]["corrupt_manifests"] == [9999]
    await cluster.start(1, 4)

    topic_id = rebuilt["partitions"][0]["topic_id"]
    await cluster.json(
        f"aquifer topics create orders --topic-id={topic_id} --config segment.ms=9000000"
    )
    assert dict((await cluster.topics())["orders"].configs) == COLD | PAUSED | {
        "segment.ms": "9000000"
    }
    assert await committed(cluster) == [50]
    states = cluster.nodes[1].groups.states
    assert await states.group_ids() == ["queue"]
    assert await states.shares("queue") == [
        ShareState(topic_id=orders, partition=0, start_offset=50)
    ]
    assert await cluster.produce("orders", RECORDS[:10]) == list(range(50, 60))
    assert await cluster.read("orders", 60) == RECORDS + RECORDS[:10]
    await cluster.wait_for_manifest(lambda found: found["brokers"] == [1, 4])


@pytest.mark.wide
async def test_without_a_manifest_nothing_expires_until_confirmed(cluster):
    await cluster.start(1)
    for topic, configs in {"orders": COLD, "expiring": COLD, "plain": KEPT}.items():
        await fill(cluster, topic, configs)
    cluster_id = (await cluster.snapshot()).cluster_id
    await cluster.stop()
    await cluster.lose_database()
    shutil.rmtree(cluster.store / "_aquifer")

    rebuilt = await cluster.json(REBUILD)
    assert all(row["past_retention"] == row["add"] > 0 for row in rebuilt["partitions"])
    await cluster.start(1)
    assert (await cluster.snapshot()).cluster_id == cluster_id
    await cluster.nodes[1].services.logs._maintenance.run_retention()
    request = manager_pb2.RunTaskRequest(
        topic_id_partition=tip_to_pb(log_of(cluster, "orders").topic_id_partition),
        type=manager_pb2.TASK_TYPE_EXPIRATION,
    )
    async with cluster.session() as session:
        manager = RemoteLogManagerServiceStub(session.manager.channel)
        assert not (await eventually(lambda: call_unary(manager.RunTask, request))).actions

    preview = await eventually(lambda: cluster.json(PREVIEW))
    ends = {row["topic"]: row["end_offset"] for row in preview["partitions"]}
    assert ends == {"expiring": 49, "orders": 49, "plain": 49}
    await cluster.json(KEEP_ORDERS)
    assert (await cluster.json(CONFIRM))["resumed"] == ["expiring", "orders", "plain"]
    await eventually(lambda: not list(cluster.store.glob("expiring-*/*/*.log")))
    await eventually(lambda: log_of(cluster, "plain").log_start_offset == 50)
    assert await cluster.read("orders", 50) == RECORDS


@pytest.mark.wide
async def test_database_restored_from_an_old_backup(cluster):
    await cluster.start(1)
    await fill(cluster, "orders", COLD)
    await create(cluster.stub, "deleted")
    await create(cluster.stub, "recreated")
    backup = await cluster.back_up()
    await cluster.stop(1)
    await cluster.start(1)
    await call_unary(
        cluster.stub.DeleteTopics, pb.DeleteTopicsRequest(names=["deleted", "recreated"])
    )
    await eventually(lambda: cluster.nodes[1].view.topic("recreated") is None)
    await fill(cluster, "recreated", KEPT)
    await cluster.produce("orders", RECORDS)
    await eventually(lambda: log_of(cluster, "orders").local_log_start_offset == 100)
    await commit(cluster, 80)
    await cluster.stop()

    await cluster.restore_backup(backup)
    with pytest.raises(InvalidConfigurationError, match="metadata rebuild"):
        await cluster.start_broker(1)
    await cluster.start()

    async def is_paused():
        return EXPIRATION_PAUSED in (await cluster.topics())["orders"].configs

    await eventually(is_paused)
    assert "metadata rebuild" in str((await cluster.json(STATUS, exit_code=1))["errors"])
    await cluster.stop()
    await cluster.wait_for_manifest(lambda found: len(found["topics"]) == 2)

    assert (await cluster.json(REBUILD))["cluster"]["dropped_topics"] == ["deleted", "recreated"]
    await cluster.start(1)
    assert list(await cluster.topics()) == ["orders", "recreated"]
    assert await committed(cluster) == [80]
    assert await cluster.read("orders", 100) == RECORDS * 2
    assert await cluster.read("recreated", 50) == RECORDS


@pytest.mark.wide
@pytest.mark.parametrize("missing", [0, 1])
async def test_a_segment_whose_upload_was_overtaken_is_copied_again(cluster, missing):
    await cluster.start(1)
    await fill(cluster, "orders", TIERED)
    log = log_of(cluster, "orders")
    await log.roll_active()
    await eventually(lambda: log.offsets.highest_offset_in_remote_storage == 49)
    await commit(cluster, 1)
    await cluster.stop()
    await cluster.lose_database()
    sorted(cluster.store.glob("orders-*/0/*.manifest"))[missing].unlink()

    assert len((await cluster.json(REBUILD))["partitions"][0]["gaps"]) == missing
    await cluster.start(1)
    await cluster.json("aquifer topics alter orders --set local.retention.ms=1")
    await eventually(lambda: log_of(cluster, "orders").local_log_start_offset == 50)
    assert await cluster.read("orders", 50) == RECORDS


@pytest.mark.wide
async def test_segments_only_leaves_topics_to_the_brokers(cluster):
    await cluster.start(1)
    await fill(cluster, "orders", COLD)
    assert (await cluster.json(REBUILD))["cluster"] is None, "a running cluster is left alone"
    await cluster.stop()
    await cluster.lose_database()
    cluster.lose_disks(1)

    dry, applied = [await cluster.json(line) for line in documented("Apache Kafka")]
    assert applied["add"] == dry["add"] > 0
    assert await cluster.topics() == {}
    await cluster.start(1)
    topic_id = applied["partitions"][0]["topic_id"]
    created = await create(
        cluster.stub, "orders", topic_id=topic_id, configs={"remote.storage.enable": "true"}
    )
    assert created.topic.configs[EXPIRATION_PAUSED] == "true"
    assert await cluster.produce("orders", RECORDS[:10]) == list(range(50, 60))
    assert await cluster.read("orders", 50) == RECORDS


async def wait_for_isr(cluster, members):
    async def reached():
        topics = (await cluster.topics()).values()
        return all(set(each.partitions[0].isr) == members for each in topics)

    await eventually(reached, interval_s=0.1)


@pytest.mark.wide
@pytest.mark.parametrize("complete_replica_survives", [True, False])
async def test_the_most_complete_replica_leads(cluster, complete_replica_survives):
    """Broker 1, the preferred leader, falls behind; broker 2 loses its disk; broker 3 starts last."""
    await cluster.start(1, 2, 3)
    assignments = [pb.ReplicaAssignment(partition=0, replicas=[1, 2, 3])]
    for topic, configs in {"orders": COLD, "plain": KEPT}.items():
        await fill(cluster, topic, configs, assignments=assignments, replication_factor=-1)
    await commit(cluster, 1)
    stale = cluster.manifests()[-1]
    content = stale.read_bytes()
    await cluster.stop(1)
    await wait_for_isr(cluster, {2, 3})
    for topic in ("orders", "plain"):
        await cluster.produce(topic, RECORDS)
    leader = (await cluster.topics())["orders"].partitions[0].leader
    await eventually(lambda: log_of(cluster, "orders", leader).local_log_start_offset == 100)
    await cluster.stop()
    await cluster.lose_database()
    cluster.lose_disks(*([2] if complete_replica_survives else [2, 3]))
    stale.with_name(f"{9999:020d}.json.gz").write_bytes(content)

    await cluster.json(REBUILD)
    await cluster.start()
    async with asyncio.TaskGroup() as group:
        waiting = group.create_task(cluster.start(1, 2))

        async def only_3_is_awaited():
            return "brokers [3]" in str((await cluster.json(STATUS, exit_code=1))["errors"])

        await eventually(only_3_is_awaited, interval_s=0.2)
        assert not waiting.done()
        await cluster.start(3)
    await wait_for_isr(cluster, {1, 2, 3})

    plain = RECORDS * (2 if complete_replica_survives else 1)
    for topic, records in {"orders": RECORDS * 2, "plain": plain}.items():
        assert await cluster.produce(topic, [b"new"]) == [len(records)]
        assert await cluster.read(topic, len(records) + 1) == [*records, b"new"]


@pytest.mark.wide
async def test_a_broker_copies_again_what_the_store_has_only_a_manifest_of(cluster):
    await cluster.start(1)
    await fill(cluster, "whole", COLD)  # A store that has no newest segment counts as a wrong one.
    await fill(cluster, "orders", TIERED)
    log = log_of(cluster, "orders")
    await log.roll_active()
    await eventually(lambda: log.offsets.highest_offset_in_remote_storage == 49)
    await commit(cluster, 1)
    await cluster.stop()
    await cluster.lose_database()
    sorted(cluster.store.glob("orders-*/0/*.log"))[-1].unlink()

    assert (await cluster.json(REBUILD, exit_code=1))["await"] == 1
    await cluster.start(1)
    await cluster.until_errors("offsets_missing")
    await eventually(lambda: log_of(cluster, "orders").highest_offset_in_remote_storage == 49)
    await eventually(lambda: cluster.json("aquifer scrub orders --heal"), interval_s=0.5)
    await cluster.until_errors()
    await cluster.json("aquifer topics alter orders --set local.retention.ms=1")
    await eventually(lambda: log_of(cluster, "orders").local_log_start_offset == 50)
    assert await cluster.read("orders", 50) == RECORDS
