"""Partitions that may have lost records: the choice of a log, and the groups that had read further."""

from dataclasses import replace

import pytest
from aquifer_core.cluster_metadata.groups import DeliveryRange, StoredGroup
from aquifer_core.cluster_metadata.topology import NO_LEADER, GroupOffset, LogEnd
from aquifer_core.cluster_metadata.transactions import (
    ProducerIdentity,
    Transaction,
    TransactionPhase,
)
from aquifer_core.errors import ConcurrentUpdateError
from fixtures.broker.cluster_steps import (
    coordinated_by,
    create,
    register,
    report,
    stop,
    stored_partition,
)


def at(offset, leader_epoch=0):
    return GroupOffset(topic="t", partition=0, offset=offset, leader_epoch=leader_epoch)


async def resume_at(metadata, offset):
    """Restarts broker 1, the only replica, after a crash that cut its log."""
    epochs = await register(metadata, 1)
    assert (await stored_partition(metadata)).leader_recovering
    assert not (await report(metadata, 1, resume_offset=offset)).leader_recovering
    return coordinated_by(1, epochs)


async def test_after_all_replicas_have_crashed_the_longest_log_leads(metadata):
    await register(metadata, 1, 2)
    await create(metadata, (1, 2))
    await stop(metadata, 2, 1)
    await register(metadata, 1, 2)
    shorter = LogEnd(leader_epoch=0, offset=5)
    state = await report(metadata, 1, log_end=shorter)
    assert (state.leader, state.isr, state.log_ends) == (NO_LEADER, (), {1: shorter})

    state = await report(metadata, 2, log_end=replace(shorter, offset=6))
    assert (state.leader, state.isr, state.log_ends, state.leader_recovering) == (2, (2,), {}, True)
    assert (await report(metadata, 1, resume_offset=5)).leader_recovering
    assert not (await report(metadata, 2, resume_offset=6)).leader_recovering


async def test_committed_offsets_move_back_once_to_where_the_log_resumes(metadata):
    coordination = coordinated_by(1, await register(metadata, 1))
    await create(metadata, (1,))
    await metadata.commit_offsets("behind", [at(5)], coordination)
    await metadata.commit_offsets("ahead", [at(9, -1)], coordination)
    coordination = await resume_at(metadata, 5)
    assert await metadata.fetch_offsets("behind", None) == [at(5)]
    assert await metadata.fetch_offsets("ahead", None) == [at(5, -1)]

    # The leader epoch tells a late commit for lost records from progress in the new ones.
    for committed, fetched in ((at(9), at(5, -1)), (at(9, 1), at(9, 1)), (at(9, -1), at(9, -1))):
        await metadata.commit_offsets("ahead", [committed], coordination)
        await report(metadata, 1, resume_offset=5)
        assert await metadata.fetch_offsets("ahead", None) == [fetched]


async def test_pending_offsets_and_share_state_move_back_too(metadata):
    coordination = coordinated_by(1, await register(metadata, 1))
    topic = await create(metadata, (1,))
    log, store = metadata.transactions, metadata.group_states
    ongoing = Transaction(
        transactional_id="x",
        producer=ProducerIdentity(7, 0),
        timeout_ms=1,
        phase=TransactionPhase.ONGOING,
        has_offsets=True,
    )
    version, _ = await log.put(ongoing)
    await log.stage_offsets("x", ongoing.producer, "g", [at(9, -1)], coordination)
    await store.put("s", StoredGroup(1, "{}"), 0, coordination)
    ranges = (DeliveryRange(3, 6, 1, complete=False), DeliveryRange(7, 8, 1, complete=True))
    share = await store.claim_share("s", topic.topic_id, 0, 0, 11)
    share = replace(share, start_offset=3, ranges=ranges)
    await store.write_share("s", share, 11, 1)

    await resume_at(metadata, 5)
    await log.put(replace(ongoing, phase=TransactionPhase.PREPARE_COMMIT, version=version))
    assert await metadata.fetch_offsets("g", None) == [at(5, -1)]
    assert await store.shares("s") == [replace(share, ranges=(ranges[0]._replace(last_offset=4),))]
    with pytest.raises(ConcurrentUpdateError):
        await store.write_share("s", share, 11, 2)
