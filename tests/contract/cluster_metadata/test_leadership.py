"""ISR changes, and clean, preferred and unclean elections."""

from aquifer_core.cluster_metadata.topology import NO_LEADER, LogEnd
from aquifer_core.errors import AquiferError, ErrorReason, PreconditionError
from aquifer_core.ids import KafkaUuid
from fixtures.broker.cluster_steps import (
    configure,
    create,
    isr_change,
    refused,
    register,
    report,
    snapshot,
    stop,
    stored_partition,
    stored_topic,
)


async def lose_the_isr(metadata, configs=None, **fields):
    """Leaves only broker 2 alive, out of sync."""
    await register(metadata, 1, 2, **fields)
    topic = await create(metadata, (1, 2), configs=configs)
    await metadata.change_isrs([isr_change(topic, (1,))])
    await stop(metadata, 1)
    state = await stored_partition(metadata)
    assert (state.leader, state.isr) == (NO_LEADER, (1,))


async def test_isr_changes_are_one_version_and_idempotent(metadata):
    await register(metadata, 1, 2)
    topic = await create(metadata, (1, 2), (1, 2))
    version = (await snapshot(metadata)).version
    changes = [isr_change(topic, (1,), partition=number) for number in (1, 0)]
    for changed in (True, False):
        results = await metadata.change_isrs(changes)
        assert [(each.error, each.changed) for each in results] == [(None, changed)] * 2
        state = await snapshot(metadata)
        assert state.version == version + 1
        assert tuple(each.partition for each in reversed(results)) == state.topics[0].partitions
    after = results[0].partition
    assert (after.isr, after.leader_epoch, after.partition_epoch) == ((1,), 0, 1)


async def test_refused_isr_changes_return_the_current_state(metadata):
    epochs = await register(metadata, 1, 2, 3)
    await create(metadata, (3, 1, 2))
    await stop(metadata, 3, 2)
    epochs |= await register(metadata, 2)
    topic = await stored_topic(metadata)
    cases = [
        (ErrorReason.STALE_LEADER_EPOCH, isr_change(topic, (1, 2), leader_epoch=0)),
        (ErrorReason.NOT_LEADER, isr_change(topic, (1, 2), broker_id=2)),
        (ErrorReason.CONCURRENT_UPDATE, isr_change(topic, (1, 2), partition_epoch=0)),
        (ErrorReason.CONCURRENT_UPDATE, isr_change(topic, (1, 3))),
        (
            ErrorReason.CONCURRENT_UPDATE,
            isr_change(topic, (1, 2), broker_epochs={2: epochs[2] - 1}),
        ),
        (ErrorReason.INVALID_REQUEST, isr_change(topic, (2,))),
        (ErrorReason.INVALID_REQUEST, isr_change(topic, (1, 9))),
    ]
    *refusals, no_partition, no_topic, accepted = await metadata.change_isrs(
        [
            *(change for _, change in cases),
            isr_change(topic, (1,), partition=1),
            isr_change(topic, (1,), topic_id=KafkaUuid.random()),
            isr_change(topic, (1, 2), broker_epochs={2: epochs[2]}),
        ]
    )
    assert [(each.error.reason, each.partition, each.changed) for each in refusals] == [
        (reason, topic.partitions[0], False) for reason, _ in cases
    ]
    assert {type(each.error) for each in (*refusals, no_topic)} == {AquiferError}
    for each in (no_partition, no_topic):
        assert (each.partition, each.error.reason) == (None, ErrorReason.PARTITION_NOT_FOUND)
    assert (accepted.error, accepted.partition.isr) == (None, (1, 2))


async def test_leadership_passes_within_the_isr_and_waits_for_its_last_member(metadata):
    epochs = await register(metadata, 1, 2)
    await create(metadata, (1, 2))

    async def leadership():
        state = await stored_partition(metadata)
        return state.leader, state.leader_epoch, state.isr, state.leader_recovering

    await stop(metadata, 1)
    assert await leadership() == (2, 1, (2,), False)
    await stop(metadata, 2)
    await register(metadata, 1, previous_broker_epoch=epochs[1])
    assert await leadership() == (NO_LEADER, 2, (2,), False)
    await register(metadata, 2, previous_broker_epoch=epochs[2])
    assert await leadership() == (2, 3, (2,), False)


async def test_the_preferred_replica_is_elected_once_it_is_in_sync(metadata):
    await register(metadata, 1, 2)
    await create(metadata, (1, 2))
    await register(metadata, 1)
    early, missing = await metadata.elect_leaders([("t", 0), ("t", 1)], unclean=False)
    assert (early.error.reason, early.partition.leader) == (ErrorReason.NOT_LEADER, 2)
    assert (missing.error.reason, missing.partition) == (ErrorReason.PARTITION_NOT_FOUND, None)

    await metadata.change_isrs([isr_change(await stored_topic(metadata), (1, 2))])
    assert await metadata.elect_leaders([], unclean=False) == []
    [needless] = await metadata.elect_leaders([("t", 0)], unclean=True)
    assert (needless.error, needless.changed, needless.partition.leader) == (None, False, 2)
    for changed in (True, False):
        [result] = await metadata.elect_leaders([("t", 0)], unclean=False)
        state = result.partition
        assert (result.changed, state.leader, state.leader_epoch) == (changed, 1, 2)


async def test_an_unclean_election_on_request_takes_a_replica_out_of_sync(metadata):
    await lose_the_isr(metadata)
    [result] = await metadata.elect_leaders([("t", 0)], unclean=True)
    state = await stored_partition(metadata)
    assert (result.changed, result.partition) == (True, state)
    assert (state.leader, state.isr, state.leader_recovering) == (2, (2,), True)
    await stop(metadata, 2)
    [result] = await metadata.elect_leaders([("t", 0)], unclean=True)
    assert result.error.reason is ErrorReason.NOT_LEADER


async def test_allowing_unclean_elections_holds_one(metadata):
    await lose_the_isr(metadata)
    state = await report(metadata, 2, log_end=LogEnd(leader_epoch=0, offset=5))
    assert state.leader == NO_LEADER
    await configure(metadata, {"unclean.leader.election.enable": "TRUE"})
    assert (await stored_partition(metadata)).leader == 2


async def test_a_topic_that_allows_unclean_elections_holds_one_after_the_reports(metadata):
    await lose_the_isr(metadata, {"unclean.leader.election.enable": "TRUE"})
    assert (await report(metadata, 2, log_end=LogEnd(leader_epoch=0, offset=5))).leader == 2


async def test_an_offline_replica_leaves_the_isr_unless_the_report_is_stale(metadata):
    epochs = await register(metadata, 1, 2)
    topic = await create(metadata, (1, 2))
    with refused(PreconditionError, ErrorReason.STALE_BROKER_EPOCH):
        await metadata.report_replicas(1, epochs[1] - 1, [])
    assert await report(metadata, 1, offline=True, leader_epoch=7) == topic.partitions[0]
    assert await report(metadata, 1, offline=True, partition=1) == topic.partitions[0]

    state = await report(metadata, 1, offline=True)
    assert (state.leader, state.isr, state.offline_replicas) == (2, (2,), (1,))
    assert state.last_known_isr == (1,)
    assert (await report(metadata, 2, committed_without_last_known_isr=True)).last_known_isr == ()
    assert (await report(metadata, 1)).offline_replicas == ()
