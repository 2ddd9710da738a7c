"""A cluster that tiers with another plugin follows "Move to Aquifer" and "Move back" of
deploy/kafka/README.md under load.
"""

import asyncio
import shutil
import threading
import time
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import pytest
from aquifer_standalone.kafka.cluster import KafkaCluster, KafkaSettings
from aquifer_standalone.kafka.installation import FILES, KafkaInstallation, maven
from aquifer_standalone.supervisor import Supervisor
from confluent_kafka import KafkaError, Message, Producer
from fixtures.apache_kafka.cluster import (
    SETTLE_S,
    GuestCluster,
    KafkaSuite,
    KafkaTopic,
    kafka_stack_settings,
    running_kafka,
    tiered_configs,
)
from fixtures.apache_kafka.moving import TOPIC_BASED, Operator, OtherPlugin
from fixtures.clients.kafka_traffic import Record, assert_same, consume, records_of
from fixtures.polling import eventually
from fixtures.stack.scrub import stored_objects

pytestmark = pytest.mark.wide

_IN: Final = "Move to Aquifer"
_BACK: Final = "Move back"
_EARLY: Final = "Leave before Aquifer's segments have expired"
_DAY_MS: Final = 86_400_000
_PACE_S: Final = 0.25


@pytest.mark.timeout(1200)
def test_a_tiered_cluster_moves_to_aquifer_and_back(
    kafka_installation: KafkaInstallation, kafka_plugin: Path, tmp_path: Path
) -> None:
    """Each metadata manager reads what the other recorded (Kafka's RemoteLogMetadataSerde, SR-3, SR-29)."""
    jars, store = tmp_path / "jars", tmp_path / "other-store"
    artifact = f"org.apache.kafka:kafka-storage:{kafka_installation.version}:jar:test-fixtures"
    copy = ("dependency:copy", f"-Dartifact={artifact}", f"-DoutputDirectory={jars}")
    asyncio.run(maven(FILES / "pom.xml", *copy))
    other = OtherPlugin(
        class_name="org.apache.kafka.server.log.remote.storage.LocalTieredStorage",
        class_path=f"{jars}/*",
        settings={"dir": str(store)},
        files=lambda: [str(each) for each in store.rglob("*") if each.is_file()],
    )
    settings = kafka_stack_settings(tmp_path, kafka_installation, kafka_plugin, brokers=2)
    assert settings.kafka is not None
    (tmp_path / "brokers").mkdir()
    with running_kafka(replace(settings, kafka=None)) as services:
        asyncio.run(move_in_and_out(services, settings.kafka, other, tmp_path / "brokers"))


async def move_in_and_out(
    services: KafkaSuite, kafka: KafkaSettings, other: OtherPlugin, folder: Path
) -> None:
    """Start brokers with only the other plugin, and follow both procedures."""
    assert kafka.plugin is not None
    jar = Path(shutil.copy(kafka.plugin, folder))
    properties = {
        **kafka.properties,
        **other.properties(),
        **TOPIC_BASED,
        "rlmm.config.remote.log.metadata.topic.replication.factor": "2",
    }
    cluster = KafkaCluster(replace(kafka, plugin=None, properties=properties), folder)
    suite = GuestCluster(services, cluster)
    async with Supervisor(cluster.specs(), data_dir=folder) as brokers:
        operator = Operator(suite, brokers, jar, other)
        await operator.until_in_sync()
        orders = KafkaTopic(suite, "orders", 2)
        # Rolled by time: a follower that catches up would overflow a tiny index.
        configs = {**tiered_configs(batches=1000), "segment.ms": "3000"}
        await orders.create_on(configs, [[1, 2], [2, 1]])
        async with _producing(orders) as traffic:
            move = _Move(services, operator, other, traffic)
            await move.to_aquifer()
            await move.back()


def _reconnected(topic: KafkaTopic) -> KafkaTopic:
    """With a new admin client: one that has seen a roll may fail its next request."""
    return KafkaTopic(topic.suite, topic.name, topic.partitions)


class _Writer:
    """The only producer of a partition.

    It counts offsets itself, because the acknowledgement of a retry may have none.
    """

    def __init__(self, topic: KafkaTopic, partition: int) -> None:
        self.acked: list[Record] = []
        self._refusals: list[KafkaError] = []
        self._name = topic.name
        self._partition = partition
        self._producer = Producer(
            {
                "bootstrap.servers": topic.suite.bootstrap,
                "acks": "all",
                "enable.idempotence": True,
                "reconnect.backoff.max.ms": 500,
                "log_level": 0,
            }
        )

    def push(self, record: Record) -> None:
        def delivered(error: KafkaError | None, _: Message) -> None:
            if error is None:
                self.acked.append(replace(record, offset=len(self.acked)))
            else:
                self._refusals.append(error)

        self._producer.produce(
            self._name,
            record.value,
            partition=self._partition,
            on_delivery=delivered,
            timestamp=record.timestamp_ms,
        )
        self._producer.poll(0)

    def flush(self) -> None:
        assert not self._producer.flush(SETTLE_S)
        assert not self._refusals


class _Traffic:
    """Producers with acks=all. They date their records back, so that retention can expire a chosen part."""

    def __init__(self, topic: KafkaTopic, writers: list[_Writer]) -> None:
        self.topic = topic
        self._writers = writers
        self._age_ms = 3 * _DAY_MS
        self._kept_from_ms = 0

    def produce(self, stop: threading.Event) -> None:
        sent = 0
        while not stop.wait(_PACE_S):
            for writer in self._writers:
                sent += 1
                writer.push(Record(value=b"%d" % sent, timestamp_ms=self._now_ms()))
        for writer in self._writers:
            writer.flush()

    async def expire_all_so_far(self) -> None:
        self._kept_from_ms = self._now_ms() + _DAY_MS // 2
        self._age_ms -= _DAY_MS
        await _reconnected(self.topic).alter(retention_ms=str(self._age_ms + _DAY_MS // 2))

    async def until_cold(self) -> None:
        """Wait until records that are produced from now on are only remote."""
        await self.topic.refresh()
        ends = [len(each.acked) for each in self._writers]

        async def are_cold() -> bool:
            found = [await self.topic.offsets(each) for each in range(len(ends))]
            assert all(each.local_start > end for each, end in zip(found, ends, strict=True)), found
            return True

        await eventually(are_cold, timeout_s=SETTLE_S, interval_s=0.2)

    async def assert_nothing_is_lost(self) -> None:
        """The log starts no later than retention allows, and has every acknowledged record from there, in order."""
        await self.topic.refresh()
        await asyncio.gather(*map(self._assert_kept, range(len(self._writers))))

    async def _assert_kept(self, partition: int) -> None:
        acked = self._writers[partition].acked
        before = len(acked)
        await eventually(lambda: len(acked) > before and self._kept(acked), timeout_s=SETTLE_S)
        kept = self._kept(acked)
        start, end = kept[0].offset, kept[-1].offset + 1
        offsets = await eventually(lambda: self.topic.offsets(partition), timeout_s=SETTLE_S)
        assert offsets.log_start <= start
        where = (self.topic.suite.bootstrap, self.topic.name)
        # Kafka's own metadata manager fails remote reads until it has read its topic.
        found = await eventually(
            lambda: asyncio.to_thread(consume, *where, end, partition=partition, start=start),
            timeout_s=SETTLE_S,
            interval_s=0.5,
        )
        assert_same(found[: len(kept)], kept)

    def _kept(self, acked: list[Record]) -> list[Record]:
        return [each for each in acked if each.timestamp_ms >= self._kept_from_ms]

    def _now_ms(self) -> int:
        return time.time_ns() // 1_000_000 - self._age_ms


@asynccontextmanager
async def _producing(topic: KafkaTopic) -> AsyncIterator[_Traffic]:
    """Fails if a record was refused."""
    traffic = _Traffic(topic, [_Writer(topic, each) for each in range(topic.partitions)])
    stop = threading.Event()
    task = asyncio.create_task(asyncio.to_thread(traffic.produce, stop))
    try:
        yield traffic
    finally:
        stop.set()
        await task


class _Move:
    """The two procedures, with what must hold between their steps."""

    def __init__(
        self, services: KafkaSuite, operator: Operator, other: OtherPlugin, traffic: _Traffic
    ) -> None:
        self._services = services
        self._operator = operator
        self._admin = operator.admin
        self._other = other
        self._traffic = traffic
        self._orders = traffic.topic
        self._suite = traffic.topic.suite

    async def to_aquifer(self) -> None:
        operator, traffic, orders = self._operator, self._traffic, self._orders
        early, quiet = await asyncio.gather(self._tiered("early"), self._tiered("quiet"))
        operator.topics = [orders.name, quiet.name]
        await traffic.until_cold()

        await operator.follow(_IN, 1)
        await traffic.until_cold()
        await traffic.assert_nothing_is_lost()
        assert not stored_objects(self._suite)
        await _reconnected(early).delete()
        await self._until(lambda: not self._files(early))

        await operator.follow(_IN, 2)
        dry = await self._admin.json("metadata", "import", *self._bootstrap_server())
        assert dry["add"]
        assert not await quiet.segments()
        await operator.follow(_IN, 3)
        assert await self._counts(quiet) == (0, 3)
        await operator.follow(_IN, 4)
        await traffic.assert_nothing_is_lost()
        await operator.follow(_IN, 5, 6)
        await traffic.until_cold()
        await traffic.assert_nothing_is_lost()

        await self._count_and_delete_segments_of_both(quiet)
        await self._assert_healthy()
        await self._expire_segments_of_both()
        await self._until_count_is_0("other_plugin_segments")
        await self._until(lambda: not self._files(orders))
        await operator.follow(_IN, 7)
        await traffic.assert_nothing_is_lost()

    async def back(self) -> None:
        operator, traffic, orders = self._operator, self._traffic, self._orders
        # The brokers no longer have the other plugin.
        await operator.follow(_BACK, 3, 1, 7)
        await traffic.until_cold()
        await traffic.assert_nothing_is_lost()
        assert all(await self._counts(orders))
        await self._assert_healthy()
        await self._expire_segments_of_both()
        await self._until_count_is_0("aquifer_segments")
        await self._until(lambda: not stored_objects(self._suite))
        await traffic.until_cold()

        too_early = ("metadata", "export", *self._bootstrap_server(), "--apply", "--json")
        refused = await self._admin.run(*too_early)
        assert refused.code == 1, refused
        assert "remote.log.copy.disable=true" in refused.document["unsafe"][0]["error"]
        _, exported = await operator.follow(_BACK, 2, 3, 4)
        assert not exported["notes"]
        await operator.follow(_BACK, 5)
        await traffic.assert_nothing_is_lost()
        await operator.follow(_BACK, 6, 7, 8)
        await traffic.until_cold()
        await traffic.assert_nothing_is_lost()
        assert not (await self._admin.json("status"))["kafka_clusters"]
        assert not stored_objects(self._suite)

        # The count still follows what Kafka deletes.
        before = await self._finished(orders)
        await traffic.expire_all_so_far()
        await self._until_expired(before)

        async def are_uncounted() -> bool:
            """The import refuses a segment that is expiring."""
            await operator.follow(_EARLY, 0)
            return before.isdisjoint(await self._finished(orders))

        assert before
        await self._until(are_uncounted, interval_s=1.0)
        await traffic.assert_nothing_is_lost()

    async def _tiered(self, name: str) -> KafkaTopic:
        """A topic without traffic, with three remote segments."""
        topic = KafkaTopic(self._suite, name, 1)
        await topic.create_on(tiered_configs(), [[2, 1]])
        await topic.produce(records_of(4))
        await topic.until_offsets(local_start=3, tiered=2)
        assert self._files(topic)
        return topic

    async def _count_and_delete_segments_of_both(self, quiet: KafkaTopic) -> None:
        await quiet.refresh()
        await quiet.produce(records_of(2, seed=1))
        await quiet.until_offsets(log_start=0, local_start=5, tiered=4)
        assert await self._counts(quiet) == (2, 3)
        verified = await self._admin.json("segments", "verify", "--topic", quiet.name)
        assert [each["start_offset"] for each in verified["segments"]] == [3, 4]
        assert set(verified["of_another_plugin"]) == self._held(await self._finished(quiet))
        scrubbed = await self._admin.json("scrub", quiet.name, "--bootstrap", self._suite.bootstrap)
        assert (scrubbed["findings"], scrubbed["other_plugin_segments"]) == ([], 3)

        async with self._services.stopped("storage"):
            await _reconnected(quiet).delete()

            async def is_marked() -> bool:
                return not await self._finished(quiet)

            await self._until(is_marked)
            assert self._files(quiet)
        await quiet.until_gone()
        assert not self._files(quiet)
        self._operator.topics.remove(quiet.name)

    async def _expire_segments_of_both(self) -> None:
        ids = await self._finished(self._orders)
        theirs = self._held(ids)
        assert set() < theirs < ids
        await self._traffic.expire_all_so_far()
        await self._until_expired(ids)

    async def _until_expired(self, ids: Collection[str]) -> None:
        """Waits until neither store has the segments, and fails only if their deletion stalls.

        A slow machine has rolled more segments by now, and also takes longer to delete each.
        """
        left = set(ids)

        def are_fewer() -> bool:
            names = "\n".join([*stored_objects(self._suite), *self._other.files()])
            gone = {each for each in left if each not in names}
            left.difference_update(gone)
            return bool(gone)

        while left:
            await asyncio.sleep(1.0)
            await self._until(are_fewer, interval_s=1.0)

    async def _assert_healthy(self) -> None:
        where = ("--bootstrap", self._suite.bootstrap)
        # A failure during a roll or an outage is reported until the next success.
        await self._until(lambda: self._admin.json("status", *where), interval_s=1.0)
        await self._admin.json("kafka", "check", *where)
        scrubbed = await self._admin.json("scrub", self._orders.name, *where)
        assert not scrubbed["findings"]
        assert scrubbed["other_plugin_segments"]

    async def _until_count_is_0(self, key: str) -> None:
        async def is_0() -> bool:
            counts = await self._admin.json("kafka", "segments")
            assert counts[key] == counts["unchecked_segments"] == 0, counts
            return True

        await self._until(is_0, interval_s=1.0)

    async def _counts(self, topic: KafkaTopic) -> tuple[int, int]:
        """Aquifer's segments and the other plugin's."""
        counts = await self._admin.json("kafka", "segments", topic.name)
        assert not counts["unchecked_segments"]
        return counts["aquifer_segments"], counts["other_plugin_segments"]

    @staticmethod
    async def _finished(topic: KafkaTopic) -> set[str]:
        """Ids of the finished segments in the metadata service."""
        return {
            str(each.segment_id.id)
            for partition in range(topic.partitions)
            for each in await topic.segments(partition)
            if each.state.name == "COPY_SEGMENT_FINISHED"
        }

    def _held(self, ids: Collection[str]) -> set[str]:
        """Those of the segments that the other plugin has."""
        files = self._other.files()
        return {each for each in ids if any(each in name for name in files)}

    def _files(self, topic: KafkaTopic) -> list[str]:
        return [each for each in self._other.files() if str(topic.topic_id) in each]

    def _bootstrap_server(self) -> tuple[str, str]:
        return "--bootstrap-server", self._suite.bootstrap

    @staticmethod
    async def _until(check: Callable[[], Any], interval_s: float = 0.2) -> None:
        await eventually(check, timeout_s=SETTLE_S, interval_s=interval_s)
