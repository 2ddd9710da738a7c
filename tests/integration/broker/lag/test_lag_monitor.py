"""The measured lag is the one that Kafka's tools compute from the admin API."""

from datetime import timedelta

from aquifer_broker.lag.monitor import LagMonitor
from aquifer_broker.protocol.entities import to_uuid
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.cluster_metadata.lag import LagKind
from aquifer_core.cluster_metadata.topology import GroupOffset
from fixtures.broker.cluster_steps import broker_epochs, coordinated_by, create
from fixtures.broker.diskless_brokers import DisklessBrokers
from fixtures.broker.group_requests import ACCEPT, heartbeat, set_start_offset, share_request
from fixtures.broker.logs import client_batch
from fixtures.broker.replicated_brokers import ReplicatedBrokers
from fixtures.clients.wire_topic import WireTopic
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually

G = ("g", "t")


def monitor_of(node, kind=LagKind.CONSUMER):
    services = node.services
    return LagMonitor(
        kind,
        node_id=services.config.node_id,
        partitions=services.partitions,
        metadata=services.metadata,
    )


async def measured(*monitors):
    for each in monitors:
        await each.measure()
    return [each.lags() for each in monitors]


async def commit(metadata, *offsets):
    committed = [GroupOffset(topic="t", partition=n, offset=each) for n, each in enumerate(offsets)]
    await metadata.commit_offsets("g", committed, coordinated_by(1, await broker_epochs(metadata)))


async def test_each_partition_counts_once_at_its_leader(node_cluster):
    nodes, metadata = node_cluster.nodes, node_cluster.any.services.metadata
    topic = await create(metadata, (1, 3), (2, 3), (2, 1))
    for number, leader in enumerate((1, 2, 2)):
        await eventually(lambda n=number, at=leader: nodes[at].services.partitions.get("t", n))
        async with KafkaWire(nodes[leader].port("PLAINTEXT")) as wire:
            written = WireTopic(wire, "t", to_uuid(topic.topic_id))
            await written.produce(client_batch(10), partition=number, acks=1)
        log = nodes[leader].services.logs.get("t", number)
        await eventually(lambda log=log: log.high_watermark == 10)
    await commit(metadata, 1, 2, 3)
    monitors = [monitor_of(node) for node in nodes.values()]
    assert await measured(*monitors) == [{G: 9}, {G: 15}, {}]

    await metadata.reassign({("t", 0): (3, 1)})
    await metadata.elect_leaders([("t", 0)], unclean=False)
    await node_cluster.until(leader=3)
    await eventually(lambda: monitors[0].lags() == {})

    async def has_moved():
        return await measured(*monitors) == [{}, {G: 15}, {G: 9}]

    await eventually(has_moved)
    await metadata.delete_topics(["t"])
    await eventually(lambda: not any(each.lags() for each in monitors))


async def test_share_lag_is_the_one_that_is_described(node_cluster):
    await node_cluster.stop(2, 3)
    async with KafkaWire(node_cluster.any.port("PLAINTEXT")) as wire:
        topic = await WireTopic.create(wire)
        await eventually(lambda: node_cluster.any.services.partitions.get("t", 0).is_leader)
        await topic.produce(client_batch(10))

        async def is_reset():
            for epoch in (0, -1):
                await wire.ask(ApiKey.SHARE_GROUP_HEARTBEAT, 1, heartbeat("g", "m", "t", epoch))
            reset = set_start_offset("g", "t", 2)
            return not (await wire.ask(ApiKey.ALTER_SHARE_GROUP_OFFSETS, 0, reset)).error_code

        await eventually(is_reset)
        session = ("g", "m", topic.topic_id)
        fetch = share_request(*session, 0, max_wait=timedelta(seconds=30))
        await wire.ask(ApiKey.SHARE_FETCH, 2, fetch)
        await wire.ask(ApiKey.SHARE_ACKNOWLEDGE, 2, share_request(*session, 1, (5, 7, ACCEPT)))
        asked = {"groups": [{"group_id": "g", "topics": None}]}
        [group] = (await wire.ask(ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS, 1, asked)).groups
    assert group.topics[0].partitions[0].lag == 5
    assert await measured(monitor_of(node_cluster.any, LagKind.SHARE)) == [{G: 5}]


async def test_records_count_once_committed_and_a_new_leader_waits_until_it_knows_them(
    tmp_path, cluster_metadata
):
    async with ReplicatedBrokers(tmp_path, cluster_metadata) as brokers:
        await brokers.start(1)
        await brokers.register_silent(2)
        topic = await brokers.create(1, 2)
        await topic.produce(client_batch(10), acks=1)
        await commit(brokers.metadata, 0)
        monitor = monitor_of(brokers.nodes[1])
        assert await measured(monitor) == [{G: 0}]

        for replicas in ((2, 1), (1, 2)):
            await brokers.metadata.reassign({("t", 0): replicas})
            await brokers.metadata.elect_leaders([("t", 0)], unclean=False)
        await eventually(lambda: brokers.partition(1).epoch_start_offset == 10)
        assert await measured(monitor) == [{}]


async def test_diskless_records_written_through_another_broker_count_at_the_leader(
    tmp_path, cluster_metadata
):
    async with DisklessBrokers(tmp_path, cluster_metadata) as brokers:
        await brokers.open(brokers=2)
        await brokers.create(1, diskless_enable="true", diskless_mode="leader")
        assert not (await (await brokers.connect(2)).produce(client_batch(10))).error_code
        await commit(brokers.metadata, 4)
        assert await measured(*map(monitor_of, brokers.nodes.values())) == [{G: 6}, {}]


async def test_the_ends_of_topics_without_groups_are_not_read(node_cluster):
    metadata = node_cluster.any.services.metadata
    topic = await create(metadata, (1,))
    looked_up = []

    class Ends(dict):
        def __getitem__(self, topic_id):
            looked_up.append(topic_id)
            return {0: 10}

    ends = Ends.fromkeys([topic.topic_id])
    assert not (await metadata.summarize_lag(LagKind.CONSUMER, 1, ends, 9)).largest
    await commit(metadata, 1)
    assert not (await metadata.summarize_lag(LagKind.SHARE, 1, ends, 9)).largest
    assert looked_up == []
    assert (await metadata.summarize_lag(LagKind.CONSUMER, 1, ends, 9)).largest[0].lag == 9
