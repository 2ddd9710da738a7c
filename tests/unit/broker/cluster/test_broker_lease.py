"""A broker renews its lease, re-registers after losing it, and stops if another has its id."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

from aquifer_broker.app import BrokerNode
from aquifer_broker.cluster.metadata_link import BrokerLease
from aquifer_core.cluster_metadata.topology import BrokerInfo, Lease, NewTopic
from aquifer_core.errors import DeadlineExceededError
from fixtures.broker.cluster_metadata import InMemoryClusterMetadata
from fixtures.polling import eventually

BROKER = BrokerInfo(broker_id=1, incarnation="i")


class ForgetfulMetadata(InMemoryClusterMetadata):
    """Can lose registration responses."""

    def __init__(self) -> None:
        super().__init__(lease_ms=30)
        self.lost_answers = 0
        self.answers_to_lose = 0

    async def register_broker(self, broker: BrokerInfo) -> Lease:
        lease = await super().register_broker(broker)
        if self.lost_answers < self.answers_to_lose:
            self.lost_answers += 1
            raise DeadlineExceededError("no answer in time")
        return lease


@dataclass
class Told:
    """Records the lease's callbacks."""

    epochs: list[int] = field(default_factory=list)
    superseded: int = 0

    def stop(self) -> None:
        self.superseded += 1


@asynccontextmanager
async def leased(metadata: InMemoryClusterMetadata) -> AsyncIterator[Told]:
    """A broker with a lease."""
    told = Told()
    async with BrokerLease(
        metadata, BROKER, on_registered=told.epochs.append, on_superseded=told.stop
    ):
        yield told


async def test_a_lost_lease_is_taken_again_under_a_new_epoch() -> None:
    metadata = ForgetfulMetadata()
    async with leased(metadata) as told:
        await metadata.expire(1)
        await eventually(lambda: len(told.epochs) == 2)
        assert told.epochs[1] == metadata.brokers[1].broker_epoch > told.epochs[0]
    assert not told.superseded
    assert not metadata.brokers[1].alive


async def test_lost_registration_response_does_not_supersede_the_broker() -> None:
    """The retry must not be mistaken for another process with its id."""
    metadata = ForgetfulMetadata()
    async with leased(metadata) as told:
        metadata.answers_to_lose = 1
        await metadata.expire(1)
        await eventually(lambda: told.superseded or len(told.epochs) == 2)
        assert not told.superseded
        assert told.epochs[1] == metadata.brokers[1].broker_epoch
    assert metadata.lost_answers == 1


async def test_superseded_broker_is_notified() -> None:
    metadata = ForgetfulMetadata()
    async with leased(metadata) as told:
        await metadata.register_broker(BrokerInfo(broker_id=1, incarnation="another"))
        await eventually(lambda: told.superseded)
        assert len(told.epochs) == 1


async def test_a_replaced_process_stops_leading_before_its_next_heartbeat(
    broker: BrokerNode, cluster_metadata: InMemoryClusterMetadata
) -> None:
    await cluster_metadata.create_topics([NewTopic(name="t", assignments={0: (1,)})])
    partitions = broker.services.partitions
    await eventually(lambda: partitions.get("t", 0).is_leader)
    await cluster_metadata.expire(1)
    await cluster_metadata.register_broker(BrokerInfo(broker_id=1, incarnation="another"))
    await eventually(lambda: broker.view.broker_epoch < 0)
    assert broker.view.topic("t").partition(0).leader == 1
    assert not partitions.get("t", 0).is_leader


async def test_a_withdrawal_keeps_the_epoch_and_is_undone_despite_a_lost_response() -> None:
    metadata, told = ForgetfulMetadata(), Told()
    async with BrokerLease(
        metadata, BROKER, on_registered=told.epochs.append, on_superseded=told.stop
    ) as lease:
        metadata.answers_to_lose = 1
        lease.set_withdrawn(True)
        await eventually(lambda: metadata.brokers[1].is_withdrawn)
        lease.set_withdrawn(False)
        await eventually(lambda: not metadata.brokers[1].is_withdrawn)
        assert told.epochs == [metadata.brokers[1].broker_epoch]

        await metadata.go_away()
        await eventually(lease.is_overdue)
