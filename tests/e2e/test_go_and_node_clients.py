"""Sarama, kafka-go and KafkaJS write to each kind of topic, and each reads what all of them wrote.

They forgive less than librdkafka and the Java client: a fetch that holds only an empty batch stops
them or makes them loop.
"""

import asyncio
import hashlib
import struct
import time
from contextlib import asynccontextmanager

import pytest
from aquifer_broker.log.compaction.checkpoint import CleanerCheckpoint
from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.formats.batches.record_batch import iter_batches
from fixtures.apache_kafka.cluster import in_a_loop
from fixtures.clients.client_drivers import CODECS, DriverRecord
from fixtures.polling import eventually
from fixtures.stack.suite import assert_nothing_unforeseen, quick_settings, running_suite
from fixtures.stack.tiered_topic import SETTLE_S, SMALL_SEGMENT_BYTES, TieredTopic

# The first test also builds the drivers and fills the topics.
pytestmark = pytest.mark.timeout(900)

SEGMENTED = {"segment.bytes": str(SMALL_SEGMENT_BYTES)}
TIERED = SEGMENTED | {"remote.storage.enable": "true", "local.retention.bytes": "1"}
COMPACTED = SEGMENTED | {
    "cleanup.policy": "compact",
    "min.cleanable.dirty.ratio": "0",
    "delete.retention.ms": "100",
}
TOPICS = {
    "classic": SEGMENTED,
    # The names say what ends the last closed segment.
    "compacted-tombstones": COMPACTED,
    "compacted-aborted": COMPACTED,
    "tiered": TIERED,
    "diskless-wal": {"diskless.enable": "true", "diskless.mode": "leader"},
    "diskless-tiered": TIERED | {"diskless.enable": "true", "diskless.mode": "leader"},
}
# Two of these do not fit in one segment, whatever the codec.
LARGE_VALUE = hashlib.shake_128().digest(SMALL_SEGMENT_BYTES * 5 // 8)
MARKER_KEYS = {"abort": struct.pack(">hh", 0, 0), "commit": struct.pack(">hh", 0, 1)}

every_client = pytest.mark.parametrize("client", CODECS)
every_topic = pytest.mark.parametrize("name", TOPICS)
both_isolation_levels = pytest.mark.parametrize("isolation", ["committed", "uncommitted"])


class WrittenTopic(TieredTopic):
    """A topic of one partition, and a model of its log that the acknowledged offsets must match."""

    def __init__(self, suite, name, drivers):
        super().__init__(suite, name, 1)
        self.drivers = drivers
        self.compacted = TOPICS[name] is COMPACTED
        self.records, self.markers, self.codecs, self.aborted = [], {}, {}, set()
        self.segment_tails = []
        """Offsets of records that were written to end a segment and to be removed by compaction."""
        self._start_ms = int(time.time() * 1000)

    @property
    def end(self):
        return len(self.records) + len(self.markers)

    async def fill(self):
        await self.create(TOPICS[self.name])
        for client, codecs in CODECS.items():
            for codec in codecs:
                async with self._writer(client, codec) as send:
                    await send(self._mixed(f"{client}-{codec}"))
        async with self._writer("kafka-go", "none") as send:
            await send(self._large())
            for client in CODECS:
                await self._write_transactions(client, send)
            await self._end_last_closed_segment(send)
            await send([(b"last", b"last")])
        if self.compacted:
            await eventually(self._is_fully_compacted, SETTLE_S, 0.1)
        elif self.tiered:
            await self.until_cold()

    async def _write_transactions(self, client, send_outside):
        """The producer's last batch is aborted and ends a segment. Compaction keeps it, empty, for its sequence."""
        async with self._producer(client) as transaction:
            async with transaction("abort") as send:
                await send(self._mixed(f"{client}-first"))
            async with transaction("commit") as send:
                await send(self._mixed(f"{client}-committed"))
            async with transaction("abort") as send:
                await send_outside(self._large())
                self.segment_tails.append(await send(self._mixed(f"{client}-committed")))
                await send_outside(self._large())

    async def _end_last_closed_segment(self, send_outside):
        """Ends the last round of compaction with a batch that loses all its records."""
        if self.name == "compacted-tombstones":
            tombstones = [(f"{client}-gzip".encode(), None) for client in CODECS]
            self.segment_tails.append(await send_outside(tombstones))
            await send_outside(self._large())
        else:
            async with self._producer("kafka-go", "last") as begin, begin("abort") as send:
                self.segment_tails.append(await send(self._mixed("never")))
                await send(self._large())

    def _mixed(self, key):
        """A key of its own, one that later batches overwrite, a null value, and a null key where allowed."""
        value = f"{key} {self.end} ".encode() * 10 + bytes(range(0, 256, 15))
        pairs = [(key.encode(), value), (b"shared", value), (b"deleted", value), (b"deleted", None)]
        return pairs if self.compacted else [*pairs, (None, value)]

    def _large(self):
        return [(f"large-{self.end}".encode(), LARGE_VALUE)]

    async def _send(self, step, codec, pairs):
        records = [
            DriverRecord(
                offset=offset,
                timestamp_ms=self._start_ms + offset,
                key=key,
                value=value,
                headers=(("codec", codec.encode()), ("binary", b"\0\xff"))[: offset % 3],
            )
            for offset, (key, value) in enumerate(pairs, self.end)
        ]
        assert await step("send", records) == self.end
        offsets = [each.offset for each in records]
        self.records += records
        self.codecs |= dict.fromkeys(offsets, codec)
        return offsets

    @asynccontextmanager
    async def _writer(self, client, codec):
        async with self.drivers[client].writer(self.suite.bootstrap, self.name, codec) as step:
            yield lambda pairs: self._send(step, codec, pairs)

    @asynccontextmanager
    async def _producer(self, client, suffix=""):
        codec, transactional_id = CODECS[client][-1], f"{self.name}-{client}{suffix}"

        async def has_marker():
            return (await self.offsets()).end == self.end

        async def send(pairs):
            offsets = await self._send(step, codec, pairs)
            pending.extend(offsets)
            return offsets

        @asynccontextmanager
        async def transaction(outcome):
            pending.clear()
            await step("begin")
            yield send
            await step(outcome)
            self.aborted.update(pending if outcome == "abort" else ())
            self.markers[self.end] = MARKER_KEYS[outcome]
            await eventually(has_marker, SETTLE_S, 0.1)

        pending, driver = [], self.drivers[client]
        async with driver.writer(self.suite.bootstrap, self.name, codec, transactional_id) as step:
            yield transaction

    def _is_fully_compacted(self):
        done = CleanerCheckpoint(self.local_bases()[-1], LONG_MAX)
        return CleanerCheckpoint.load(self.folder(), LONG_MAX) == done

    def local_batches(self):
        files = sorted(self.folder().glob("*.log"))
        return [batch for file in files for batch in iter_batches(file.read_bytes())]

    def retained(self):
        """The records that the log must still hold, aborted ones included."""
        if not self.compacted:
            return self.records
        active = self.local_bases()[-1]
        closed = [each for each in self.records if each.offset < active]
        latest = {each.key: each for each in closed if each.offset not in self.aborted}
        kept = [each for each in closed if latest.get(each.key) is each and each.value is not None]
        return kept + self.records[len(closed) :]

    def visible(self, client, isolation):
        """kafka-go ignores the aborted transactions of a fetch response, as it does with Apache Kafka."""
        hidden = self.aborted if isolation == "committed" and client != "kafka-go" else ()
        return [each for each in self.retained() if each.offset not in hidden]

    def visible_markers(self, client):
        """kafka-go also delivers transaction markers as records."""
        if client != "kafka-go":
            return {}
        if not self.compacted:
            return self.markers
        kept = [each for each in self.local_batches() if each.is_control and each.record_count]
        return {each.base_offset: self.markers[each.base_offset] for each in kept}

    async def read(self, client, isolation, last_offset, group=None):
        return await self.drivers[client].read(
            self.suite.bootstrap,
            self.name,
            last_offset,
            read_committed=isolation == "committed",
            group=group,
        )

    def assert_delivered(self, client, isolation, delivered):
        markers = {each.offset: each.key for each in delivered if each.offset in self.markers}
        records = [each for each in delivered if each.offset not in markers]
        expected = self.visible(client, isolation)
        assert [each.offset for each in records] == [each.offset for each in expected]
        assert records == expected
        assert markers == self.visible_markers(client)


@pytest.fixture(scope="module")
def written(client_drivers, tmp_path_factory):
    """The topics by name, in one cluster of two brokers. Tests only read them."""
    settings = quick_settings(
        tmp_path_factory.mktemp("clients"),
        brokers=2,
        # A tiered diskless segment stays local for a few WAL epochs.
        metadata={"AQUIFER_METADATA_CLUSTER__WAL_EPOCH_MS": "3000"},
        manager={
            "AQUIFER_MANAGER_TASK_INTERVAL_MS": "2000",
            "AQUIFER_MANAGER_OBSERVE_INTERVAL_MS": "5000",
            "AQUIFER_MANAGER_WAL_INTERVAL_MS": "2000",
        },
        broker={"log.cleaner.backoff.ms": "300", "group.initial.rebalance.delay.ms": "0"},
    )
    with running_suite(settings) as suite:
        topics = {name: WrittenTopic(suite, name, client_drivers) for name in TOPICS}

        async def fill():
            async with asyncio.TaskGroup() as tasks:
                for topic in topics.values():
                    tasks.create_task(topic.fill())

        in_a_loop(fill)
        yield topics
        assert_nothing_unforeseen(suite, ("Traceback", "never retrieved", "[critical"))


def test_batches_are_stored_with_the_codecs_of_their_writers(written):
    topic = written["classic"]
    stored = {
        offset: batch.codec.name.lower()
        for batch in topic.local_batches()
        if not batch.is_control
        for offset in range(batch.base_offset, batch.next_offset)
    }
    assert stored == topic.codecs


@pytest.mark.parametrize("name", ["compacted-tombstones", "compacted-aborted"])
def test_compaction_removed_the_records_at_the_ends_of_segments(written, name):
    topic = written[name]
    bases, data = topic.local_bases(), [b for b in topic.local_batches() if not b.is_control]
    assert sum(batch.record_count for batch in data) == len(topic.retained())
    assert topic.segment_tails[-1][-1] + 1 == bases[-1]
    for tail in topic.segment_tails:
        assert tail[-1] + 1 in bases
        assert not any(batch.record_count for batch in data if batch.base_offset in tail)


@pytest.mark.parametrize("name", ["tiered", "diskless-tiered"])
async def test_closed_segments_are_only_in_the_store(written, name):
    topic = written[name]
    active = topic.segment_tails[-1][-1] + 1
    offsets = await topic.offsets()
    assert topic.local_bases() == [active]
    assert (offsets.log_start, offsets.local_start, offsets.tiered) == (0, active, active - 1)


async def test_diskless_records_are_only_in_wal_files(written):
    topic = written["diskless-wal"]
    assert topic.suite.stack.wal_keys()
    assert topic.local_bytes() < len(LARGE_VALUE)
    assert not await topic.segments()


@both_isolation_levels
@every_client
@every_topic
async def test_a_client_reads_a_partition(written, name, client, isolation):
    topic = written[name]
    topic.assert_delivered(client, isolation, await topic.read(client, isolation, topic.end - 1))


@both_isolation_levels
@every_client
@every_topic
async def test_a_group_resumes_at_its_committed_offset(written, name, client, isolation):
    """The first member stops inside a committed batch, between aborted transactions."""
    topic, group = written[name], f"{name}-{client}-{isolation}"
    stop = next(each.offset for each in topic.records if each.key == b"kafka-go-committed")
    first = await topic.read(client, isolation, stop, group)
    second = await topic.read(client, isolation, topic.end - 1, group)
    topic.assert_delivered(client, isolation, first + second)
