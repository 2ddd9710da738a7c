"""Stateless brokers with the real services and clients."""

import errno
import os
from functools import partial

import pytest
from confluent_kafka import KafkaException, Producer
from confluent_kafka.admin import AdminClient, ConfigResource
from fixtures.clients.kafka_clients import consume, create_topic, in_thread, produce
from fixtures.clients.wire_transactions import WireProducer, read_committed
from fixtures.polling import eventually

pytestmark = pytest.mark.wide

STATELESS = {"broker_stateless": "true"}
VALUES = [b"%d" % each for each in range(30)]


async def write(cluster, values):
    return await in_thread(partial(produce, cluster.bootstrap, "t", values))


async def read(cluster, count):
    """Continues where the group stopped."""
    work = partial(consume, cluster.bootstrap, "t", count, isolation_level="read_committed")
    return [each.value() for each in await in_thread(work)]


async def replace_brokers(cluster, *keys):
    await cluster.stop(*cluster.nodes)
    await cluster.start(*keys, **STATELESS, default_replication_factor="3")
    return {each.config.node_id for each in cluster.nodes.values()}


@pytest.mark.filterwarnings("ignore:alter_configs has been deprecated")
async def test_unchanged_applications_outlive_all_their_stateless_brokers(coordinated_cluster):
    """DL-66: an auto-created topic, a group and a transaction need no broker with a disk."""
    cluster = coordinated_cluster
    first = await replace_brokers(cluster, "a", "b")
    for node_id in (1, 2):
        await cluster.any.services.metadata.remove_broker(node_id)
    await eventually(
        lambda: all(each.view.brokers.keys() == first for each in cluster.nodes.values())
    )
    await write(cluster, VALUES[:20])
    assert await read(cluster, 10) == VALUES[:10]

    second = await replace_brokers(cluster, "a")

    def transact_and_configure():
        producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": "x"})
        producer.init_transactions(60)
        producer.begin_transaction()
        for value in VALUES[20:]:
            producer.produce("t", value)
        producer.commit_transaction(60)
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        resource = ConfigResource("topic", "t", set_config={"retention.ms": "-1"})
        admin.alter_configs([resource])[resource].result(60)
        create_topic(cluster.bootstrap, "changelog", cleanup_policy="compact")
        with pytest.raises(KafkaException, match=r"INVALID_CONFIG.*add a broker with a disk"):
            create_topic(cluster.bootstrap, "classic", diskless_enable="false")

    await in_thread(transact_and_configure)
    assert await read(cluster, 20) == VALUES[10:]
    assert cluster.any.view.brokers.keys() == second
    assert first.isdisjoint(second)
    topic = {"name": "new", "num_partitions": 2, "replication_factor": 3}
    topic |= {"assignments": [], "configs": []}
    [made] = (await cluster.request(19, 7, topics=[topic])).topics
    assert (made.error_code, made.num_partitions, made.replication_factor) == (0, 2, len(second))
    assert {each.name: each.value for each in made.configs}["diskless.mode"] == "coordinator"


async def test_a_stateless_broker_adds_a_partition_at_the_coordinator_of_another(
    coordinated_cluster,
):
    """In protocol version 2, the broker that gets a transaction's first batch adds its partition."""
    cluster = coordinated_cluster
    ids = await replace_brokers(cluster, "a", "b")
    for node_id in (1, 2):
        await cluster.any.services.metadata.remove_broker(node_id)
    nodes = list(cluster.nodes.values())
    await eventually(lambda: all(node.view.brokers.keys() == ids for node in nodes))
    await write(cluster, [b"plain"])
    ports = [node.port("PLAINTEXT") for node in nodes]
    producer = WireProducer(ports[0], "x", protocol=2)
    assert not await producer.init()

    for port in ports:
        for commit in (False, True):
            await producer.send("t", b"committed" if commit else b"aborted", via=port)
            assert not await producer.end(commit=commit)
    await producer.until_state("CompleteCommit")

    assert await read_committed(cluster.bootstrap, "t") == [b"plain", b"committed", b"committed"]


async def test_a_stateless_broker_rejoins_after_its_lease_and_stops_without_scratch_space(
    coordinated_cluster, monkeypatch
):
    cluster, flushed, fsync = coordinated_cluster, [], os.fsync

    def noting(descriptor):
        flushed.append(os.readlink(f"/proc/self/fd/{descriptor}"))
        fsync(descriptor)

    monkeypatch.setattr(os, "fsync", noting)
    await cluster.create_topic()
    [node_id] = await replace_brokers(cluster, "a")
    node = cluster.any
    await write(cluster, VALUES[:10])
    epoch = node.view.broker_epoch

    await node.services.metadata.unregister_broker(node_id, epoch)

    await eventually(lambda: node.view.broker_epoch > epoch, timeout_s=60)
    assert await write(cluster, VALUES[10:]) == list(range(10, 30))
    assert await read(cluster, 30) == VALUES
    assert [each for each in flushed if "broker-a" in each] == []

    node.services.logs._dirs.online[0].guard.fail(OSError(errno.ENOSPC, "full"))
    await eventually(node.stopping.is_set)
    assert node.failed_scratch == node.config.log_dirs[0]
