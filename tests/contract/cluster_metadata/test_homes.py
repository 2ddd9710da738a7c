"""Homes of coordinated partitions."""

from collections import Counter

from aquifer_core.cluster_metadata.topology import NO_LEADER, LogEnd, NewPartitions, NewTopic
from aquifer_core.errors import ErrorReason
from fixtures.broker.cluster_steps import (
    COORDINATED,
    HOME_FEATURES,
    create,
    isr_change,
    register,
    register_stateless,
    report,
    stop,
    stored_partition,
    stored_topic,
)


def coordinated(name="t", **fields):
    return NewTopic(name=name, configs=COORDINATED, **fields)


async def shares(metadata):
    partitions = (await stored_topic(metadata)).partitions
    assert all(each.replicas == each.isr == (each.leader,) for each in partitions)
    return Counter(each.leader for each in partitions)


async def test_any_replication_factor_or_assignment_gives_one_home(metadata):
    await register(metadata, 1, 2, features=HOME_FEATURES)

    *made, zero, unknown = await metadata.create_topics(
        [
            coordinated("a", replication_factor=3),
            coordinated("b"),
            coordinated(assignments={0: (1, 2), 1: (1, 2), 2: (1, 2)}),
            coordinated("c", replication_factor=0),
            coordinated("d", assignments={0: (9,)}),
        ]
    )
    await metadata.create_partitions([NewPartitions(name="t", total_count=6)])

    assert [each.topic.partitions[0].replicas for each in made] == [(1,), (2,), (1,)]
    assert zero.reason is unknown.reason is ErrorReason.INVALID_REPLICATION_FACTOR
    assert await shares(metadata) == {1: 3, 2: 3}


async def test_homes_follow_the_brokers_that_support_them(metadata):
    """DL-66: adding or removing a broker needs no reassignment."""
    [no_broker] = await metadata.create_topics([coordinated()])
    assert "no broker is running" in no_broker.message
    await register(metadata, 1, features=HOME_FEATURES)
    await metadata.create_topics([coordinated(num_partitions=6)])
    stateless = await register_stateless(metadata)
    assert await shares(metadata) == {1: 3, stateless: 3}

    await register(metadata, 2)  # without tiering
    [refused] = await metadata.create_topics([coordinated("other")])
    assert "brokers [2] do not support it" in refused.message
    await stop(metadata, stateless)
    assert await shares(metadata) == {1: 6}

    before = await stored_partition(metadata)
    await stop(metadata, 1)
    assert (await stored_partition(metadata)).leader == NO_LEADER
    [election] = await metadata.elect_leaders([("t", 0)], unclean=True)
    assert election.error.reason is ErrorReason.NOT_LEADER
    await metadata.remove_broker(1)
    successor = await register_stateless(metadata)
    assert await shares(metadata) == {successor: 6}
    assert (await stored_partition(metadata)).leader_epoch > before.leader_epoch


async def test_a_restarted_home_gets_a_new_epoch_and_a_downgraded_one_never_leads(metadata):
    await register(metadata, 1, features=HOME_FEATURES)
    await create(metadata, (1,), configs=COORDINATED)

    await register(metadata, 1, features=HOME_FEATURES)
    after = await stored_partition(metadata)
    assert (after.leader, after.leader_epoch, after.leader_recovering) == (1, 1, False)

    await register(metadata, 1)
    await metadata.elect_leaders([("t", 0)], unclean=False)
    after = await report(metadata, 1, log_end=LogEnd(leader_epoch=9, offset=5))
    assert (after.leader, after.leader_epoch) == (NO_LEADER, 2)


async def test_elections_reassignments_and_isr_changes_leave_a_home_alone(metadata):
    await register(metadata, 1, 2, features=HOME_FEATURES)
    topic = await create(metadata, (1,), configs=COORDINATED)

    harmless = [
        *await metadata.elect_leaders([("t", 0)], unclean=False),
        *await metadata.elect_leaders([("t", 0)], unclean=True),
        *await metadata.reassign({("t", 0): (1,)}),
        *await metadata.reassign({("t", 0): ()}),
        *await metadata.change_isrs([isr_change(topic, (1,))]),
    ]
    [moved] = await metadata.reassign({("t", 0): (2,)})
    [widened] = await metadata.change_isrs([isr_change(topic, (1, 2))])

    assert {(each.error, each.changed) for each in harmless} == {(None, False)}
    assert "is coordinated" in moved.error.message
    assert widened.error.reason is ErrorReason.INVALID_REQUEST
    assert await stored_topic(metadata) == topic


async def test_a_broker_with_a_failed_log_dir_is_no_home_until_it_registers_again(metadata):
    await register(metadata, 1, 2, features=HOME_FEATURES)
    await metadata.create_topics([coordinated(num_partitions=4)])

    assert (await report(metadata, 1, offline=True, leader_epoch=7)).leader == 1
    assert (await report(metadata, 1, offline=True)).offline_replicas == (1,)
    assert await shares(metadata) == {2: 4}
    await stop(metadata, 2)
    assert {each.leader for each in (await stored_topic(metadata)).partitions} == {NO_LEADER}

    await register(metadata, 1, features=HOME_FEATURES)
    assert await shares(metadata) == {1: 4}
    assert (await stored_partition(metadata)).offline_replicas == ()
