"""A partition is hosted by the class that its topic's kind requires, and only where it is needed."""

from dataclasses import replace

import pytest
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.hosting.components import Hosting
from aquifer_broker.hosting.coordinated import CoordinatedPartition
from aquifer_broker.hosting.hosted_partitions import LeadershipListener
from aquifer_broker.hosting.linked import LinkedPartition
from aquifer_broker.hosting.replica import Replica
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.manager import LogManager
from aquifer_core.cluster_metadata.topology import BrokerInfo, ClusterUpdate
from aquifer_core.config.linked import LINKED, Linked
from fixtures.broker.tiered_broker import tiered_topic
from fixtures.polling import eventually

COORDINATED = {"diskless.enable": "true", "diskless.mode": "coordinator"}
CONFIGS = {
    Replica: {},
    CoordinatedPartition: COORDINATED,
    LinkedPartition: {**COORDINATED, LINKED: str(Linked("link", "source"))},
}


class Broker:
    """Broker 1, which records what its listeners are told."""

    def __init__(self, logs):
        self.logs, self.view, self.events = logs, ClusterView("process"), []
        self.hosting = Hosting(node_id=1, view=self.view, logs=logs, defaults=LogConfig())
        self.partitions = self.hosting.partitions
        self.partitions.add_listener(
            LeadershipListener(
                on_hosted=lambda hosted: self.events.append(type(hosted)),
                on_stopped=lambda *_: self.events.append("stopped"),
            )
        )

    async def apply(self, partition_class, *, home=1):
        """Gives the topic `events` a kind and a home, and returns what the listeners were told."""
        self.events.clear()
        version = self.view.version + 1
        topic = tiered_topic("events", leader=home, epoch=version)
        info = replace(topic.partitions[0], replicas=(home,), isr=(home,))
        configs = {**topic.configs, **CONFIGS[partition_class]}
        self.view.apply(
            ClusterUpdate(
                version=version,
                brokers=(BrokerInfo(broker_id=1, incarnation="process", broker_epoch=1),),
                topics=(replace(topic, configs=configs, partitions=(info,)),),
            )
        )
        assert await self.partitions.wait_settled(60)
        return self.events


@pytest.fixture
async def broker(tmp_path):
    async with LogManager([tmp_path], broker_id=1, cluster_id="cluster") as logs:
        made = Broker(logs)
        async with made.hosting.reconciler.loop:
            yield made


@pytest.mark.parametrize(
    ("before", "after"),
    [
        pytest.param(Replica, CoordinatedPartition, id="conversion"),
        pytest.param(LinkedPartition, CoordinatedPartition, id="promotion"),
        pytest.param(CoordinatedPartition, Replica, id="back before a conversion"),
        pytest.param(CoordinatedPartition, LinkedPartition, id="back before a promotion"),
    ],
)
async def test_another_kind_closes_the_partition_and_opens_a_new_one(broker, before, after):
    assert await broker.apply(before) == [before]

    assert await broker.apply(after) == ["stopped", after]

    hosted = broker.partitions.get("events", 0)
    assert hosted.log is broker.logs.find("events", 0)
    assert broker.logs.is_stored(hosted.topic_id_partition) is (after is Replica)


async def test_a_replica_that_moves_away_is_deleted(broker):
    await broker.apply(Replica)
    partition = broker.partitions.get("events", 0).topic_id_partition

    assert await broker.apply(Replica, home=2) == ["stopped"]

    assert not broker.logs.is_stored(partition)


@pytest.mark.parametrize("partition_class", [CoordinatedPartition, LinkedPartition])
async def test_a_tail_outlasts_a_move_of_its_home_until_it_is_discarded(broker, partition_class):
    await broker.apply(partition_class)
    hosted = broker.partitions.get("events", 0)
    await broker.apply(partition_class, home=2)
    assert broker.partitions.get("events", 0) is hosted

    broker.hosting.tails.discard(hosted, reopen=False)

    assert broker.partitions.get("events", 0) is None
    await eventually(lambda: broker.logs.find("events", 0) is None)


async def test_a_request_opens_a_tail_away_from_the_home(broker):
    async def wait_for_tails(_partitions):
        await eventually(lambda: broker.partitions.get("events", 0))
        return ()

    broker.partitions.demand.register_follower(wait_for_tails)
    assert await broker.apply(CoordinatedPartition, home=2) == []

    assert await broker.partitions.catch_up([("events", [0])]) == set()

    assert broker.events == [CoordinatedPartition]
