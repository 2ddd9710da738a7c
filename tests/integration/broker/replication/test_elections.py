"""Leadership through shutdowns, lost disks and administrative requests."""

import asyncio
import shutil
from contextlib import suppress

import pytest
from aquifer_broker.log.errors import LogStorageError
from aquifer_broker.log.partition_log import PartitionLog
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.cluster_metadata.topology import NO_LEADER, LogEnd, NewTopic
from aquifer_core.formats.log_dir.segment_files import CLEAN_SHUTDOWN_NAME
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually
from kio.schema.errors import ErrorCode

PREFERRED, UNCLEAN = 0, 1


async def elect(cluster, election_type, topic="t"):
    response = await cluster.request(
        ApiKey.ELECT_LEADERS,
        2,
        election_type=election_type,
        topic_partitions=[{"topic": topic, "partitions": [0]}],
    )
    return response.replica_election_results[0].partition_result[0].error_code


async def reassign(cluster, replicas, **more):
    topics = [{"name": "t", "partitions": [{"partition_index": 0, "replicas": replicas}]}]
    response = await cluster.request(ApiKey.ALTER_PARTITION_REASSIGNMENTS, 1, topics=topics, **more)
    return response.responses[0].partitions[0].error_code


async def test_controlled_shutdown_hands_over_and_the_preferred_leader_returns(node_cluster):
    cluster = node_cluster
    await cluster.create(1, 2, 3)
    await cluster.stop(1)
    await cluster.until(leader=2, isr=(2, 3))
    assert await elect(cluster, PREFERRED) is ErrorCode.preferred_leader_not_available
    assert await elect(cluster, UNCLEAN) is ErrorCode.election_not_needed
    assert await elect(cluster, PREFERRED, "none") is ErrorCode.unknown_topic_or_partition
    await cluster.produce(b"a")
    await cluster.stop(2, 3)
    await cluster.start(3)
    await cluster.until(leader=3, isr=(3,))
    await cluster.start(
        1, auto_leader_rebalance_enable="true", leader_imbalance_check_interval_seconds="1"
    )
    await cluster.until(leader=1, isr=(1, 3))
    assert await cluster.values(1) == [b"a"]


@pytest.mark.wide
async def test_a_last_leader_that_lost_records_waits_for_the_complete_replica(node_cluster):
    cluster = node_cluster

    def power_cut(folder):
        (folder.parent / CLEAN_SHUTDOWN_NAME).unlink()
        empty_segment(folder)

    def empty_segment(folder):
        next(folder.glob("*.log")).write_bytes(b"")

    def empty_disk(folder):
        shutil.rmtree(folder.parent.parent)

    def lost_log_dir(folder):
        shutil.rmtree(folder.parent)

    await cluster.create(1, 2)
    await cluster.produce(b"a", b"b")
    for damage in (power_cut, empty_segment, shutil.rmtree, empty_disk, lost_log_dir):
        folder = cluster.log(1).directory
        await cluster.stop(2, 1)
        damage(folder)
        await cluster.start(1)
        if damage in (power_cut, empty_segment):
            reported = {"log_ends": {1: LogEnd(leader_epoch=-1, offset=0)}}
        else:
            reported = {"offline_replicas": (1,), "log_ends": {}}
        await cluster.until(leader=NO_LEADER, isr=(), **reported)
        await cluster.start(2)
        await cluster.until(leader=2, isr=(1, 2))
        await eventually(lambda: cluster.log(1).log_end_offset == 2)
        assert await cluster.values(1) == [b"a", b"b"], damage.__name__


async def test_a_stale_replica_leads_only_after_an_unclean_election(node_cluster):
    cluster = node_cluster
    await cluster.create(1, 2)
    await cluster.produce(b"a")
    await cluster.stop(2)
    await cluster.until(isr=(1,), last_known_isr=(2,))

    async def known_to_be_behind():
        await cluster.produce(b"b")
        return not cluster.any.view.topic("t").partition(0).last_known_isr

    await eventually(known_to_be_behind, interval_s=0.3)
    await cluster.stop(1)
    assert await elect(cluster, UNCLEAN) is ErrorCode.eligible_leaders_not_available
    await cluster.start(2)
    await cluster.until(leader=NO_LEADER, log_ends={2: LogEnd(leader_epoch=0, offset=1)})
    assert await elect(cluster, UNCLEAN) is ErrorCode.none
    await cluster.until(leader=2)
    assert await cluster.produce(b"c") == [1]


@pytest.mark.wide
async def test_a_failed_disk_gives_up_leadership(node_cluster):
    cluster = node_cluster
    await cluster.create(1, 2, 3)
    await cluster.produce(b"a")
    log_dir = cluster.log(1).directory.parent
    log_dir.rename(log_dir.with_name("unmounted"))
    with suppress(LogStorageError):
        await cluster.nodes[1].services.logs.write_checkpoints()
    await cluster.until(leader=2, isr=(2, 3), offline_replicas=(1,))
    assert await cluster.produce(b"b") == [1]
    described = await cluster.request(ApiKey.DESCRIBE_TOPIC_PARTITIONS, 0, topics=[])
    assert described.topics[0].partitions[0].offline_replicas == (1,)
    await cluster.stop(1)
    log_dir.with_name("unmounted").rename(log_dir)
    await cluster.start(1)
    await cluster.until(isr=(1, 2, 3), offline_replicas=())
    assert await cluster.values(1) == [b"a", b"b"]


async def test_reassignments_are_validated_listed_cancelled_and_completed(node_cluster):
    cluster = node_cluster
    await cluster.create(1)
    await cluster.produce(b"a")
    for invalid in ([], [2, 2], [9]):
        assert await reassign(cluster, invalid) is ErrorCode.invalid_replica_assignment
    resized = await reassign(cluster, [1, 2], allow_replication_factor_change=False)
    assert resized is ErrorCode.invalid_replication_factor
    await cluster.stop(3)
    assert await reassign(cluster, [2, 3]) is ErrorCode.none
    await cluster.until(isr=(2, 1))
    assert cluster.log(2).recovery_point == 1, "a move could end before the new copy is on disk"
    listed = await cluster.request(ApiKey.LIST_PARTITION_REASSIGNMENTS, 0, topics=None)
    [ongoing] = listed.topics[0].partitions
    assert (ongoing.adding_replicas, ongoing.removing_replicas) == ((2, 3), (1,))
    assert await reassign(cluster, None) is ErrorCode.none
    await cluster.until(replicas=(1,), isr=(1,))
    await cluster.start(3)
    assert await reassign(cluster, [2, 3]) is ErrorCode.none
    await cluster.until(replicas=(2, 3), leader=2)
    assert await cluster.values(2) == await cluster.values(3) == [b"a"]
    await eventually(lambda: cluster.log(1) is None)


@pytest.mark.wide
async def test_a_move_ends_under_steady_writes_although_flushes_are_slow(node_cluster, monkeypatch):
    cluster, flush = node_cluster, PartitionLog.flush

    async def slow_flush(log):
        await asyncio.sleep(0.2)
        await flush(log)

    monkeypatch.setattr(PartitionLog, "flush", slow_flush)
    await cluster.create(1)
    await cluster.produce(b"old")
    assert await reassign(cluster, [1, 2]) is ErrorCode.none

    async def has_joined():
        await cluster.produce(b"new")
        return cluster.any.view.topic("t").partition(0).isr == (1, 2)

    await eventually(has_joined, interval_s=0)
    assert cluster.log(2).recovery_point >= 1


async def test_topic_partitions_are_described_in_pages(broker, cluster_metadata):
    sizes = {"b": 1, "a": 3, "c": 2}
    await cluster_metadata.create_topics(
        [
            NewTopic(name=name, num_partitions=size, replication_factor=1)
            for name, size in sizes.items()
        ]
    )
    await eventually(lambda: broker.view.topics)
    pages, request = [], {"topics": [], "response_partition_limit": 2}
    async with KafkaWire(broker.port("PLAINTEXT")) as wire:
        for _ in range(3):
            response = await wire.ask(ApiKey.DESCRIBE_TOPIC_PARTITIONS, 0, request)
            pages.append(
                [f"{t.name}{p.partition_index}" for t in response.topics for p in t.partitions]
            )
            request["cursor"] = response.next_cursor
    assert pages == [["a0", "a1"], ["a2", "b0"], ["c0", "c1"]]
    assert response.next_cursor is None


@pytest.mark.wide
async def test_only_a_stopped_broker_without_replicas_is_unregistered(node_cluster):
    cluster = node_cluster

    async def unregister(broker_id):
        response = await cluster.request(ApiKey.UNREGISTER_BROKER, 0, broker_id=broker_id)
        return response.error_code, response.error_message

    await cluster.create(1, 3)
    assert await unregister(2) == (ErrorCode.invalid_request, "broker 2 is running; stop it first")
    await cluster.stop(3)
    assert "including t-0); reassign" in (await unregister(3))[1]
    assert await reassign(cluster, [1, 2]) is ErrorCode.none
    await cluster.until(replicas=(1, 2))

    assert await unregister(3) == (ErrorCode.none, None)

    await eventually(
        lambda: all(set(each.view.brokers) == {1, 2} for each in cluster.nodes.values())
    )
    assert (await unregister(3))[0] is ErrorCode.broker_id_not_registered
    await cluster.start(3)
    assert await reassign(cluster, [1, 2, 3]) is ErrorCode.none
    await cluster.until(isr=(1, 2, 3))
