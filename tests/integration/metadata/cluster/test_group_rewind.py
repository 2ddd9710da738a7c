"""The report that ends a leader's recovery moves groups back to where the log resumes."""

from dataclasses import replace

import pytest
from aquifer_broker.cluster.metadata_client import GrpcClusterMetadata
from aquifer_core.cluster_metadata.groups import DeliveryRange, ShareState, StoredGroup
from aquifer_core.cluster_metadata.topology import (
    BrokerInfo,
    Coordination,
    GroupOffset,
    NewTopic,
    ReplicaReport,
)
from aquifer_core.errors import ConcurrentUpdateError
from aquifer_core.ids import KafkaUuid
from sqlalchemy import text

STAGE = text("""
INSERT INTO pending_group_offset (
  transactional_id, group_id, topic_id, partition, "offset", leader_epoch, metadata,
  commit_timestamp_ms)
SELECT 'x', 'g', topic_id, n, 90, 0, '', 0
FROM topic, generate_series(0, 1) n
""")
STAGED = text('SELECT "offset" FROM pending_group_offset ORDER BY partition')


class Cluster:
    """Broker 1 has the only replicas of the two partitions of `t`; only partition 0 resumes."""

    def __init__(self, channel):
        self.metadata = GrpcClusterMetadata(channel)
        self.leader_epoch = -1

    async def register(self, broker_id):
        incarnation = str(KafkaUuid.random())
        broker = BrokerInfo(broker_id=broker_id, incarnation=incarnation)
        return (await self.metadata.register_broker(broker)).broker_epoch

    async def crash(self):
        self.broker_epoch = await self.register(1)
        self.leader_epoch += 1
        self.coordination = Coordination(
            broker_id=1, broker_epoch=self.broker_epoch, cluster_version=self.broker_epoch
        )

    async def resume(self, offset, leader_epoch=None):
        report = ReplicaReport(
            topic_id=self.topic_id,
            partition=0,
            leader_epoch=self.leader_epoch if leader_epoch is None else leader_epoch,
            partition_epoch=0,
            resume_offset=offset,
        )
        await self.metadata.report_replicas(1, self.broker_epoch, [report])

    async def commit(self, group_id, offset, leader_epoch, partition=0):
        value = GroupOffset(
            topic="t", partition=partition, offset=offset, leader_epoch=leader_epoch
        )
        await self.metadata.commit_offsets(group_id, [value], self.coordination)

    async def committed(self, group_id):
        found = await self.metadata.fetch_offsets(group_id, None)
        return [(each.offset, each.leader_epoch) for each in found]


@pytest.fixture
async def cluster(metadata_channel):
    made = Cluster(metadata_channel)
    await made.crash()
    [topic] = await made.metadata.create_topics(
        [NewTopic(name="t", assignments={0: (1,), 1: (1,)})]
    )
    made.topic_id = topic.topic_id
    return made


async def test_only_offsets_past_the_resumed_log_move_and_only_once(cluster, metadata_database):
    await cluster.commit("ahead", 90, -1)
    await cluster.commit("ahead", 90, 0, partition=1)
    await cluster.commit("behind", 30, 0)
    await metadata_database.write(lambda connection: connection.execute(STAGE))
    await cluster.crash()
    await cluster.resume(10, leader_epoch=0)
    assert await cluster.committed("ahead") == [(90, -1), (90, 0)]

    await cluster.resume(50)

    assert await cluster.committed("ahead") == [(50, -1), (90, 0)]
    assert await cluster.committed("behind") == [(30, 0)]
    staged = await metadata_database.read(lambda connection: connection.scalars(STAGED))
    assert staged.all() == [50, 90]
    await cluster.commit("ahead", 70, -1)
    await cluster.resume(50)
    assert await cluster.committed("ahead") == [(70, -1), (90, 0)]


async def test_a_late_commit_of_lost_records_skips_no_new_ones(cluster):
    for offset in (50, 80):
        await cluster.crash()
        await cluster.resume(offset)
    for offset, leader_epoch, expected in (
        (90, 0, (50, -1)),
        (50, 0, (50, 0)),
        (70, 1, (70, 1)),
        (90, 1, (80, -1)),
        (90, 2, (90, 2)),
    ):
        await cluster.commit("g", offset, leader_epoch)
        assert await cluster.committed("g") == [expected]


async def test_share_state_keeps_what_survives_and_loses_its_writer(cluster):
    store = cluster.metadata.group_states
    unset = ShareState(topic_id=cluster.topic_id, partition=0)
    retried, done = DeliveryRange(40, 44, 2, False), DeliveryRange(45, 59, 1, True)
    states = {
        "across": replace(
            unset, start_offset=40, ranges=(retried, done, DeliveryRange(60, 69, 1, False))
        ),
        "ahead": replace(unset, start_offset=90, ranges=(DeliveryRange(90, 99, 1, False),)),
        "unset": unset,
    }
    for group_id, state in states.items():
        await store.put(group_id, StoredGroup(1, "{}"), 0, cluster.coordination)
        await store.claim_share(group_id, cluster.topic_id, 0, 0, 7)
        await store.write_share(group_id, state, 7, 1)

    await cluster.crash()
    await cluster.resume(50)

    with pytest.raises(ConcurrentUpdateError):
        await store.write_share("ahead", states["ahead"], 7, 2)
    assert [each for group_id in states for each in await store.shares(group_id)] == [
        replace(unset, start_offset=40, ranges=(retried, done._replace(last_offset=49))),
        replace(unset, start_offset=50),
        unset,
    ]


async def test_an_unclean_election_of_a_diskless_partition_begins_a_recovery(cluster):
    epoch = await cluster.register(2)
    topic = NewTopic(
        name="d",
        assignments={0: (1, 2)},
        configs={"diskless.enable": "true", "diskless.mode": "leader"},
    )
    await cluster.metadata.unregister_broker(1, cluster.broker_epoch)
    await cluster.metadata.create_topics([topic])
    await cluster.metadata.unregister_broker(2, epoch)
    await cluster.register(1)

    [result] = await cluster.metadata.elect_leaders([("d", 0)], unclean=True)

    assert (result.error, result.changed) == (None, True)
    assert (result.partition.leader, result.partition.leader_recovering) == (1, True)
