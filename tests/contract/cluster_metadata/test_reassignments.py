"""Starting, completing and cancelling reassignments."""

from aquifer_core.cluster_metadata.topology import STATELESS_FEATURE
from aquifer_core.errors import ErrorReason
from fixtures.broker.cluster_steps import (
    create,
    isr_change,
    register,
    snapshot,
    stop,
    stored_partition,
    stored_topic,
)


async def test_the_old_replicas_stay_until_the_new_ones_are_in_sync(metadata):
    await register(metadata, 1, 2, 3)
    await create(metadata, (1, 2))
    for changed in (True, False):
        [result] = await metadata.reassign({("t", 0): (3, 2)})
        assert (result.changed, result.partition) == (changed, await stored_partition(metadata))
    state = result.partition
    assert (state.leader, state.adding_replicas, state.removing_replicas) == (1, (3,), (1,))

    [result] = await metadata.change_isrs([isr_change(await stored_topic(metadata), (1, 2, 3))])
    state = result.partition
    assert (state.replicas, state.isr, state.target_replicas) == ((3, 2), (3, 2), ())
    assert (state.leader, state.leader_epoch) == (3, 1)


async def test_a_reassignment_is_cancelled_unless_records_could_be_lost(metadata):
    await register(metadata, 1, 2, 3)
    await create(metadata, (1,))
    await metadata.reassign({("t", 0): (2, 3)})
    for changed in (True, False):
        [result] = await metadata.reassign({("t", 0): ()})
        assert (result.error, result.changed, result.partition.replicas) == (None, changed, (1,))

    await metadata.reassign({("t", 0): (2, 3)})
    await metadata.change_isrs([isr_change(await stored_topic(metadata), (1, 2))])
    await stop(metadata, 1)
    [result] = await metadata.reassign({("t", 0): ()})
    assert result.error.reason is ErrorReason.INVALID_REPLICATION_FACTOR
    assert (await stored_partition(metadata)).target_replicas == (2, 3)


async def test_invalid_targets_are_refused_one_by_one(metadata):
    await register(metadata, 1, 2)
    await register(metadata, 3, features=(STATELESS_FEATURE,))
    topic = await create(metadata, *[(1,)] * 4)
    targets = [(9,), (2, 2), (3,), (2,), (2,)]
    results = await metadata.reassign({("t", n): each for n, each in enumerate(targets)})
    assert [each.error and each.error.reason for each in results] == [
        *[ErrorReason.INVALID_REPLICATION_FACTOR] * 3,
        None,
        ErrorReason.PARTITION_NOT_FOUND,
    ]
    [after] = (await snapshot(metadata)).topics
    assert after.partitions[:3] == topic.partitions[:3]
    assert after.partitions[3].target_replicas == (2,)
