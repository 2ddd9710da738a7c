"""A change of the cluster is read once and sent as a change, and following the changes gives the stored state."""

import asyncio
import random
from collections import Counter
from contextlib import AsyncExitStack, aclosing
from dataclasses import replace
from types import SimpleNamespace

import pytest
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer_broker.cluster.metadata_client import GrpcClusterMetadata
from aquifer_broker.cluster.ports import ConfigResource
from aquifer_broker.cluster.view import ClusterView
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_core.cluster_metadata.topology import (
    WITHDRAWN_FEATURE,
    Endpoint,
    NewPartitions,
    NewTopic,
    ReplicaReport,
)
from aquifer_core.config.topic import is_coordinated
from aquifer_core.errors import UnavailableError
from aquifer_core.runtime.clock import SystemClock
from aquifer_manager.adapters import audit_follower
from aquifer_metadata.adapters.postgres.cluster import change_log, rows
from aquifer_metadata.adapters.postgres.cluster.brokers import SqlBrokerStore
from aquifer_metadata.adapters.postgres.cluster.health import PartitionHealth
from aquifer_metadata.adapters.postgres.cluster.updates.topic_image import TopicImage
from aquifer_metadata.adapters.postgres.cluster.watch import SqlClusterWatch
from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from aquifer_metadata.app import running_server
from aquifer_metadata.domain.partitions import homes
from aquifer_metadata.domain.partitions.routing import Routing
from aquifer_metadata.servicer.cluster import cluster_change_parts, cluster_watch_messages
from aquifer_rpc.channel import connect
from aquifer_rpc.client.calls import call_stream
from aquifer_rpc.cluster_parts import watch_request, whole_changes
from aquifer_rpc.convert import cluster as convert
from fixtures.broker.cluster_steps import (
    COORDINATED,
    HOME_FEATURES,
    STATELESS_FEATURES,
    configure,
    new_process,
    snapshot,
)
from fixtures.metadata.homes import rehomed
from fixtures.metadata.lag_rounds import add_topics
from fixtures.metadata.metadata_service import metadata_settings
from fixtures.metadata.table_reads import execute, table_reads
from fixtures.polling import eventually

ENDPOINTS = (Endpoint(listener="PLAINTEXT", host="localhost", port=9092),)


class Follower:
    """A view and the audit's copy that follow the watch, as a broker of this release or, unless
    `accepts_partial`, of 0.4.0.
    """

    def __init__(self, channel, *, accepts_partial=True):
        self.view, self.received_bytes, self.snapshots = ClusterView(), 0, 0
        self._watch = ClusterMetadataServiceStub(channel).WatchClusterMetadata
        self._accepts_partial = accepts_partial
        self._audited = audit_follower._Copy()

    async def catch_up(self, version):
        if self.view.version >= version:
            return
        request = watch_request(self.view.version)
        request.accepts_partial = self._accepts_partial
        async with aclosing(
            whole_changes(call_stream(self._watch, request, deadline_s=120))
        ) as changes:
            async for message in changes:
                self.received_bytes += message.ByteSize()
                self.snapshots += message.HasField("snapshot")
                update = convert.update_from_pb(message)
                is_partial = update.changed_partitions or update.removed_broker_ids
                assert self._accepts_partial or not is_partial
                self.view.apply(update)
                self._audited.apply(message)
                if self.view.version >= version:
                    return

    def assert_has(self, state):
        view = self.view
        assert view.topics == {topic.name: topic for topic in state.topics}
        assert view.brokers == {broker.broker_id: broker for broker in state.brokers}
        configs = {name: view.dynamic_configs(name) for name in view.configured_resources()}
        assert configs == state.broker_configs
        assert self._audited.brokers.keys() == view.brokers.keys()
        audited = map(convert.topic_from_pb, self._audited.topics.values())
        assert {topic.name: topic for topic in audited} == view.topics


@pytest.fixture
async def metadata(metadata_channel):
    await GrpcJournalStore(metadata_channel).claim("coordinator", "127.0.0.1:1")
    return GrpcClusterMetadata(metadata_channel)


async def join(metadata, broker_id, rack, features=STATELESS_FEATURES):
    broker = new_process(broker_id, rack=rack, features=features, endpoints=ENDPOINTS)
    return replace(broker, broker_epoch=(await metadata.register_broker(broker)).broker_epoch)


class RandomChanges:
    """Operations on a cluster. One that changes a broker returns the broker that it has registered, or -1."""

    def __init__(self, rng):
        self.rng, self.count = rng, 100
        self.names = ["add_broker", "stop_broker", "create_topic", "report"] * 2
        self.names += ["restart_broker", "withdraw", "delete_topic", "grow_topic", "alter"]

    async def add_broker(self, metadata, state):
        self.count += 1
        return (await join(metadata, self.count, self.rng.choice("ab"))).broker_id

    async def restart_broker(self, metadata, state):
        broker_id = self.rng.randint(1, 3)
        return (await join(metadata, broker_id, "aab"[broker_id - 1], HOME_FEATURES)).broker_id

    async def stop_broker(self, metadata, state):
        for broker in self._one(broker for broker in state.brokers if broker.alive):
            await metadata.unregister_broker(broker.broker_id, broker.broker_epoch)
        return -1

    async def withdraw(self, metadata, state):
        for broker in self._one(broker for broker in state.brokers if broker.alive):
            features = tuple({*broker.features} ^ {WITHDRAWN_FEATURE})
            await metadata.register_broker(replace(broker, features=features))
        return -1

    async def create_topic(self, metadata, state):
        configs = self.rng.choice(
            [COORDINATED, COORDINATED, {}, {"diskless.enable": "true", "diskless.mode": "leader"}]
        )
        name, factor = f"t{self.rng.randrange(6)}", self.rng.randint(1, 2)
        new = NewTopic(name=name, num_partitions=7, replication_factor=factor, configs=configs)
        await metadata.create_topics([new])

    async def delete_topic(self, metadata, state):
        await metadata.delete_topics([topic.name for topic in self._one(state.topics)])

    async def grow_topic(self, metadata, state):
        for topic in self._one(state.topics):
            more = NewPartitions(name=topic.name, total_count=len(topic.partitions) + 2)
            await metadata.create_partitions([more])

    async def alter(self, metadata, state):
        value = str(self.rng.randrange(10**6, 10**7))
        for topic in self._one(state.topics):
            await configure(metadata, {"max.message.bytes": value}, name=topic.name)
        for broker in self._one(state.brokers):
            changes = {"message.max.bytes": value}
            await configure(metadata, changes, ConfigResource.BROKER, str(broker.broker_id))

    async def report(self, metadata, state):
        """A leader has lost its log directory, or has recovered below a recorded gap."""
        epochs = {broker.broker_id: broker.broker_epoch for broker in state.brokers}
        led = [
            (topic, info) for topic in state.topics for info in topic.partitions if info.leader >= 0
        ]
        for topic, info in self._one([pair for pair in led if pair[1].leader_recovering] or led):
            report = ReplicaReport(
                topic_id=topic.topic_id,
                partition=info.partition,
                leader_epoch=info.leader_epoch,
                partition_epoch=info.partition_epoch,
                offline=not info.leader_recovering,
                resume_offset=15,
            )
            await metadata.report_replicas(info.leader, epochs[info.leader], [report])

    def _one(self, items):
        items = list(items)
        return self.rng.sample(items, min(1, len(items)))


def assert_homes_follow_the_rules(before, after, registered):
    """The statement that moves homes does what the rules of the domain say."""
    topics = sorted(before.topics, key=lambda topic: topic.topic_id.raw)
    old = {topic.name: topic.partitions for topic in topics if is_coordinated(topic.configs)}
    able, routing = homes.candidates(after.brokers), Routing(before.brokers, after.brokers)
    moved = rehomed(old, able, registered=None if registered < 0 else registered)
    for topic in after.topics:
        if topic.name in old:
            pairs = zip(old[topic.name], moved[topic.name], strict=True)
            assert topic.partitions == tuple(
                routing.coordinated(topic.name, *pair) for pair in pairs
            )


async def add_gaps(connection):
    changes = await change_log.begin(connection)
    added = await connection.exec_driver_sql(
        "INSERT INTO offset_gap SELECT topic_id, partition, 10, 20, true FROM topic_partition"
        " WHERE leader_recovering ON CONFLICT DO NOTHING RETURNING topic_id"
    )
    changes.topic_ids.update(added.scalars())
    await changes.finish()


@pytest.mark.wide
@pytest.mark.parametrize("seed", range(2))
async def test_following_deltas_always_gives_the_stored_state(
    metadata, metadata_channel, metadata_dsn, metadata_database, monkeypatch, *, seed
):
    """Two replicas write, some changes are logged as release 0.4.0 does, and followers skip versions."""
    monkeypatch.setattr(rows, "_ROWS_PER_STEP", 10)
    rng = random.Random(seed)
    changes = RandomChanges(rng)
    async with AsyncExitStack() as stack:
        other = await stack.enter_async_context(running_server(metadata_settings(metadata_dsn)))
        other_channel = await stack.enter_async_context(connect(f"127.0.0.1:{other.port}"))
        replicas = metadata, GrpcClusterMetadata(other_channel)
        eager, lazy = Follower(metadata_channel), Follower(other_channel)
        released = Follower(metadata_channel, accepts_partial=False)
        for broker_id, rack in enumerate("aab", 1):
            await join(metadata, broker_id, rack, HOME_FEATURES)
        state = await snapshot(metadata)
        for name in ["create_topic"] * 4 + rng.sample(changes.names * 3, 36):
            before, registered = state, await getattr(changes, name)(rng.choice(replicas), state)
            if rng.random() < 0.2:
                await execute(
                    metadata_database,
                    f"UPDATE cluster_change SET partitions = NULL WHERE version > {before.version}",
                )
            if name == "restart_broker":
                await eager.catch_up((await snapshot(metadata)).version)
                await metadata_database.write(add_gaps)
            state = await snapshot(rng.choice(replicas))
            assert state.topics == await metadata_database.snapshot(rows.load_topics)
            if registered is not None:
                assert_homes_follow_the_rules(before, state, registered)
            for follower in (eager, *(late for late in (lazy, released) if rng.random() < 0.4)):
                await follower.catch_up(state.version)
                follower.assert_has(state)
    assert eager.snapshots == lazy.snapshots == 1


@pytest.fixture
def work(monkeypatch):
    """Counts the partitions that the service loads and encodes."""
    counted = Counter()

    def count(module, name, kind):
        function = getattr(module, name)
        monkeypatch.setattr(module, name, lambda value: counted.update([kind]) or function(value))

    count(rows, "partition_from_row", "loaded")
    count(convert, "partition_to_pb", "encoded")
    count(cluster_change_parts, "partition_to_pb", "encoded")
    return counted


async def test_a_join_and_a_departure_cost_what_moved_however_many_watch(
    metadata, metadata_channel, metadata_database, work
):
    for broker_id in range(30):
        await join(metadata, broker_id, "abc"[broker_id % 3])
    await metadata.create_topics([NewTopic(name=f"t{n}", num_partitions=100) for n in range(10)])
    followers = [Follower(metadata_channel) for _ in range(10)]
    work.clear()
    state = await snapshot(metadata)
    await asyncio.gather(*(follower.catch_up(state.version) for follower in followers))
    assert work == {"loaded": 1000, "encoded": 1000}
    snapshot_bytes = followers[0].received_bytes

    async def costs_what_moved(before):
        for follower in followers:
            follower.received_bytes = 0
        # A new WAL epoch takes a version too.
        version = await metadata_database.read(change_log.current_version)
        await asyncio.gather(*(follower.catch_up(version) for follower in followers))
        delta_work, after = Counter(work), await snapshot(metadata)
        moved = sum(
            len(set(new.partitions) - set(old.partitions))
            for old, new in zip(before.topics, after.topics, strict=True)
        )
        assert 30 < moved < 200
        # A delta is read again if the pool has opened a connection, which might lead to another server.
        assert moved <= delta_work["loaded"] == delta_work["encoded"] < len(followers) * moved
        assert work["loaded"] - delta_work["loaded"] == moved
        for follower in followers:
            follower.assert_has(after)
            assert follower.received_bytes < snapshot_bytes / 4
        return after

    work.clear()
    joined = await join(metadata, 30, "a")
    state = await costs_what_moved(state)
    work.clear()
    await metadata.unregister_broker(30, joined.broker_epoch)
    await costs_what_moved(state)


async def test_a_follower_learns_that_it_has_missed_a_broker(metadata, metadata_channel):
    follower, changes = Follower(metadata_channel), []
    await follower.catch_up(1)
    follower.view.on_change(changes.append)
    await metadata.unregister_broker(1, (await join(metadata, 1, "a")).broker_epoch)
    await follower.catch_up(3)
    assert ([change.missed_broker for change in changes], follower.snapshots) == ([True], 1)


@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE topic_partition SET leader_epoch = 9 WHERE partition = 1",
        "DELETE FROM topic_partition WHERE partition = 1",
        "UPDATE topic SET configs = '{}'",
        "INSERT INTO offset_gap SELECT topic_id, 0, 10, 20, true FROM topic",
        "DELETE FROM topic_partition; DELETE FROM topic",
    ],
)
async def test_a_snapshot_shows_a_database_that_differs_at_the_same_version(
    metadata, metadata_database, statement
):
    """That is what the restore of a backup may leave."""
    await join(metadata, 1, "a")
    await metadata.create_topics([NewTopic(name="t", num_partitions=3)])
    before = await snapshot(metadata)
    await execute(metadata_database, *statement.split("; "))
    stored = await metadata_database.snapshot(rows.load_topics)
    assert (await snapshot(metadata)).topics == stored != before.topics


async def test_a_kept_delta_is_shared_until_the_database_goes_back(metadata_database):
    await change_log.initialize_cluster(metadata_database)
    signal = ChangeSignal(metadata_database)
    brokers = SqlBrokerStore(metadata_database, signal, lease_ms=600_000)
    watch = SqlClusterWatch(metadata_database, signal, SimpleNamespace(monotonic_s=lambda: 0.0))

    async def first_change(version):
        async with aclosing(watch.changes(version, accepts_partial=True)) as changes:
            return await anext(changes)

    await brokers.register(new_process(1))
    assert await first_change(1) is await first_change(1)
    await execute(
        metadata_database,
        *("DELETE FROM broker", "DELETE FROM cluster_change", "UPDATE cluster SET version = 1"),
    )
    assert (await first_change(2)).is_snapshot
    await brokers.register(new_process(2))
    assert [broker.broker_id for broker in (await first_change(1)).brokers] == [2]


async def test_a_stalled_read_of_the_version_fails_the_watches_that_share_it(monkeypatch):
    """Otherwise they would get signs of life, but no change, for as long as one connection hangs."""
    async with Database(DatabaseOptions(dsn="dbname=unused", statement_timeout_ms=100)) as database:
        monkeypatch.setattr(database, "read", lambda _: asyncio.Event().wait())
        watch = SqlClusterWatch(database, ChangeSignal(database), SystemClock())
        async with asyncio.timeout(60):
            waits = (anext(watch.changes(1)) for _ in range(3))
            errors = await asyncio.gather(*waits, return_exceptions=True)
    assert all(isinstance(error, UnavailableError) for error in errors)


async def test_a_loading_watch_shows_signs_of_life_and_its_load_outlives_a_caller(
    metadata, cluster_stub, monkeypatch, work
):
    await join(metadata, 1, "a")
    await metadata.create_topics([NewTopic(name="t", num_partitions=3)])
    may_load, load, loads = asyncio.Event(), TopicImage.load, []

    async def slow_load(image, connection):
        loads.append("begun")
        await may_load.wait()
        loads.append("continued")
        return await load(image, connection)

    monkeypatch.setattr(TopicImage, "load", slow_load)
    monkeypatch.setattr(cluster_watch_messages, "_LOADING_S", 0.01)
    async with aclosing(call_stream(cluster_stub.WatchClusterMetadata, watch_request())) as parts:
        assert (await anext(parts)).continues
        await eventually(lambda: loads)
    async with aclosing(metadata.watch(0, on_part=may_load.set)) as updates:
        assert [topic.name for topic in (await anext(updates)).topics] == ["t"]
    assert (loads[:2], work["loaded"]) == (["begun", "continued"], 3)


async def test_the_health_gauges_read_no_partition_until_a_topic_changes(metadata_dsn):
    async def log_change(connection, statement=None):
        changes = await change_log.begin(connection)
        if statement:
            changes.topic_ids.update((await connection.exec_driver_sql(statement)).scalars())
        await changes.finish(force=True)

    async def rows_read():
        before = await table_reads(database, ["topic_partition"])
        await health.record()
        return (await table_reads(database, ["topic_partition"]) - before).rows

    async with Database(DatabaseOptions(dsn=metadata_dsn, pool_size=1)) as database:
        await change_log.initialize_cluster(database)
        await add_topics(database, 2, 50)
        health = PartitionHealth(database)
        assert await rows_read() >= 100
        await database.write(log_change)
        assert await rows_read() == await rows_read() == 0
        statement = "UPDATE topic_partition SET leader = -1 RETURNING topic_id"
        await database.write(lambda connection: log_change(connection, statement))
        assert await rows_read() >= 100
