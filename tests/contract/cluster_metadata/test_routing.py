"""Brokers that withdraw, and the leader epochs of partitions whose zones change."""

from contextlib import aclosing
from dataclasses import replace

import pytest
from aquifer_core.cluster_metadata.topology import (
    WITHDRAWN_FEATURE,
    Endpoint,
    GroupOffset,
    NewTopic,
)
from aquifer_core.errors import ConcurrentUpdateError
from fixtures.broker.cluster_steps import (
    COORDINATED,
    HOME_FEATURES,
    broker_epochs,
    coordinated_by,
    create,
    isr_change,
    new_process,
    register,
    snapshot,
    stop,
    stored_partition,
    stored_topic,
)

LEADER_BASED = {"diskless.enable": "true", "diskless.mode": "leader"}


async def join(metadata, broker_id, rack=""):
    endpoints = (Endpoint(listener="CLIENT", host="h", port=broker_id),)
    broker = new_process(broker_id, features=HOME_FEATURES, rack=rack, endpoints=endpoints)
    await metadata.register_broker(broker)
    return broker


async def withdraw(metadata, broker):
    await metadata.register_broker(replace(broker, features=(*HOME_FEATURES, WITHDRAWN_FEATURE)))


async def state(metadata, name="t"):
    partition = await stored_partition(metadata, name)
    return partition.leader, partition.leader_epoch


async def test_a_withdrawn_broker_is_no_home_unless_all_have_withdrawn(metadata):
    one, two = await join(metadata, 1), await join(metadata, 2)
    await create(metadata, (1,), (1,), configs=COORDINATED)

    async def homes(name="t"):
        return sorted(each.leader for each in (await stored_topic(metadata, name)).partitions)

    await withdraw(metadata, one)
    await create(metadata, (1,), (1,), name="new", configs=COORDINATED)
    assert await homes() == await homes("new") == [2, 2]
    await withdraw(metadata, two)
    assert await homes() == [1, 2]
    await metadata.register_broker(one)
    assert await homes() == [1, 1]


async def test_the_epoch_rises_when_another_zone_gets_another_broker(metadata):
    await join(metadata, 1, "a")
    await create(metadata, (1,), configs=COORDINATED)

    await join(metadata, 2, "a")
    await join(metadata, 3)
    assert await state(metadata) == (1, 0)
    other = await join(metadata, 4, "b")
    assert await state(metadata) == (1, 1)
    await withdraw(metadata, other)
    assert await state(metadata) == (1, 2)
    await metadata.register_broker(other)
    await stop(metadata, 2, 3, 4)
    assert await state(metadata) == (1, 4)


async def test_only_a_leader_based_partition_follows_its_stand_ins_but_all_leave_a_withdrawn_leader(
    metadata,
):
    leader, *_ = [await join(metadata, number, rack) for number, rack in enumerate("abc", 1)]
    topic = await create(metadata, (1, 2, 3), configs=LEADER_BASED)
    await create(metadata, (1, 2, 3), name="classic")

    await metadata.change_isrs([isr_change(topic, (1, 2))])
    assert await state(metadata) == (1, 1)
    await metadata.change_isrs([isr_change(await stored_topic(metadata), (1, 2, 3))])
    await stop(metadata, 3)
    assert await state(metadata) == (1, 3)
    assert await state(metadata, "classic") == (1, 0)
    await withdraw(metadata, leader)
    assert await state(metadata) == (2, 4)
    assert await state(metadata, "classic") == (2, 1)


async def test_every_move_of_a_withdrawn_brokers_groups_fences_earlier_views(metadata):
    one, *_ = [await join(metadata, number) for number in (1, 2, 3)]
    await create(metadata, (2,))
    offsets = [GroupOffset(topic="t", partition=0, offset=1)]
    coordination = coordinated_by(2, await broker_epochs(metadata))
    async with aclosing(metadata.watch(0)) as updates:
        update = await anext(updates)
        for move in (withdraw(metadata, one), stop(metadata, 3), metadata.register_broker(one)):
            coordination = replace(coordination, cluster_version=update.version)
            await metadata.commit_offsets("g", offsets, coordination)
            await move
            with pytest.raises(ConcurrentUpdateError):
                await metadata.commit_offsets("g", offsets, coordination)
            while update.version == coordination.cluster_version:
                update = await anext(updates)
            assert update.removed_broker_epoch == update.version


@pytest.mark.wide
async def test_a_broker_that_is_held_back_leads_no_new_partition_that_another_can(metadata):
    await register(metadata, 1)
    await register(metadata, 2, features=("withdrawn", "differs=it has no listener CLIENT"))
    await metadata.create_topics(
        [NewTopic(name=f"t{n}", num_partitions=4, replication_factor=n) for n in (1, 2)]
    )
    topics = (await snapshot(metadata)).topics
    placed = {(info.leader, frozenset(info.isr)) for topic in topics for info in topic.partitions}
    assert placed == {(1, frozenset({1})), (1, frozenset({1, 2}))}
