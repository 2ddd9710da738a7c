"""A change of the cluster costs work for what changed, however many other partitions a broker has."""

import asyncio
from collections import Counter
from dataclasses import replace

import pytest
from aquifer_broker.cluster.replica_reporter import ReplicaReporter
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.hosting import reconciler
from aquifer_broker.hosting.assignments import Assignments
from aquifer_broker.hosting.components import Hosting
from aquifer_broker.hosting.hosted_partitions import LeadershipListener
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.manager import LogManager
from aquifer_broker.log.trash_keeper import TopicFates
from aquifer_core.cluster_metadata.topology import NO_LEADER, BrokerInfo, ClusterUpdate
from fixtures.broker.tiered_broker import tiered_topic
from fixtures.polling import eventually


def topic_of(name, count, **configs):
    topic = tiered_topic(name, **configs)
    (first,) = topic.partitions
    return replace(topic, partitions=tuple(replace(first, partition=n) for n in range(count)))


class Broker:
    def __init__(self, logs):
        self.logs, self.view = logs, ClusterView("process")
        self.hosting = Hosting(node_id=1, view=self.view, logs=logs, defaults=LogConfig())
        self.partitions = self.hosting.partitions
        self.touched, self.reconfigured, self.reports = [], [], []
        self.partitions.add_listener(
            LeadershipListener(
                on_hosted=lambda each: self.touched.append(each.log.directory.name),
                on_stopped=lambda *_: None,
            )
        )
        logs.on_config_changed(self.reconfigured.append)

    async def apply(self, *topics, deleted=()):
        """Returns the partitions that the listeners were told about."""
        self.touched.clear()
        self.view.apply(
            ClusterUpdate(
                version=self.view.version + 1,
                brokers=(BrokerInfo(broker_id=1, incarnation="process", broker_epoch=1),),
                topics=topics,
                deleted_topic_ids=tuple(each.topic_id for each in deleted),
            )
        )
        assert await self.partitions.wait_settled(60)
        return sorted(self.touched)

    async def report_replicas(self, _node_id, _broker_epoch, reports):
        self.reports += reports


@pytest.fixture
async def broker(tmp_path):
    dirs = [tmp_path / "a", tmp_path / "b"]
    async with LogManager(dirs, broker_id=1, cluster_id="cluster") as logs:
        made = Broker(logs)
        async with made.hosting.reconciler.loop:
            yield made


async def test_new_partitions_leave_the_others_alone(broker):
    assert await broker.apply(topic_of("old", 2)) == ["old-0", "old-1"]
    assert await broker.apply(topic_of("new", 1)) == ["new-0"]
    assert await broker.apply(topic_of("old", 3)) == ["old-2"]
    assert broker.reconfigured == []


async def test_a_new_epoch_touches_its_partition_and_a_new_config_its_topic(broker):
    topic = topic_of("events", 2)
    await broker.apply(topic, topic_of("other", 1))
    first, second = topic.partitions
    topic = replace(topic, partitions=(first, replace(second, leader_epoch=1)))
    assert await broker.apply(topic) == ["events-1"]

    topic = replace(topic, configs={**topic.configs, "retention.ms": "123456789"})
    assert await broker.apply(topic) == ["events-0", "events-1"]
    assert broker.reconfigured == ["events"]
    assert broker.logs.get("events", 0).config.retention_ms == 123456789


async def test_a_delta_of_one_partition_examines_no_other(broker, monkeypatch):
    topic = topic_of("events", 5)
    await broker.apply(topic)
    examined, current = set(), Assignments.current
    monkeypatch.setattr(
        Assignments,
        "current",
        lambda self, tip, presence: examined.add(tip.partition) or current(self, tip, presence),
    )
    changed = {topic.topic_id: (replace(topic.partitions[3], leader_epoch=1),)}
    broker.view.apply(ClusterUpdate(version=2, changed_partitions=changed))
    assert await broker.partitions.wait_settled(60)

    assert examined == {3}
    epochs = [broker.partitions.get("events", number).leader_epoch for number in range(5)]
    assert epochs == [0, 0, 0, 1, 0]


async def test_new_logs_go_to_the_dir_with_the_fewest(broker):
    def load():
        return sorted(Counter(log.directory.parent for log in broker.logs.logs()).values())

    first, second = topic_of("first", 1), topic_of("second", 1)
    await broker.apply(first)
    await broker.apply(second)
    emptied = broker.logs.get("second", 0).directory.parent
    await broker.apply(deleted=[second])
    await broker.apply(topic_of("third", 1))
    assert broker.logs.get("third", 0).directory.parent == emptied

    await broker.apply(topic_of("many", 20))
    assert load() == [11, 11]


async def test_healthy_replicas_are_not_examined_again_until_they_change(broker, monkeypatch):
    reporter = ReplicaReporter(node_id=1, view=broker.view, logs=broker.logs, metadata=broker)
    healthy, failing = topic_of("healthy", 3), topic_of("failing", 1)
    await broker.apply(healthy, failing)
    examined, get = [], broker.logs.get
    monkeypatch.setattr(broker.logs, "get", lambda *key: examined.append(key[0]) or get(*key))
    async with reporter.loop:
        await eventually(lambda: len(broker.reports) == 4)  # Each tells its log dir.
        examined.clear()
        await eventually(lambda: "failing" in examined)
        examined.clear()
        broker.reports.clear()
        leaderless = replace(failing.partitions[0], leader=NO_LEADER, leader_epoch=1)
        await broker.apply(replace(failing, partitions=(leaderless,)))
        await eventually(lambda: broker.reports)

    assert {report.topic_id for report in broker.reports} == {failing.topic_id}
    assert set(examined) == {"failing"}


async def test_a_new_topic_does_not_wait_for_the_logs_of_a_deleted_one(tmp_path):
    async def ask_fates(topic_ids):
        return TopicFates(kept=topic_ids, gone=())

    def change(**what):
        broker.view.apply(ClusterUpdate(version=broker.view.version + 1, **what))

    def create_at_first(_):
        if not broker.view.topic("new"):
            asyncio.get_running_loop().call_soon(lambda: change(topics=(new,)))

    old, new = topic_of("old", 64), topic_of("new", 1)
    async with LogManager([tmp_path], broker_id=1, cluster_id="c", ask_fates=ask_fates) as logs:
        broker = Broker(logs)
        async with broker.hosting.reconciler.loop:
            await broker.apply(old)
            broker.touched.clear()
            broker.partitions.add_listener(
                LeadershipListener(on_hosted=create_at_first, on_stopped=lambda *_: None)
            )
            change(deleted_topic_ids=(old.topic_id,), hidden_topics=(replace(old, is_hidden=True),))
            await eventually(lambda: len(set(broker.touched)) == 65)

    assert broker.touched.index("new-0") < 48


async def test_constant_changes_of_other_topics_do_not_keep_a_deleted_one_closed(
    tmp_path, monkeypatch
):
    async def ask_fates(topic_ids):
        return TopicFates(kept=topic_ids, gone=())

    def change(**what):
        broker.view.apply(ClusterUpdate(version=broker.view.version + 1, **what))

    def change_again(hosted):
        if hosted.topic_id_partition.topic == "busy" and "old" not in str(broker.touched):
            retention = {"retention.ms": str(10**9 + broker.view.version)}
            change(topics=(replace(busy, configs={**busy.configs, **retention}),))

    monkeypatch.setattr(reconciler, "_HIDDEN_WAIT_S", 0.05)
    old, busy = topic_of("old", 1), topic_of("busy", 1)
    async with LogManager([tmp_path], broker_id=1, cluster_id="c", ask_fates=ask_fates) as logs:
        broker = Broker(logs)
        async with broker.hosting.reconciler.loop:
            await broker.apply(old, busy)
            broker.touched.clear()
            change(deleted_topic_ids=(old.topic_id,), hidden_topics=(replace(old, is_hidden=True),))
            broker.partitions.add_listener(
                LeadershipListener(on_hosted=change_again, on_stopped=lambda *_: None)
            )

            await eventually(lambda: broker.partitions.find(old.id_of(0)))

    assert broker.touched.count("busy-0") > 1
