"""`GroupStateStore`, as the broker's client and the metadata service on PostgreSQL implement it."""

import asyncio
from dataclasses import replace

import pytest
from aquifer_core.cluster_metadata.groups import DeliveryRange, ShareState, StoredGroup
from aquifer_core.cluster_metadata.topology import (
    BrokerInfo,
    Coordination,
    Endpoint,
    NewPartitions,
    NewTopic,
)
from aquifer_core.errors import ConcurrentUpdateError, PreconditionError
from aquifer_core.ids import KafkaUuid

GROUP = "g\0'"


@pytest.fixture
def metadata(cluster_metadata):
    return cluster_metadata


@pytest.fixture
async def coordinator(metadata):
    endpoint = Endpoint(listener="PLAINTEXT", host="127.0.0.1", port=1)
    broker = BrokerInfo(broker_id=1, incarnation=str(KafkaUuid.random()), endpoints=(endpoint,))
    epoch = (await metadata.register_broker(broker)).broker_epoch
    return Coordination(broker_id=1, broker_epoch=epoch, cluster_version=epoch)


async def test_group_writes_are_conditional_idempotent_and_fenced(metadata, coordinator):
    store, group = metadata.group_states, StoredGroup(7, "{}")
    with pytest.raises(ConcurrentUpdateError):
        await store.put(GROUP, group, 3, coordinator)
    assert await store.group_ids() == []
    for _ in range(2):
        await store.put(GROUP, group, 0, coordinator)
    with pytest.raises(ConcurrentUpdateError):
        await store.put(GROUP, StoredGroup(8, "[]"), 0, coordinator)
    await metadata.unregister_broker(1, coordinator.broker_epoch)
    with pytest.raises(PreconditionError):
        await store.put(GROUP, StoredGroup(), 7, coordinator)
    assert (await store.group_ids(), await store.get(GROUP)) == ([GROUP], group)


async def test_only_the_latest_claim_writes_share_state(metadata, coordinator):
    store = metadata.group_states
    [topic] = await metadata.create_topics([NewTopic(name="t", assignments={0: (1,)})])
    unset = ShareState(topic_id=topic.topic_id, partition=0)
    state = replace(unset, start_offset=5, ranges=(DeliveryRange(5, 6, 2, complete=False),))

    def claim(token, leader_epoch=0):
        return store.claim_share(GROUP, topic.topic_id, 0, leader_epoch, token)

    async def fenced(call):
        with pytest.raises(ConcurrentUpdateError):
            await call

    await fenced(claim(1))
    await store.put(GROUP, StoredGroup(7, "{}"), 0, coordinator)
    assert await claim(1) == unset
    await fenced(claim(2, leader_epoch=9))
    for _ in range(2):
        await store.write_share(GROUP, state, 1, 4)
    await fenced(store.write_share(GROUP, unset, 1, 3))
    assert await claim(2) == state
    await fenced(store.write_share(GROUP, unset, 1, 5))

    await store.reset_shares(GROUP, [replace(unset, start_offset=1)], coordinator)
    await fenced(store.write_share(GROUP, state, 2, 1))
    assert await store.shares(GROUP) == [replace(unset, start_offset=1)]
    for delete in (
        lambda: store.reset_shares(GROUP, [unset], coordinator),
        lambda: store.put(GROUP, StoredGroup(), 7, coordinator),
        lambda: metadata.delete_topics(["t"]),
    ):
        await store.reset_shares(GROUP, [state], coordinator)
        await delete()
        assert await store.shares(GROUP) == []


async def test_partitions_added_to_a_topic_that_the_group_reads_start_at_zero(
    metadata, coordinator
):
    store = metadata.group_states
    new = [NewTopic(name=name, num_partitions=6, replication_factor=1) for name in ("t", "other")]
    topic, other = (each.topic_id for each in await metadata.create_topics(new))
    for group_id in (GROUP, "late"):
        await store.put(group_id, StoredGroup(7, "{}"), 0, coordinator)

    async def start(partition, group_id=GROUP, topic_id=topic):
        return (await store.claim_share(group_id, topic_id, partition, 0, 1)).start_offset

    assert await asyncio.gather(*map(start, (3, 2, 1, 0))) == [-1] * 4
    await metadata.create_partitions([NewPartitions(name=each.name, total_count=8) for each in new])
    assert [await start(each) for each in (7, 4, 7)] == [0, -1, 0]
    assert [await start(7, "late"), await start(7, topic_id=other)] == [-1, -1]

    await store.reset_shares(GROUP, [ShareState(topic_id=topic, partition=7)], coordinator)
    assert await start(7) == -1
    used = [each for each in await store.shares(GROUP) if each.topic_id == topic]
    assert sorted(each.partition for each in used) == [0, 1, 2, 3, 4, 7]
    await store.reset_shares(GROUP, used, coordinator)
    assert await start(6) == -1
