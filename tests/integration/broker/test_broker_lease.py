"""A broker renews its lease, re-registers after losing it, and stops if another has its id."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from unittest.mock import AsyncMock

import pytest
from aquifer_broker.app import BrokerNode
from aquifer_broker.cluster.metadata_link import BrokerLease
from aquifer_core.cluster_metadata.topology import BrokerInfo, Lease, NewTopic
from aquifer_core.errors import DeadlineExceededError, UnavailableError
from fixtures.broker.cluster_steps import new_process, stop, stored_broker
from fixtures.metadata.cluster_port import ClusterPort, running_cluster_port
from fixtures.polling import eventually

BROKER = new_process(1)


@pytest.fixture
async def metadata(shared_dsn):
    """Leases end only when a test says so. Brokers hear of a short one, and so renew it often."""
    async with running_cluster_port(shared_dsn) as port:
        register = port.register_broker

        async def register_with_short_lease(broker: BrokerInfo) -> Lease:
            return replace(await register(broker), lease_ms=150)

        port.register_broker = register_with_short_lease
        yield port


def lose_next_answer(metadata: ClusterPort) -> list[Lease]:
    """Loses the response to the next registration. The returned list gets that response."""
    register, lost = metadata.register_broker, []

    async def register_and_forget(broker: BrokerInfo) -> Lease:
        lease = await register(broker)
        if not lost:
            lost.append(lease)
            raise DeadlineExceededError("no answer in time")
        return lease

    metadata.register_broker = register_and_forget
    return lost


@dataclass
class Told:
    """Records the lease's callbacks."""

    epochs: list[int] = field(default_factory=list)
    superseded: int = 0

    def stop(self) -> None:
        self.superseded += 1


@asynccontextmanager
async def leased(metadata: ClusterPort) -> AsyncIterator[Told]:
    """A broker with a lease."""
    told = Told()
    async with BrokerLease(
        metadata, BROKER, on_registered=told.epochs.append, on_superseded=told.stop
    ):
        yield told


async def test_a_lost_lease_is_taken_again_under_a_new_epoch(metadata) -> None:
    async with leased(metadata) as told:
        await stop(metadata, 1)
        await eventually(lambda: len(told.epochs) == 2)
        assert told.epochs[1] == (await stored_broker(metadata, 1)).broker_epoch > told.epochs[0]
    assert not told.superseded
    assert not (await stored_broker(metadata, 1)).alive


async def test_lost_registration_response_does_not_supersede_the_broker(metadata) -> None:
    """The retry must not be mistaken for another process with its id."""
    async with leased(metadata) as told:
        lost = lose_next_answer(metadata)
        await stop(metadata, 1)
        await eventually(lambda: told.superseded or len(told.epochs) == 2)
        assert not told.superseded
        assert told.epochs[1] == (await stored_broker(metadata, 1)).broker_epoch
    assert lost


@pytest.mark.parametrize("hears_of_lost_lease", [False, True])
async def test_superseded_broker_is_notified(metadata, hears_of_lost_lease) -> None:
    """The news comes with the answer to a heartbeat, or to the next registration."""
    async with leased(metadata) as told:
        register = metadata.register_broker
        # Otherwise the broker might take its id again before the other process does.
        metadata.register_broker = AsyncMock(side_effect=UnavailableError("no answer"))
        if hears_of_lost_lease:
            await stop(metadata, 1)
            await eventually(lambda: metadata.register_broker.called)
        await register(new_process(1))
        metadata.register_broker = register
        await eventually(lambda: told.superseded)
        assert len(told.epochs) == 1


async def test_a_replaced_process_stops_leading_before_its_next_heartbeat(
    broker: BrokerNode, cluster_metadata: ClusterPort
) -> None:
    await cluster_metadata.create_topics([NewTopic(name="t", assignments={0: (1,)})])
    partitions = broker.services.partitions
    await eventually(lambda: partitions.get("t", 0).is_leader)
    await stop(cluster_metadata, 1)
    await cluster_metadata.register_broker(new_process(1))
    await eventually(lambda: broker.view.broker_epoch < 0)
    assert broker.view.topic("t").partition(0).leader == 1
    assert not partitions.get("t", 0).is_leader


async def test_a_withdrawal_keeps_the_epoch_and_is_undone_despite_a_lost_response(metadata) -> None:
    async def is_withdrawn(expected):
        return (await stored_broker(metadata, 1)).is_withdrawn is expected

    told = Told()
    async with BrokerLease(
        metadata, BROKER, on_registered=told.epochs.append, on_superseded=told.stop
    ) as lease:
        lost = lose_next_answer(metadata)
        lease.set_withdrawn(True)
        await eventually(lambda: is_withdrawn(True))
        lease.set_withdrawn(False)
        await eventually(lambda: is_withdrawn(False))
        assert lost
        assert told.epochs == [(await stored_broker(metadata, 1)).broker_epoch]

        metadata.available = False
        await eventually(lease.is_overdue)
