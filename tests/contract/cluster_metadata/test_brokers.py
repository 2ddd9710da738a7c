"""Registrations, leases and claims on broker ids."""

from dataclasses import replace

import pytest
from aquifer_broker.cluster.ports import ConfigResource
from aquifer_core.cluster_metadata.topology import HELD_UNTIL, NO_LEADER, Endpoint
from aquifer_core.errors import (
    ErrorReason,
    InvalidRequestError,
    PreconditionError,
    RemoteResourceNotFoundError,
)
from fixtures.broker.cluster_steps import (
    configure,
    create,
    new_process,
    refused,
    register,
    snapshot,
    stop,
    stored_partition,
)
from fixtures.polling import eventually


def stale():
    return refused(PreconditionError, ErrorReason.STALE_BROKER_EPOCH)


def unknown():
    return refused(RemoteResourceNotFoundError, ErrorReason.BROKER_NOT_FOUND)


async def test_a_registration_is_published_and_idempotent(metadata, lease_ms):
    broker = new_process(
        1,
        endpoints=(Endpoint(listener="PLAINTEXT", host="a", port=9092),),
        rack="r",
        broker_log_address="a:7400",
        log_dirs=("d",),
    )
    said = replace(broker, previous_broker_epoch=7, topic_defaults={})
    lease = await metadata.register_broker(said)
    state = await snapshot(metadata)
    assert (lease.cluster_id, lease.lease_ms) == (state.cluster_id, lease_ms)
    assert lease.broker_epoch == state.version
    assert state.brokers == (replace(broker, broker_epoch=lease.broker_epoch),)

    assert await metadata.register_broker(said) == lease
    assert await metadata.heartbeat(1, lease.broker_epoch) == lease_ms
    assert await snapshot(metadata) == state
    assert await metadata.register_broker(replace(said, rack="other")) == lease
    assert (await snapshot(metadata)).brokers[0].rack == "other"


async def test_only_the_holder_ends_a_lease_and_the_next_has_a_higher_epoch(metadata):
    broker = new_process(1)
    with unknown():
        await metadata.heartbeat(1, 1)
    await metadata.unregister_broker(1, 1)
    epoch = (await metadata.register_broker(broker)).broker_epoch
    with unknown():
        await metadata.heartbeat(1, epoch + 1)
    await metadata.unregister_broker(1, epoch - 1)
    assert (await snapshot(metadata)).brokers[0].alive

    await metadata.unregister_broker(1, epoch)
    state = await snapshot(metadata)
    assert not state.brokers[0].alive
    await metadata.unregister_broker(1, epoch)
    assert await snapshot(metadata) == state
    with unknown():
        await metadata.heartbeat(1, epoch)
    assert (await metadata.register_broker(broker)).broker_epoch > epoch


@pytest.mark.parametrize("lease_ms", [1000])
async def test_an_expired_lease_ends_leadership_and_a_claim_runs_out(metadata):
    epochs = await register(metadata, 1)
    await create(metadata, (1,))

    async def is_leaderless():
        return (await stored_partition(metadata)).leader == NO_LEADER

    await eventually(is_leaderless)
    assert (await stored_partition(metadata)).isr == (1,)
    with unknown():
        await metadata.heartbeat(1, epochs[1])
    await metadata.claim_broker_id(1, new_process(1).incarnation, "a")
    await eventually(lambda: metadata.claim_broker_id(1, new_process(1).incarnation, "b"))


async def test_a_replaced_process_returns_only_after_its_successor_has_stopped(metadata):
    old = new_process(1, log_dirs=("d",))
    epoch = (await metadata.register_broker(old)).broker_epoch
    with stale():
        await register(metadata, 1, log_dirs=("elsewhere",))
    assert (await register(metadata, 1, log_dirs=("d", "e")))[1] > epoch
    with stale() as raised:
        await metadata.register_broker(old)
    assert HELD_UNTIL not in raised.value.metadata
    with stale():
        await metadata.heartbeat(1, epoch)

    await stop(metadata, 1)
    with stale():
        await metadata.heartbeat(1, epoch)
    await metadata.register_broker(old)
    assert (await snapshot(metadata)).brokers[0].incarnation == old.incarnation


async def test_a_claimed_id_passes_only_to_a_process_with_the_same_locks(metadata, lease_ms):
    first, rival, restarted = (new_process(1) for _ in range(3))

    async def held_until():
        with stale():
            await metadata.register_broker(rival)
        with stale() as raised:
            await metadata.claim_broker_id(1, rival.incarnation, "other locks")
        return raised.value.metadata[HELD_UNTIL]

    for _ in range(2):
        assert await metadata.claim_broker_id(1, first.incarnation, "locks") == lease_ms
    await held_until()
    epoch = (await metadata.register_broker(first)).broker_epoch
    assert await metadata.claim_broker_id(1, first.incarnation, "locks") == lease_ms
    before = await held_until()
    assert await held_until() == before
    await metadata.heartbeat(1, epoch)
    assert await held_until() != before

    await metadata.claim_broker_id(1, restarted.incarnation, "locks")
    assert (await metadata.register_broker(restarted)).broker_epoch > epoch
    await stop(metadata, 1)
    assert await metadata.claim_broker_id(1, rival.incarnation, "other locks") == lease_ms


async def test_only_a_stopped_broker_without_replicas_is_removed(metadata):
    with unknown():
        await metadata.remove_broker(1)
    await register(metadata, 1)
    await configure(metadata, {"log.retention.ms": "5"}, ConfigResource.BROKER, "1")
    with pytest.raises(InvalidRequestError, match="running"):
        await metadata.remove_broker(1)
    await create(metadata, (1,))
    await stop(metadata, 1)
    with pytest.raises(InvalidRequestError, match="replicas"):
        await metadata.remove_broker(1)

    await metadata.delete_topics(["t"])
    await metadata.remove_broker(1)
    state = await snapshot(metadata)
    assert (state.brokers, state.broker_configs) == ((), {})
