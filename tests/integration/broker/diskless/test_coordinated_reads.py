"""Reading coordinated topics from copies.

The tests share a cluster: broker 1 is in zone a, brokers 2 and 3 in zone b.
"""

import asyncio
import datetime
import itertools
import time
import uuid
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from datetime import timedelta
from functools import partial
from types import SimpleNamespace

import pytest
import pytest_asyncio
from aquifer_broker.diskless import telemetry, upkeep
from aquifer_broker.diskless.coordinated import followed_logs
from aquifer_broker.hosting import selector
from aquifer_broker.log.diskless.batches import WalBatches
from aquifer_broker.log.tail.log import Tail
from aquifer_broker.protocol.versions import ApiKey
from aquifer_client.journal.coordinator import CoordinatorClient
from aquifer_core.errors import NotLeaderError, UnavailableError
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_core.journal.entries import Marker
from aquifer_core.journal.following import Update
from fixtures.broker.coordinated_cluster import running_coordinated_cluster
from fixtures.broker.group_requests import set_configs, set_start_offset, share_request
from fixtures.broker.logs import client_batch
from fixtures.clients import kafka_clients
from fixtures.clients.fetch_session import LONG_POLL, SessionConsumer
from fixtures.clients.kafka_clients import in_thread
from fixtures.clients.kafka_quotas import set_quota
from fixtures.clients.long_polls import answered, long_fetch, long_share_fetch, waiting
from fixtures.clients.wire_topic import WireTopic
from fixtures.clients.wire_transactions import WireProducer, read_committed
from fixtures.kafka_wire import KafkaWire
from fixtures.metadata.postgres import new_database
from fixtures.polling import eventually
from fixtures.stack.admin_command import AdminCommand
from kio.schema.errors import ErrorCode

pytestmark = pytest.mark.asyncio(loop_scope="module")

OK, RETRY = ErrorCode.none, ErrorCode.not_leader_or_follower
LATEST, EARLIEST, MAX_TIMESTAMP, EARLIEST_LOCAL, LATEST_TIERED, PENDING = range(-1, -7, -1)
ZONES = {1: "a", 2: "b", 3: "b"}
START_MS = int(time.time() * 1000)
_NAMES = (f"t{number}" for number in itertools.count())
_SEQUENCES = Counter()


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory, postgres_dsn, metadata_template):
    root = tmp_path_factory.mktemp("cluster")
    with (
        new_database(postgres_dsn, metadata_template) as dsn,
        pytest.MonkeyPatch.context() as patch,
    ):
        async with running_coordinated_cluster(
            root, dsn, patch, brokers=(), short_wal_epochs=True
        ) as running:
            for node_id, zone in ZONES.items():
                await running.start(node_id, broker_rack=zone)
            yield running


class Topic:
    """A new topic. Most methods are about its partition 0."""

    def __init__(self, cluster, running):
        self.name = next(_NAMES)
        self._cluster = cluster
        self._running = running

    @property
    def info(self):
        return self._cluster.any.view.topic(self.name)

    @property
    def home(self):
        return self.info.partition(0).leader

    @property
    def guest(self):
        """A broker in another zone than the home."""
        return 2 if self.home == 1 else 1

    @property
    def third(self):
        return next(iter(ZONES.keys() - {self.home, self.guest}))

    def copy(self, node_id):
        return self._cluster.nodes[node_id].services.partitions.get(self.name, 0)

    async def create(self, partitions=1, **configs):
        await self._cluster.create_topic(self.name, partitions, **configs)
        await eventually(lambda: self.copy(self.home).is_leader)
        return await self.at(self.home), await self.at(self.guest)

    async def at(self, node_id):
        wire = KafkaWire(self._cluster.nodes[node_id].port("PLAINTEXT"))
        await self._running.enter_async_context(wire)
        return WireTopic(wire, self.name, uuid.UUID(bytes=self.info.topic_id.raw))

    async def alter(self, **configs):
        wire = (await self.at(self.home)).wire
        request = set_configs(self.name, 2, **configs)
        [result] = (await wire.ask(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, request)).responses
        assert result.error_code is OK

    async def released(self, offset):
        """Waits until the journal has given up the entries below an offset."""

        def is_released():
            return (
                copy_of(self._cluster, self.home, self.name).journal_bounds.released_offset
                >= offset
            )

        await eventually(is_released)

    async def producer(self, name):
        producer = WireProducer(self._cluster.any.port("PLAINTEXT"), f"{self.name}-{name}")
        assert await producer.init() is OK
        return producer

    @asynccontextmanager
    async def home_away(self):
        """The home stops, and later returns without its disks, as the home of any partitions."""
        cluster, home = self._cluster, self.home
        await cluster.stop(home)
        try:
            await eventually(lambda: self.home != home and self.copy(self.home).is_leader)
            yield await self.at(self.home)
        finally:
            await cluster.start(home, broker_rack=ZONES[home])
            views = [each.view for each in cluster.nodes.values()]
            await eventually(lambda: len({each.version for each in views}) == 1)
            await eventually(lambda: self.copy(self.home).is_leader)


@pytest_asyncio.fixture(loop_scope="module")
async def topic(cluster):
    async with AsyncExitStack() as running:
        yield Topic(cluster, running)


def keeper(cluster, node_id):
    demand = cluster.nodes[node_id].services.partitions.demand
    return demand._catch_up_followed.__self__.of(0).logs


def copy_of(cluster, node_id, name):
    found = keeper(cluster, node_id)._logs.values()
    return next(each for each in found if each.log.topic_id_partition.topic == name)


@pytest.fixture
def updates_flow(monkeypatch):
    """While this event is clear, no copy gets an update."""
    event = asyncio.Event()
    event.set()

    async def apply(self, *args, apply=followed_logs.FollowedLogs._apply_all):
        await event.wait()
        return await apply(self, *args)

    monkeypatch.setattr(followed_logs.FollowedLogs, "_apply_all", apply)
    yield event
    event.set()


async def write(at, count=1, *, after_ms=0, **options):
    """As the idempotent producer 7, which repeats a batch after a timeout."""
    producer = {"producer_id": 7, "epoch": 0, "sequence": _SEQUENCES[at.name]}
    batch = client_batch(count, timestamp_ms=START_MS + after_ms, **producer, **options)
    _SEQUENCES[at.name] += count

    async def is_written():
        return (await at.produce(batch)).error_code is OK

    await eventually(is_written)


async def settled(request):
    """The first response without a retriable error, which a slow machine may cause."""

    async def final():
        response = await request()
        assert response.error_code is not RETRY
        return response

    return await eventually(final)


async def offset(at, timestamp, **options):
    response = await settled(partial(at.offset, timestamp, **options))
    assert response.error_code is OK
    return response.offset


async def fetch(at, start, **options):
    """A slow read from the store gives an empty response, and is repeated."""

    async def final():
        found = await settled(partial(at.fetch, start, min_bytes=1, max_wait_ms=50_000, **options))
        is_redirected = getattr(found, "preferred_read_replica", -1) >= 0
        diverges = found.diverging_epoch.epoch >= 0
        assert found.records or found.error_code is not OK or is_redirected or diverges
        return found

    return await eventually(final)


async def base_offsets(at, start, **options):
    return [each.base_offset for each in iter_batches((await fetch(at, start, **options)).records)]


async def epoch_end(at, epoch):
    topics = [{"topic": at.name, "partitions": [{"partition": 0, "leader_epoch": epoch}]}]
    response = await at.wire.ask(ApiKey.OFFSET_FOR_LEADER_EPOCH, 4, {"topics": topics})
    return response.topics[0].partitions[0]


async def producers(at):
    topics = [{"name": at.name, "partition_indexes": [0]}]
    response = await at.wire.ask(ApiKey.DESCRIBE_PRODUCERS, 0, {"topics": topics})
    return response.topics[0].partitions[0]


async def described(at):
    response = await at.wire.ask(ApiKey.METADATA, 7, {"topics": [{"name": at.name}]})
    return response.topics[0].partitions


async def test_a_lagging_copy_catches_up_before_it_states_an_offset(topic, updates_flow):
    """DL-61, DL-62."""
    home, guest = await topic.create()
    await write(home, 2)
    assert await offset(guest, LATEST) == 2
    updates_flow.clear()
    await write(home, 3)
    asks = (
        lambda at: at.offset(LATEST),
        lambda at: at.fetch(5),
        lambda at: at.fetch(6),
        partial(epoch_end, epoch=0),
        producers,
    )
    tasks = [
        asyncio.create_task(settled(partial(ask, await topic.at(node_id))))
        for node_id in (topic.home, topic.guest)
        for ask in asks
    ]
    assert not (await asyncio.wait(tasks, timeout=0.3))[0]
    updates_flow.set()

    results = await asyncio.gather(*tasks)
    for latest, at_end, beyond, epoch, active in (results[:5], results[5:]):
        assert (latest.offset, epoch.end_offset) == (5, 5)
        assert (at_end.error_code, beyond.error_code) == (OK, ErrorCode.offset_out_of_range)
        assert [each.producer_id for each in active.active_producers] == [7]


async def test_a_fetch_waits_for_what_its_broker_acknowledged_but_not_forever(
    topic, updates_flow, monkeypatch
):
    home, _ = await topic.create()
    await write(home, 2)
    monkeypatch.setattr(followed_logs, "_ACKNOWLEDGED_S", 60)
    assert (await home.fetch(0)).high_watermark == 2
    updates_flow.clear()
    await write(home, 3)
    fetch = asyncio.create_task(home.fetch(0))
    assert not (await asyncio.wait([fetch], timeout=0.2))[0]
    updates_flow.set()
    assert (await fetch).high_watermark == 5

    monkeypatch.setattr(followed_logs, "_ACKNOWLEDGED_S", 0.01)
    updates_flow.clear()
    await write(home, 1)
    assert (await home.fetch(0)).high_watermark == 5


async def test_a_session_opens_a_copy_and_waits_for_what_its_broker_acknowledged(
    topic, updates_flow, monkeypatch
):
    monkeypatch.setattr(followed_logs, "_ACKNOWLEDGED_S", 60)
    home, guest = await topic.create()
    consumer = SessionConsumer(guest.wire, topic.name)
    assert await consumer.fetch({0: 0}) == {0: (0, [])}
    task = await waiting(consumer.fetch(**LONG_POLL))
    await write(home)
    assert await answered(task) == {0: (1, [0])}
    assert await consumer.fetch({0: 1}) == {}
    updates_flow.clear()
    await write(guest)
    task = await waiting(consumer.fetch())
    updates_flow.set()
    assert await answered(task) == {0: (2, [1])}


async def test_a_request_for_many_partitions_asks_the_coordinator_once(topic, monkeypatch):
    _, guest = await topic.create(partitions=12)
    calls = []

    async def sync(self, keys, sync=CoordinatorClient.sync, **options):
        calls.extend([len(keys)] if any(topic.info.topic_id.raw in key for key in keys) else [])
        return await sync(self, keys, **options)

    monkeypatch.setattr(CoordinatorClient, "sync", sync)
    monkeypatch.setattr(followed_logs, "_CATCH_UP_S", 50)
    partitions = [{"partition_index": each, "timestamp": LATEST} for each in range(13)]
    request = {"replica_id": -1, "topics": [{"name": topic.name, "partitions": partitions}]}
    [listed] = (await guest.wire.ask(ApiKey.LIST_OFFSETS, 1, request)).topics
    assert [each.offset for each in listed.partitions] == [0] * 12 + [-1]
    wanted = [{"partition": n, "fetch_offset": 1, "partition_max_bytes": 1} for n in range(12)]
    request = {
        "max_wait": datetime.timedelta(0),
        "min_bytes": 1,
        "topics": [{"topic": topic.name, "partitions": wanted}],
    }
    [fetched] = (await guest.wire.ask(ApiKey.FETCH, 4, request)).responses
    assert {each.error_code for each in fetched.partitions} == {ErrorCode.offset_out_of_range}
    assert calls == [12, 12]


async def test_without_a_coordinator_open_copies_serve_records_but_no_offsets(cluster, topic):
    """DL-62."""
    home, guest = await topic.create()
    await write(home, 2)
    assert [await offset(each, LATEST) for each in (home, guest)] == [2, 2]
    without_copy = await topic.at(topic.third)
    await cluster.stop_coordinator()
    try:
        for at in (home, guest):
            assert await base_offsets(at, 0) == [0]
            refused = (
                await at.fetch(3),
                await at.offset(EARLIEST),
                await epoch_end(at, 0),
                await producers(at),
                await at.delete_records(1),
            )
            assert {each.error_code for each in refused} == {RETRY}
        assert (await without_copy.fetch(0)).error_code is RETRY
    finally:
        await cluster.start_coordinator()
    kept = topic.copy(topic.guest)
    assert [await offset(each, LATEST) for each in (home, guest, without_copy)] == [2, 2, 2]
    assert topic.copy(topic.guest) is kept


async def test_delete_records_reaches_every_copy_and_may_cut_a_batch(cluster, topic):
    """DL-63."""
    home, guest = await topic.create()
    for after_ms in (0, 10):
        await write(home, 4, after_ms=after_ms)
    beyond = await settled(partial(home.delete_records, 9))
    assert beyond.error_code is ErrorCode.offset_out_of_range
    assert (await settled(partial(guest.delete_records, 2))).low_watermark == 2
    assert await offset(home, EARLIEST) == 2
    assert (await settled(partial(home.delete_records, 6))).low_watermark == 6
    assert await offset(guest, EARLIEST) == 6
    await topic.released(6)

    new = await topic.at(topic.third)
    for at in (home, guest, new):
        assert (await fetch(at, 5)).error_code is ErrorCode.offset_out_of_range
        assert await base_offsets(at, 6) == [4]
        assert [await offset(at, each) for each in (EARLIEST, 0, LATEST)] == [6, 6, 8]
    assert (await settled(partial(new.delete_records, -1))).low_watermark == 8
    assert await offset(home, EARLIEST) == 8


async def test_delete_records_is_refused_unless_the_policy_deletes(cluster, topic):
    home, guest = await topic.create()
    await write(home, 2)
    await topic.alter(**{"cleanup.policy": "compact"})
    await eventually(lambda: topic.copy(topic.home).log.config.compact)
    view = cluster.nodes[topic.guest].view
    await eventually(lambda: view.topic(topic.name).configs["cleanup.policy"] == "compact")
    for at in (home, guest):
        refused = await settled(partial(at.delete_records, 1))
        assert refused.error_code is ErrorCode.policy_violation


async def test_an_idle_copy_leaves_released_records_to_the_bucket_once_that_compacts_them(
    topic, monkeypatch
):
    monkeypatch.setattr(upkeep.SegmentUpkeep, "_is_cached", lambda *_: True)
    home, _ = await topic.create(segment_ms="300")
    await write(home, 2)
    log = topic.copy(topic.home).log
    await eventually(lambda: log.journal_released_offset == 2)
    assert log.local_log_start_offset == 0
    log.update_config(replace(log.config, cleanup_policy=frozenset({"compact"})))
    assert log.local_log_start_offset == 2


async def test_delete_records_is_not_answered_before_the_journal_has_it(
    cluster, topic, monkeypatch
):
    """The proposal is lost on its way, also when a sweep repeats it. A later sweep gets it through."""

    def without_bounds(followed, position=followed_logs.FollowedLog.position):
        return position(followed)._replace(bounds=None)

    home, _ = await topic.create()
    await write(home, 2)
    with monkeypatch.context() as patch:
        patch.setattr(followed_logs.FollowedLog, "position", without_bounds)
        patch.setattr(followed_logs, "_CATCH_UP_S", 600)
        deletion = await waiting(settled(partial(home.delete_records, 1)))
        await eventually(lambda: copy_of(cluster, topic.home, topic.name).wanted_start == 1)
        await keeper(cluster, topic.home)._evict_idle()
        await waiting(deletion)
        assert topic.copy(topic.home).log.log_start_offset == 0
    assert (await answered(deletion)).low_watermark == 1


@pytest.mark.wide
async def test_a_new_copy_of_tiered_records_answers_every_kind_of_offset(topic):
    """DL-63."""
    home, guest = await topic.create(segment_ms="300")
    for after_ms in (0, 200, 100):
        await write(home, 2, after_ms=after_ms)
    await topic.released(6)
    await topic.alter(segment_ms="600000")
    await eventually(lambda: topic.copy(topic.home).log.config.segment_ms == 600_000)
    await write(home, 2, after_ms=50)

    expected = {EARLIEST: 0, LATEST: 8, MAX_TIMESTAMP: 2, LATEST_TIERED: 5, PENDING: 6}
    expected |= {START_MS + 1: 2, START_MS + 201: -1}
    for at in (home, guest):
        assert {each: await offset(at, each) for each in expected} == expected
    assert await offset(guest, EARLIEST_LOCAL) == 6
    assert (await base_offsets(guest, 0))[0] == 0
    assert await base_offsets(guest, 6) == [6]


@pytest.mark.wide
@pytest.mark.parametrize("limit", [{"retention_ms": "1"}, {"retention_bytes": "1"}], ids=str)
async def test_retention_moves_the_log_start_of_every_copy(topic, limit):
    """DL-63."""
    home, guest = await topic.create(segment_ms="300")
    assert await offset(guest, EARLIEST) == 0
    for end in (2, 4):
        await write(home, 2)
        await topic.released(end)
    await topic.alter(**limit)

    start = 4 if "retention_ms" in limit else 2
    await eventually(lambda: topic.copy(topic.guest).log.log_start_offset == start)
    new = await topic.at(topic.third)
    assert [await offset(new, each) for each in (EARLIEST, LATEST)] == [start, 4]
    assert (await fetch(new, start - 1)).error_code is ErrorCode.offset_out_of_range


@pytest.mark.wide
async def test_read_committed_across_the_tiered_boundary_and_a_new_home(cluster, topic):
    """DL-60, DL-61, DL-63: the aborted transaction begins in a tiered segment, and its marker is not tiered."""
    home, _ = await topic.create(segment_ms="300")
    first, second = await topic.producer("first"), await topic.producer("second")
    await first.send(topic.name, b"aborted")
    await second.send(topic.name, b"committed")
    await eventually(lambda: topic.copy(topic.home).log.active_base_offset == 2)
    assert await offset(home, LATEST, isolation=1) == 0
    await topic.alter(segment_ms="600000")
    await eventually(lambda: topic.copy(topic.home).log.config.segment_ms == 600_000)
    assert (await first.end(commit=False), await second.end(commit=True)) == (OK, OK)
    await topic.released(2)
    await first.until_state("CompleteAbort")
    await second.until_state("CompleteCommit")
    # A marker that was resent takes another offset.
    opened, epoch = await offset(home, LATEST), topic.info.partition(0).leader_epoch
    await first.send(topic.name, b"open")

    async with topic.home_away() as new_home:
        assert topic.copy(topic.home).log.local_log_start_offset == 2
        assert await offset(new_home, LATEST, isolation=1) == opened
        assert await read_committed(cluster.bootstrap, topic.name) == [b"committed"]
        first.port = cluster.any.port("PLAINTEXT")
        assert await first.end(commit=True) is OK
        await first.until_state("CompleteCommit")
        assert await offset(new_home, LATEST, isolation=1) > opened + 1
        assert (await settled(partial(epoch_end, new_home, epoch))).end_offset == opened + 1
    assert await read_committed(cluster.bootstrap, topic.name) == [b"committed", b"open"]


@pytest.mark.wide
async def test_a_log_start_inside_a_transaction_and_a_lone_marker_is_tiered(topic):
    """DL-61, DL-63."""
    home, guest = await topic.create()
    producer = await topic.producer("p")
    for value in (b"deleted", b"aborted"):
        await producer.send(topic.name, value)
    assert (await settled(partial(home.delete_records, 1))).low_watermark == 1
    await topic.released(1)
    assert [await offset(each, LATEST, isolation=1) for each in (home, guest)] == [1, 1]
    await topic.alter(segment_ms="300")
    await eventually(lambda: topic.copy(topic.home).log.active_base_offset == 2)

    assert await producer.end(commit=False) is OK
    await producer.until_state("CompleteAbort")
    await offset(guest, LATEST)
    for at in (home, guest):
        [aborted] = (await fetch(at, 1, isolation=1)).aborted_transactions
        assert aborted.producer_id == producer.producer_id
    await topic.released(3)


async def test_a_share_group_starts_after_what_a_lagging_home_lacks(topic, updates_flow):
    """DL-65."""
    home, guest = await topic.create()
    updates_flow.clear()
    for _ in range(2):
        await write(home, 2)
    request = set_start_offset("workers", topic.name, 2)

    async def altered():
        codes = []
        for node_id in ZONES:
            wire = (await topic.at(node_id)).wire
            codes.append((await wire.ask(ApiKey.ALTER_SHARE_GROUP_OFFSETS, 0, request)).error_code)
        return OK in codes

    await eventually(altered)
    acquire = await waiting(long_share_fetch(home.wire, "workers", "m", [home.topic_id], 1))
    updates_flow.set()
    assert await answered(acquire) == [(2, 3)]

    assert await offset(guest, LATEST) == 4
    request = share_request("workers", "other", guest.topic_id, 0)
    [elsewhere] = (await guest.wire.ask(ApiKey.SHARE_FETCH, 2, request)).responses
    assert elsewhere.partitions[0].error_code is RETRY


async def test_min_bytes_and_quotas_count_records_not_placeholders(topic):
    home, guest = await topic.create()
    await write(home, value=bytes(30_000))
    assert await offset(guest, LATEST) == 1
    guest.wire.client_id = topic.name
    await set_quota(home.wire, {"client-id": topic.name}, consumer_byte_rate=5_000.0)
    poll = await waiting(long_fetch(guest.wire, {topic.name: 0}, 50_000))
    await write(home, value=bytes(30_000))
    [records] = await answered(poll)
    # A slow download of the second batch is not awaited.
    assert len(records) > 30_000

    async def is_throttled():
        await guest.send_fetch(0, min_bytes=1, max_wait_ms=50_000)
        return (await guest.wire.receive(ApiKey.FETCH, 12)).throttle_time

    await eventually(is_throttled)


async def test_metadata_spreads_a_zones_clients_over_its_brokers(topic):
    at, _ = await topic.create(partitions=40, factor=-1)
    homes = [each.leader for each in topic.info.partitions]
    leaders, replicas = {}, {}
    for client_id in ("app", "diskless_az=nowhere", "diskless_az=a", "diskless_az=b"):
        at.wire.client_id = client_id
        partitions = await described(at)
        assert all(each.replica_nodes == each.isr_nodes for each in partitions)
        leaders[client_id] = [each.leader_id for each in partitions]
        replicas[client_id] = [set(each.replica_nodes) for each in partitions]
    assert leaders["app"] == leaders["diskless_az=nowhere"] == homes
    assert set(leaders["diskless_az=a"]) == {1}
    pairs = set(zip(homes, leaders["diskless_az=b"], strict=True))
    assert pairs == {(1, 2), (1, 3), (2, 2), (3, 3)}
    assert replicas["diskless_az=b"] == [{each} for each in leaders["diskless_az=b"]]
    assert replicas["app"] == [{1, each} for each in leaders["diskless_az=b"]]


@pytest.mark.wide
async def test_the_declared_replication_factor_reads_back_and_decides_where_consumers_go(
    cluster, topic, monkeypatch
):
    home, _ = await topic.create(factor=1, min_insync_replicas="2")
    await write(home)
    command, rack = AdminCommand(**cluster.endpoints), ZONES[topic.guest]

    async def shown():
        request = {"topics": [{"name": topic.name}]}
        [found] = (await home.wire.ask(ApiKey.DESCRIBE_TOPIC_PARTITIONS, 0, request)).topics
        return [each.replica_nodes for each in (*await described(home), *found.partitions)]

    async def has_replicas(count):
        return [len(set(each)) for each in await shown()] == [count] * 2

    async def reassign(replicas):
        partitions = [{"partition_index": 0, "replicas": replicas}]
        request = {"topics": [{"name": topic.name, "partitions": partitions}]}
        request |= {"timeout": timedelta(seconds=50), "allow_replication_factor_change": False}
        response = await home.wire.ask(ApiKey.ALTER_PARTITION_REASSIGNMENTS, 1, request)
        return response.responses[0].partitions[0]

    async def warnings():
        findings = (await command.run("status", "--json")).document["findings"]
        return [each["remedy"] for each in findings if each["subject"] == f"topic {topic.name}"]

    assert await has_replicas(1)
    await home.wire.ask(ApiKey.API_VERSIONS, 0, {})
    for _ in range(3):
        assert ZONES[(await fetch(home, 0, rack_id=rack)).preferred_read_replica] == rack
    assert not await warnings()
    # Java's consumer comes back from a broker that is not listed.
    assert (await fetch(home, 0, rack_id=rack)).records
    [remedy] = await warnings()
    assert f"--topic {topic.name} --replication-factor 2 --apply" in remedy
    with monkeypatch.context() as patch:
        patch.setattr(selector, "REFERRAL_INTERVAL_S", 0)
        assert ZONES[(await fetch(home, 0, rack_id=rack)).preferred_read_replica] == rack

    refused = await reassign([topic.home, topic.guest])
    assert refused.error_code is ErrorCode.invalid_replica_assignment
    assert "aquifer rebalance --topic TOPIC --replication-factor" in refused.error_message

    for factor, count in ((5, 3), (2, 2)):
        await command.json(
            "rebalance", f"--topic={topic.name}", f"--replication-factor={factor}", "--apply"
        )
        await eventually(partial(has_replicas, count))
        listed = (await command.json("topics", "describe", topic.name))["topic"]
        assert listed["replication_factor"] == factor
        assert not any("factor" in key for key in listed["configs"])
    redirected = await fetch(home, 0, rack_id=rack)
    assert redirected.preferred_read_replica == (await shown())[0][1]
    for replicas in await shown():
        assert (await reassign(replicas)).error_code is OK


async def test_admin_tools_see_a_healthy_topic_with_the_size_of_its_records(topic):
    home, guest = await topic.create(factor=-1, min_insync_replicas="2")
    await write(home, value=bytes(30_000))
    assert await offset(home, LATEST) == await offset(guest, LATEST) == 1

    async def sizes(at):
        request = {"topics": [{"topic": topic.name, "partitions": [0]}]}
        dirs = (await at.wire.ask(ApiKey.DESCRIBE_LOG_DIRS, 4, request)).results
        return [each.partitions[0].partition_size for found in dirs for each in found.topics]

    assert await sizes(home) == [len(client_batch(value=bytes(30_000)))]
    assert await sizes(guest) == []

    async def shown():
        resource = {"resource_type": 2, "resource_name": topic.name}
        resource["configuration_keys"] = ["min.insync.replicas"]
        response = await home.wire.ask(ApiKey.DESCRIBE_CONFIGS, 4, {"resources": [resource]})
        request = {"topics": [{"name": topic.name}]}
        [found] = (await home.wire.ask(ApiKey.DESCRIBE_TOPIC_PARTITIONS, 0, request)).topics
        return int(response.results[0].configs[0].value), len(found.partitions[0].isr_nodes)

    async def is_capped():
        return await shown() == (5, 3)

    assert await shown() == (2, 2)
    await topic.alter(min_insync_replicas="5")
    await eventually(is_capped)


async def test_a_copy_that_leaves_during_a_download_is_no_failure_of_the_store(
    cluster, topic, monkeypatch
):
    home, guest = await topic.create()
    await write(home)
    assert await offset(guest, LATEST) == 1
    copy, errors = topic.copy(topic.guest), []
    monkeypatch.setattr(telemetry, "READ_ERRORS", SimpleNamespace(add=lambda *a: errors.append(a)))
    source, [segment] = copy.log.diskless.source, copy.log.diskless.segments
    keeper(cluster, topic.guest)._tails.discard(copy, reopen=False)
    await eventually(lambda: not copy.log.is_online)

    async def read(*_):
        raise UnavailableError("the connection is closed")

    monkeypatch.setattr(source._downloads, "_read", read)
    with pytest.raises(NotLeaderError):
        await source.read(segment, range(1))
    assert not errors


@pytest.mark.wide
@pytest.mark.parametrize(
    ("setting", "factor"), [("client_id", 3), ("client_rack", 3), ("client_rack", 1)]
)
async def test_a_consumer_gets_all_records_from_its_zone(
    cluster, topic, setting, factor, monkeypatch
):
    """DL-57, DL-62."""
    await topic.create(factor=factor)
    zone, values = ZONES[topic.guest], [b"%d" % each for each in range(20)]
    served = []

    def materialise(self, *args, materialise=WalBatches.materialise):
        served.append(self)
        return materialise(self, *args)

    monkeypatch.setattr(WalBatches, "materialise", materialise)
    write_all = partial(kafka_clients.produce, client_id=f"diskless_az={zone}")
    await in_thread(write_all, cluster.bootstrap, topic.name, values)
    value = f"diskless_az={zone}" if setting == "client_id" else zone
    read = partial(kafka_clients.consume, group=topic.name, commit=False, **{setting: value})
    messages = await in_thread(read, cluster.bootstrap, topic.name, 20)

    assert [each.value() for each in messages] == values
    logs = {each: copy.log.diskless for each in ZONES if (copy := topic.copy(each))}
    assert {ZONES[each] for each, log in logs.items() if log.all[-1] in served} == {zone}
    assert {ZONES[file.broker_id] for file in logs[topic.home].references()} == {zone}


async def test_copies_have_no_files_and_idle_ones_go(cluster, topic, monkeypatch):
    """DL-62."""
    home, guest = await topic.create(flush_messages="1", segment_ms="300")
    await write(home)
    await topic.released(1)
    assert await base_offsets(guest, 0) == [0]
    log_dirs = [path for each in cluster.nodes.values() for path in each.config.log_dirs]
    assert not [found for each in log_dirs for found in each.rglob(f"{topic.name}-*")]

    with monkeypatch.context() as patch:
        patch.setattr(followed_logs, "_IDLE_S", 0)
        await eventually(lambda: topic.copy(topic.guest) is None)
    assert topic.copy(topic.home).is_leader
    assert await base_offsets(guest, 0) == [0]


@pytest.mark.wide
@pytest.mark.parametrize("is_checkpointed", [False, True])
async def test_a_tail_past_its_bound_reads_the_journal_again(
    cluster, topic, monkeypatch, is_checkpointed
):
    """Tiering is held up, so that the rolled segments stay in the tails."""
    may_tier = asyncio.Event()

    @asynccontextmanager
    async def held_segment_data(self, base_offset, segment_data=Tail.segment_data):
        await may_tier.wait()
        async with segment_data(self, base_offset) as data:
            yield data

    monkeypatch.setattr(Tail, "segment_data", held_segment_data)
    monkeypatch.setattr(upkeep, "_MAX_ROLLED_BATCHES", 0)
    monkeypatch.setattr(upkeep, "_IN_USE_MS", 0)
    home, guest = await topic.create()
    assert await offset(guest, LATEST) == 0
    logs = [topic.copy(each).log for each in (topic.home, topic.guest)]
    for end in (6, 12):
        for step in range(3):
            await write(home, 2, after_ms=10 * end + step)
        assert await offset(home, LATEST) == await offset(guest, LATEST) == end
        for each in logs:
            await each.roll_active()
    if is_checkpointed:
        await cluster.stop_coordinator()
        await cluster.start_coordinator()

    async def fold():
        await eventually(lambda: all(s.is_folded for log in logs for s in log.diskless.all[:-1]))

    await fold()
    assert (await base_offsets(guest, 8))[0] == 8
    await fold()
    assert await offset(guest, START_MS + 61) == 2
    await fold()
    assert await offset(guest, MAX_TIMESTAMP) == 10
    assert (await settled(partial(home.delete_records, 3))).low_watermark == 3
    await fold()
    assert (await base_offsets(guest, 3))[0] == 2

    may_tier.set()
    await topic.released(12)
    third = await topic.at(topic.third)
    assert [(await base_offsets(third, each))[0] for each in range(3, 12, 2)] == [2, 4, 6, 8, 10]


@pytest.mark.wide
@pytest.mark.parametrize("journal_grows", [False, True])
async def test_a_copy_with_records_that_the_journal_lacks_is_discarded(
    cluster, topic, journal_grows
):
    """A rebuild leaves such a copy. Here the entry is planted."""
    home, guest = await topic.create()
    await write(home)
    assert await offset(guest, LATEST) == 1
    copy = copy_of(cluster, topic.guest, topic.name)
    lost = Marker(1, 0, START_MS, 8, 0, 0, commit=True).encode()
    await cluster.stop_coordinator()
    copy.apply(Update(copy.key, -1, copy.journal_bounds, 2, lost))
    keeper(cluster, topic.guest)._paused.add(copy)
    await cluster.start_coordinator()
    await offset(home, LATEST)
    for _ in range(2 * journal_grows):
        await write(home)
    await eventually(lambda: copy._is_unverified)
    keeper(cluster, topic.guest)._paused.remove(copy)

    end = 3 if journal_grows else 1
    assert await offset(guest, LATEST) == end
    assert topic.copy(topic.guest) is not copy.partition
    batches = iter_batches((await fetch(guest, 0)).records)
    assert not any(each.is_control for each in batches)


@pytest.mark.wide
async def test_a_home_keeps_its_tail_when_a_log_dir_fails(cluster, topic):
    """DL-66. Last, because the broker keeps the failure."""
    home, _ = await topic.create()
    await write(home)
    copy, logs = topic.copy(topic.home), cluster.nodes[topic.home].services.logs

    async def holders():
        described = await home.wire.ask(ApiKey.DESCRIBE_LOG_DIRS, 2, {"topics": None})
        return [each.log_dir for each in described.results if f"'{topic.name}'" in str(each.topics)]

    first, second = logs._dirs.online[:2]
    assert await holders() == [str(first.path)]
    first.guard.fail(OSError("the disk failed"))

    assert await holders() == [str(second.path)]
    assert await base_offsets(home, 0) == [0]
    assert topic.copy(topic.home) is copy
