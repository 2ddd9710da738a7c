"""Partitions that are held back until their logs were compared with remote storage."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.hosting.components import Hosting
from aquifer_broker.hosting.hosted_partitions import LeadershipListener
from aquifer_broker.hosting.partition import Partition
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.manager import LogManager
from aquifer_core.cluster_metadata.topology import ClusterUpdate
from fixtures.broker.tiered_broker import tiered_topic
from fixtures.polling import eventually
from kio.schema.errors import ErrorCode

PARTITIONS = 20
WAIT_S = 60.0


class Broker:
    """A broker whose awaited logs only the test confirms."""

    def __init__(self, logs: LogManager) -> None:
        self.view = ClusterView()
        self.hosting = Hosting(
            node_id=1, view=self.view, logs=logs, defaults=LogConfig(), remote_storage=True
        )
        self.partitions = self.hosting.partitions
        self.version = 0

    async def create(self, **configs: str) -> None:
        """A topic whose logs are all held back."""
        topic = tiered_topic("events", **configs)
        (first,) = topic.partitions
        partitions = tuple(replace(first, partition=number) for number in range(PARTITIONS))
        self.update(
            ClusterUpdate(
                version=1,
                is_snapshot=False,
                cluster_id="cluster",
                topics=(replace(topic, partitions=partitions),),
                deleted_topic_ids=(),
            )
        )
        await eventually(lambda: len(self.partitions.awaited.logs()) == PARTITIONS, WAIT_S)

    def update(self, update: ClusterUpdate) -> None:
        self.version += 1
        self.view.apply(replace(update, version=self.version))

    def hosted(self) -> list[int]:
        """Numbers of the hosted partitions."""
        return sorted(each.topic_id_partition.partition for each in self.partitions.hosted())


@pytest.fixture
async def broker(tmp_path: Path) -> AsyncIterator[Broker]:
    async with LogManager([tmp_path], broker_id=1, cluster_id="cluster") as logs:
        made = Broker(logs)
        async with made.hosting.reconciler.loop:
            yield made


def awaited_in_order(broker):
    return sorted(broker.partitions.awaited.logs(), key=lambda each: each.topic_id_partition)


async def test_nothing_is_hosted_before_it_is_confirmed(broker: Broker) -> None:
    await broker.create()
    assert broker.hosted() == []
    assert broker.partitions.leader("events", 3) is ErrorCode.not_leader_or_follower
    assert not await broker.partitions.wait_settled(0.01)

    chosen = awaited_in_order(broker)[3]
    await broker.partitions.awaited.confirm(chosen)
    await eventually(lambda: broker.hosted() == [3], WAIT_S)
    await broker.partitions.awaited.confirm(chosen)

    for each in broker.partitions.awaited.logs():
        broker.partitions.awaited.asked(each.topic_id_partition)
    assert await broker.partitions.wait_settled(WAIT_S)
    assert broker.hosted() == [3]


async def test_log_confirmed_during_topic_creation_is_hosted(
    broker: Broker,
) -> None:
    await broker.create()
    first, *others = awaited_in_order(broker)
    async with asyncio.TaskGroup() as group:

        def confirm_first(hosted: Partition) -> None:
            if hosted.topic_id_partition.partition == 1:
                group.create_task(broker.partitions.awaited.confirm(first))

        broker.partitions.add_listener(
            LeadershipListener(on_hosted=confirm_first, on_stopped=lambda *_: None)
        )
        for each in others:
            await each.log.confirm_records()
        await broker.partitions.awaited.confirm(others[0])
        await eventually(lambda: len(broker.hosted()) == PARTITIONS, WAIT_S)


async def test_removed_partition_is_no_longer_awaited(broker: Broker) -> None:
    await broker.create()
    (topic,) = broker.view.topics.values()

    broker.update(
        ClusterUpdate(
            version=1,
            is_snapshot=False,
            cluster_id="cluster",
            topics=(),
            deleted_topic_ids=(topic.topic_id,),
        )
    )

    assert not broker.partitions.awaited.logs()
    assert await broker.partitions.wait_settled(WAIT_S)


async def test_a_topic_that_is_no_longer_tiered_waits_for_nothing(broker: Broker) -> None:
    await broker.create()
    (topic,) = broker.view.topics.values()
    plain = replace(topic, configs={"remote.storage.enable": "false"})

    broker.update(
        ClusterUpdate(
            version=1,
            is_snapshot=False,
            cluster_id="cluster",
            topics=(plain,),
            deleted_topic_ids=(),
        )
    )

    await eventually(lambda: len(broker.hosted()) == PARTITIONS, WAIT_S)
    assert not broker.partitions.awaited.logs()
