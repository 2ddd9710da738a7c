"""Classic and leader-based topics become coordinated while real clients use them."""

import asyncio
import threading
from contextlib import asynccontextmanager, closing
from functools import partial

import pytest
from aquifer_broker.log.compaction.compactor import CleanerSettings
from aquifer_core.cluster_metadata.hand_over import HandOver, SealedLog
from aquifer_core.cluster_metadata.topology import NO_LEADER
from aquifer_core.config.conversion import Phase, conversion_of
from aquifer_core.config.topic import is_coordinated
from aquifer_core.errors import RemoteStorageUnavailableError
from aquifer_metadata.domain.conversion import pending, phases
from aquifer_storage.domain.hand_overs import HandOvers
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka import admin as kafka_admin
from fixtures.apache_kafka.differential import Probe
from fixtures.broker.logs import client_batch
from fixtures.clients.kafka_clients import (
    CLIENT_DEADLINE_S,
    consume,
    create_topic,
    in_thread,
    poll_messages,
)
from fixtures.conversion import COORDINATED, hold_phase
from fixtures.polling import eventually
from fixtures.stack.admin_command import AdminCommand
from fixtures.stack.console import running_console

CONVERT = ("--set", "diskless.enable=true", "--set", "diskless.mode=coordinator")


@pytest.fixture(autouse=True)
def _no_time_limits(monkeypatch):
    """A stalled machine must not cost an attempt."""
    monkeypatch.setattr(phases, "limit_ms", lambda _: 600_000)
    monkeypatch.setattr(phases, "retry_delay_ms", lambda _: 0)


@pytest.fixture
def cluster(coordinated_cluster):
    return coordinated_cluster


@pytest.fixture
def command(cluster):
    return AdminCommand(**cluster.endpoints)


async def create(cluster, name="t", partitions=1, **configs):
    await in_thread(partial(create_topic, cluster.bootstrap, name, partitions, 2, **configs))
    await eventually(lambda: all(node.view.topic(name) for node in cluster.nodes.values()))


async def alter(cluster, topic, configs):
    """With IncrementalAlterConfigs; None deletes a config."""
    kinds = kafka_admin.AlterConfigOpType
    entries = [
        kafka_admin.ConfigEntry(
            key, value, incremental_operation=kinds.SET if value else kinds.DELETE
        )
        for key, value in configs.items()
    ]
    resource = kafka_admin.ConfigResource("topic", topic, incremental_configs=entries)
    client = kafka_admin.AdminClient({"bootstrap.servers": cluster.bootstrap})
    await in_thread(client.incremental_alter_configs([resource])[resource].result, 60)


async def until_coordinated(cluster, *names):
    await eventually(
        lambda: all(
            is_coordinated(node.view.topic(name).configs)
            for node in cluster.nodes.values()
            for name in names or ["t"]
        )
    )


async def until_phase(cluster, phase, name="t"):
    await eventually(
        lambda: all(
            conversion_of(node.view.topic(name).configs).phase is phase
            for node in cluster.nodes.values()
        )
    )


async def send_old_batch(cluster, partition, sequence):
    """The offset of an idempotent producer's record, whose timestamp is older than producers are kept."""
    batch = client_batch(producer_id=7, epoch=0, sequence=sequence, timestamp_ms=1_000)
    probe = Probe(cluster.any.port("PLAINTEXT"), "")

    async def send():
        leader = cluster.nodes[cluster.any.view.topic("t").partition(partition).leader]
        probe.port = leader.port("PLAINTEXT")
        response = await probe.produce(None, "t", batch, partition=partition)
        return not response.error_code and [response.base_offset]

    return (await eventually(send))[0]


class Traffic:
    """An idempotent producer, and a consumer that follows it, on some partitions of each topic."""

    def __init__(self, bootstrap, places):
        self.places, self.sent, self.errors = places, 0, []
        self.acknowledged, self.read = [], []
        self.stopping = threading.Event()
        self._settings = {"bootstrap.servers": bootstrap, "log_level": 0}

    def run(self):
        producer = Producer(self._settings | {"enable.idempotence": True})
        consumer = Consumer(self._settings | {"group.id": "g", "auto.offset.reset": "error"})
        consumer.assign([TopicPartition(*each, OFFSET_BEGINNING) for each in self.places])
        try:
            while not self.stopping.wait(0.1):
                for topic, partition in self.places:
                    producer.produce(
                        topic, b"%d" % self.sent, partition=partition, on_delivery=self._delivered
                    )
                self.sent += 1
                producer.poll(0)
                self._take(consumer.consume(1000, 0))
            assert producer.flush(CLIENT_DEADLINE_S) == 0
            for _ in range(int(CLIENT_DEADLINE_S * 10)):
                if len(self.read) < len(self.acknowledged):
                    self._take(consumer.consume(1000, 0.1))
        finally:
            consumer.close()

    async def progress(self):
        sent = self.sent
        await eventually(lambda: len(self.acknowledged) > (sent + 1) * len(self.places))

    def _delivered(self, error, message):
        self._note(self.acknowledged, error, message)

    def _take(self, messages):
        for each in messages:
            self._note(self.read, each.error(), each)

    def _note(self, records, error, message):
        if error:
            self.errors.append(error)
        else:
            records.append(
                (message.topic(), message.partition(), message.offset(), int(message.value()))
            )


@asynccontextmanager
async def traffic(cluster, *places):
    """At the end, each record must have been acknowledged and read once, at the offset of its number."""
    running = Traffic(cluster.bootstrap, places)
    task = asyncio.create_task(in_thread(running.run))
    try:
        await running.progress()
        yield running
        await running.progress()
    finally:
        running.stopping.set()
        await task
    expected = sorted((*place, each, each) for place in places for each in range(running.sent))
    assert running.errors == []
    assert sorted(running.acknowledged) == expected
    assert sorted(running.read) == expected


@pytest.mark.wide
async def test_a_sealed_topic_outlives_its_leader_and_the_coordinator(cluster):
    await create(cluster)
    async with traffic(cluster, ("t", 0)):
        with hold_phase(Phase.SEALED):
            await alter(cluster, "t", COORDINATED)
            await until_phase(cluster, Phase.SEALED)
            leader = cluster.any.view.topic("t").partition(0).leader
            await eventually(
                partial(cluster.sql, "SELECT 1 FROM conversion_report WHERE producers <> ''")
            )
            await cluster.stop(leader)
            await cluster.stop_coordinator()
        await cluster.start_coordinator()
        await until_coordinated(cluster)

    # Its log ends at the seal, and is put aside.
    await cluster.start(leader)
    assert len(list(cluster.root.glob(f"broker-{leader}/*/t-0*-stray"))) == 1
    assert not cluster.nodes[leader].services.logs.logs()


@pytest.mark.wide
async def test_the_journal_knows_the_producers_and_the_log_start(cluster):
    await create(cluster, partitions=2, retention_ms="-1")
    send = partial(send_old_batch, cluster)
    assert [await send(0, sequence) for sequence in range(3)] == [0, 1, 2]
    assert await send(1, 0) == 0
    client = kafka_admin.AdminClient({"bootstrap.servers": cluster.bootstrap})
    for each in client.delete_records(
        [TopicPartition("t", 0, 1), TopicPartition("t", 1, 1)]
    ).values():
        await in_thread(each.result, 60)

    await alter(cluster, "t", COORDINATED)
    await until_coordinated(cluster)
    # Checkpoints expire producers.
    await eventually(
        partial(cluster.sql, "SELECT 1 FROM journal_shard WHERE checkpoint_sequence > 0")
    )

    assert [await send(0, sequence) for sequence in (1, 2, 3)] == [1, 2, 3]
    assert [await send(1, sequence) for sequence in (0, 1)] == [0, 1]
    found = await in_thread(consume, cluster.bootstrap, "t", 4)
    assert sorted((each.partition(), each.offset()) for each in found) == [
        (0, 1),
        (0, 2),
        (0, 3),
        (1, 1),
    ]


@pytest.mark.wide
async def test_open_transactions_end_normally_and_new_ones_wait(cluster, command):
    await create(cluster, partitions=2)
    early, late = (
        Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": name})
        for name in "ab"
    )

    def write(producer, value, partition):
        producer.produce("t", value, partition=partition)
        assert producer.flush(CLIENT_DEADLINE_S) == 0

    async def waits():
        found = (await command.json("why", "t"))["conversion"]
        return [
            (each["partition"], each["reason"])
            for each in found["pending"]
            if each["reason"] != "retry"
        ]

    async def until_waits(*expected):
        async def is_so():
            assert await waits() == list(expected)
            return True

        await eventually(is_so)

    for each in (early, late):
        await in_thread(each.init_transactions, CLIENT_DEADLINE_S)
        each.begin_transaction()
    await in_thread(write, early, b"aborted", 0)
    with hold_phase(Phase.TIERING):
        await alter(cluster, "t", COORDINATED)
        await until_waits((0, "transactions"))
        await in_thread(early.abort_transaction, CLIENT_DEADLINE_S)
        await until_waits()
        early.begin_transaction()
        await in_thread(write, early, b"first", 0)
    await until_phase(cluster, Phase.DRAINING)
    await until_waits((None, "transactions"))

    waiting = asyncio.create_task(in_thread(write, late, b"late", 1))
    await in_thread(write, early, b"second", 1)
    await in_thread(early.commit_transaction, CLIENT_DEADLINE_S)
    await waiting
    assert is_coordinated(await cluster.stored_configs("t"))
    await in_thread(late.commit_transaction, CLIENT_DEADLINE_S)

    found = await in_thread(
        partial(consume, cluster.bootstrap, "t", 3, isolation_level="read_committed")
    )
    assert sorted((each.partition(), each.offset(), each.value()) for each in found) == [
        (0, 2, b"first"),
        (1, 0, b"second"),
        (1, 2, b"late"),
    ]


@pytest.mark.wide
async def test_an_attempt_that_cannot_tier_reopens_the_topic_and_is_a_finding(
    cluster, command, monkeypatch
):
    monkeypatch.setattr(pending, "_STUCK_MS", 0)
    await create(cluster)
    async with traffic(cluster, ("t", 0)) as running:
        with hold_phase(Phase.DRAINING):
            altered = await command.run("topics", "alter", "t", *CONVERT)
            assert "aquifer why t" in altered.out + altered.err
            await until_phase(cluster, Phase.DRAINING)
            await command.json("partitions", "pause", "t")
            await eventually(partial(findings_of, command, "tiering_paused"))
            await running.progress()
        await until_phase(cluster, Phase.SEALED)
        with monkeypatch.context() as patch:
            patch.setattr(phases, "limit_ms", lambda _: 0)
            await until_phase(cluster, Phase.TIERING)
        await running.progress()

        async with running_console(cluster.endpoints) as visitor:
            texts = ("attempt 2", "the last records were not tiered in time", "are not tiered yet")
            await visitor.until("/topics/t", *texts)
        shown = " ".join((await command.run("why", "t")).out.split())
        assert "Conversion to a coordinated topic: tiering, attempt 2" in shown
        [stuck] = await findings_of(command, "conversion_stuck")
        assert "t is stuck in partition 0: offsets" in stuck["cause"]
        await command.json("partitions", "resume", "t")
        await until_coordinated(cluster)
    assert "conversion" not in await command.json("why", "t")


async def findings_of(command, code):
    findings = (await command.run("status", "--json")).document["findings"]
    return [each for each in findings if each["code"] == code]


@pytest.mark.wide
async def test_a_sealed_conversion_can_be_cancelled_and_tools_see_the_requested_mode(cluster):
    await create(cluster)
    client = kafka_admin.AdminClient({"bootstrap.servers": cluster.bootstrap})
    resource = kafka_admin.ConfigResource("topic", "t")
    async with traffic(cluster, ("t", 0)):
        with hold_phase(Phase.SEALED):
            await alter(cluster, "t", COORDINATED)
            await until_phase(cluster, Phase.SEALED)
            entries = await in_thread(client.describe_configs([resource])[resource].result, 60)
            assert {
                key: each.value for key, each in entries.items() if each.source == 1
            } == COORDINATED
            await alter(cluster, "t", dict.fromkeys(COORDINATED))
    stored = await cluster.stored_configs("t")
    assert (conversion_of(stored), is_coordinated(stored)) == (None, False)


class Table:
    """The compacted topic `t`, on brokers that compact only when a test says so."""

    def __init__(self, cluster):
        self.cluster = cluster

    @property
    def leader(self):
        return self.cluster.any.view.topic("t").partition(0).leader

    def log(self, broker_id):
        [found] = self.cluster.nodes[broker_id].services.logs.logs()
        return found

    async def write(self, **values):
        """Into a segment of their own on every replica."""
        producer = Producer({"bootstrap.servers": self.cluster.bootstrap, "log_level": 0})
        for key, value in values.items():
            producer.produce("t", value, key)
        assert await in_thread(producer.flush, CLIENT_DEADLINE_S) == 0
        for log in [
            each for node in self.cluster.nodes.values() for each in node.services.logs.logs()
        ]:
            await log.roll_active()
            await eventually(lambda log=log: log.high_watermark == log.log_end_offset)
            await log.flush()

    async def compact(self, broker_id):
        await eventually(partial(self.log(broker_id).compact, CleanerSettings()))

    async def until_waits(self, reason):
        await eventually(
            partial(
                self.cluster.sql, f"SELECT 1 FROM conversion_report WHERE waits_for = '{reason}'"
            )
        )

    async def until_tiered(self):
        query = "SELECT 1 FROM conversion_report WHERE waits_for = '' AND target_offset > 0"
        await eventually(partial(self.cluster.sql, query))

    def objects(self):
        """The records of the stored segments, in the order of their offsets."""
        manifests = self.cluster.root.glob("store/t-*/**/*.manifest")
        return sorted(each.with_suffix(".log") for each in manifests)

    def is_stored(self, text):
        return any(text in each.read_bytes() for each in self.objects())

    async def values(self, last):
        """Writes a value for the key `last`, and returns the table that a new consumer has once it gets there."""
        await self.write(last=last)

        def work():
            settings = {"bootstrap.servers": self.cluster.bootstrap, "group.id": "values"}
            found = {}
            with closing(Consumer(settings | {"log_level": 0})) as consumer:
                consumer.assign([TopicPartition("t", 0, OFFSET_BEGINNING)])
                while "last" not in found:
                    [message] = poll_messages(consumer, 1)
                    found[message.key().decode()] = message.value()
            return {key: value for key, value in found.items() if value}

        return await in_thread(work)

    async def read(self, count):
        found = await in_thread(
            partial(consume, self.cluster.bootstrap, "t", count, group=str(count))
        )
        return [(each.offset(), each.key().decode(), each.value()) for each in found]


@pytest.fixture
async def table(cluster):
    await cluster.stop(1, 2)
    await cluster.start(
        1,
        2,
        **{"log.cleaner.backoff.ms": "3600000", "log.flush.offset.checkpoint.interval.ms": "100"},
    )
    await create(
        cluster, cleanup_policy="compact", delete_retention_ms="0", min_cleanable_dirty_ratio="0"
    )
    return Table(cluster)


@pytest.mark.wide
@pytest.mark.parametrize("policy", ["compact", "delete"])
async def test_no_erased_key_returns_if_the_leader_changes_during_the_upload(
    cluster, table, policy
):
    first, second = table.leader, 3 - table.leader
    await table.write(erased=b"0", kept=b"1")
    await table.write(erased=None, kept=b"3")
    # Only the follower removes the value, and then its tombstone.
    for _ in range(2):
        await table.compact(second)
    await table.write(late=b"4")
    await alter(cluster, "t", {"cleanup.policy": policy})
    with hold_phase(Phase.TIERING):
        await alter(cluster, "t", COORDINATED)
        await table.until_tiered()
        assert table.is_stored(b"erased")
        await cluster.stop(first)
        await eventually(lambda: not table.is_stored(b"erased"))
        await table.write(late=None)
        assert not await table.log(second).compact(CleanerSettings())
    await until_coordinated(cluster)
    await cluster.replace_brokers(3)

    assert await table.values(last=b"6") == {"kept": b"3", "last": b"6"}


@pytest.mark.wide
async def test_a_conversion_copies_again_what_the_store_has_lost(cluster, table):
    for name in "abc":
        await table.write(**{name: b"x"})
    with hold_phase(Phase.DRAINING):
        await alter(cluster, "t", COORDINATED)
        await until_phase(cluster, Phase.DRAINING)
        for each in table.objects()[:2]:
            each.unlink()
    await until_coordinated(cluster)
    await cluster.replace_brokers(3)

    assert await table.read(3) == [(0, "a", b"x"), (1, "b", b"x"), (2, "c", b"x")]
    assert len(list(cluster.root.glob("store/t-*/**/*.manifest"))) == len(table.objects())


@pytest.mark.wide
async def test_a_conversion_waits_for_records_that_only_the_store_had(cluster, command):
    await create(cluster, remote_storage_enable="true", local_retention_ms="1")
    table = Table(cluster)
    for name in "ab":
        await table.write(**{name: b"x"})

    async def is_only_remote():
        await table.log(table.leader).apply_local_retention()
        return table.log(table.leader).local_log_start_offset == 2

    await eventually(is_only_remote)
    lost = table.objects()[0]
    aside = lost.rename(cluster.root / "aside")
    await alter(cluster, "t", COORDINATED)

    async def names_the_loss():
        pending = (await command.json("why", "t"))["conversion"]["pending"]
        return any("neither the bucket nor the leader has offset 0" in x["text"] for x in pending)

    await eventually(names_the_loss, interval_s=0.2)

    aside.rename(lost)
    await until_coordinated(cluster)
    assert await table.read(2) == [(0, "a", b"x"), (1, "b", b"x")]


@pytest.mark.wide
async def test_no_replica_goes_before_the_store_has_the_hand_over(cluster, table, monkeypatch):
    async def refuse(*_):
        raise RemoteStorageUnavailableError("the store is down")

    await table.write(a=b"0")
    with monkeypatch.context() as patch:
        patch.setattr(HandOvers, "put", refuse)
        await alter(cluster, "t", COORDINATED)
        await table.until_waits("hand-over")
        assert not is_coordinated(await cluster.stored_configs("t"))
    await until_coordinated(cluster)

    [stored] = cluster.root.glob("store/_aquifer/conversions/*/*")
    assert HandOver.decode(stored.read_bytes()).logs == [SealedLog(0, 0, 0, 1)]


@pytest.mark.wide
async def test_a_compacted_log_that_is_only_in_the_bucket_is_converted_and_not_cancelled(
    cluster, table, command
):
    await table.write(a=b"0", b=b"1")
    with hold_phase(Phase.TIERING):
        await alter(cluster, "t", COORDINATED)
        await table.until_tiered()
        await cluster.replace_brokers(1, 2)

        async def is_given_up():
            await command.run("brokers", "accept-loss", "1", "2", "--apply")
            return cluster.any.view.topic("t").partition(0).leader != NO_LEADER

        await eventually(is_given_up)
        assert await table.read(2) == [(0, "a", b"0"), (1, "b", b"1")]
        await eventually(
            partial(cluster.sql, "SELECT 1 FROM conversion_report WHERE whole_log_epoch = -1")
        )
        with pytest.raises(KafkaException, match="would delete the segments of partition 0"):
            await alter(cluster, "t", {"diskless.mode": None})
    await until_coordinated(cluster)
    assert await table.values(last=b"2") == {"a": b"0", "b": b"1", "last": b"2"}


@pytest.mark.wide
async def test_a_compacted_topic_is_as_before_once_its_conversion_is_cancelled(cluster, table):
    before = await cluster.stored_configs("t")
    await table.write(a=b"0", gone=None)
    await table.compact(table.leader)
    await table.write(a=b"2", b=b"3")
    with hold_phase(Phase.TIERING):
        await alter(cluster, "t", COORDINATED | {"local.retention.ms": "1"})
        await table.until_tiered()
        assert await table.log(table.leader).apply_local_retention() == 0
        assert [offset for offset, *_ in await table.read(4)] == [0, 1, 2, 3]
        with pytest.raises(KafkaException, match="cannot start or stop compaction"):
            await alter(cluster, "t", {"cleanup.policy": "delete"})
        await alter(cluster, "t", dict.fromkeys(["diskless.mode", "local.retention.ms"]))
    assert await cluster.stored_configs("t") == before
    await eventually(lambda: not list(cluster.root.glob("store/t-*/**/*.manifest")))
    await table.write(b=b"4")
    await table.compact(table.leader)
    assert await table.read(2) == [(2, "a", b"2"), (4, "b", b"4")]

    async def ask_again():
        await alter(cluster, "t", COORDINATED)
        return True

    await eventually(ask_again)
    await until_coordinated(cluster)
    assert await table.values(last=b"5") == {"a": b"2", "b": b"4", "last": b"5"}


async def test_what_cannot_be_converted_is_refused_with_the_reason(cluster, command):
    await create(cluster)
    await create(cluster, "tiered", remote_storage_enable="true")
    for topic, configs, reason in (
        ("tiered", COORDINATED | {"cleanup.policy": "compact"}, "cannot start or stop compaction"),
        ("t", {"diskless.mode": "coordinator"}, "set diskless.enable=true"),
        ("t", {"aquifer.diskless.conversion": "sealed,0,waiting,1"}, "the cluster manages"),
    ):
        with pytest.raises(KafkaException, match=f"INVALID_CONFIG.*{reason}"):
            await alter(cluster, topic, configs)

    async def refusal():
        refused = await command.run("topics", "alter", "t", *CONVERT)
        assert refused.code == 1
        return " ".join(refused.err.split())

    await cluster.stop_coordinator()
    await cluster.sql("DELETE FROM coordinator RETURNING 1")
    assert "no batch coordinator has run" in await refusal()
    await cluster.sql(
        "UPDATE broker SET features = array_remove(features, 'topic-conversion') WHERE broker_id = 2 RETURNING 1"
    )
    assert "brokers [2] cannot convert topics; set" in await refusal()
    assert await cluster.stored_configs("t") == {}
