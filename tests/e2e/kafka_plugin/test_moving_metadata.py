"""Imports from Kafka's metadata topic: of segments that are gone, and in the wrong order.
test_moving_in_and_out.py has the right one.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import pytest
from aquifer_admin.metadata_topic.topic import MetadataTopic
from aquifer_client.topic_metadata.records import Segment
from aquifer_rpc.convert import segment_metadata_from_pb
from aquifer_standalone.kafka.cluster import KafkaCluster, KafkaSettings
from aquifer_standalone.ports import hold_port
from fixtures.apache_kafka.cluster import (
    KAFKA_GROUP,
    SETTLE_S,
    GuestCluster,
    KafkaSuite,
    KafkaTopic,
    kafka_stack_settings,
    tiered_configs,
)
from fixtures.apache_kafka.moving import TOPIC_BASED
from fixtures.clients.kafka_traffic import Record, assert_same, consume, records_of
from fixtures.polling import eventually
from fixtures.stack.admin_command import AdminCommand
from fixtures.stack.console import running_console
from fixtures.stack.scrub import stored_objects
from fixtures.supervised import running
from kio.schema.errors import ErrorCode

pytestmark = [pytest.mark.wide, pytest.mark.xdist_group(KAFKA_GROUP), pytest.mark.timeout(900)]

_COMMANDS_S: Final = 180.0
"""Time for a few runs of the command on a busy machine."""

_KAFKAS_MANAGER: Final[dict[str, str | None]] = {
    **TOPIC_BASED,
    "remote.log.metadata.manager.class.path": None,
    "rlmm.config.aquifer.metadata.endpoints": None,
    "rlmm.config.aquifer.telemetry.endpoint": None,
}


class Mover:
    """A broker that is restarted on the same data with either metadata manager."""

    def __init__(self, host: KafkaSuite, settings: KafkaSettings, folder: Path) -> None:
        self._host = host
        self._settings = settings
        self._folder = folder
        stack = host.stack
        self.admin = AdminCommand(
            metadata=stack.address("metadata"), storage=stack.address("storage")
        )

    @contextmanager
    def broker(self, properties: dict[str, str | None] | None = None) -> Iterator[GuestCluster]:
        more = {**self._settings.properties, **(properties or {})}
        cluster = KafkaCluster(replace(self._settings, properties=more), self._folder)
        [spec] = cluster.specs()
        with running(spec, self._folder) as supervisor:
            self.log_file = supervisor.child(spec.name).log_file
            yield GuestCluster(self._host, cluster)

    async def move(self, verb: str, suite: KafkaSuite, *options: str) -> dict[str, Any]:
        """Run `aquifer metadata import` or `export`; how many segments were treated how."""
        where = ("--bootstrap-server", suite.bootstrap)
        answer = await self.admin.json("metadata", verb, *where, *options)
        return {key: answer[key] for key in ("add", "advance", "remove", "known", "remember")}

    async def refused(self, verb: str, suite: KafkaSuite, *options: str) -> dict[str, Any]:
        """The document of a command that exits with 1."""
        where = ("--bootstrap-server", suite.bootstrap)
        outcome = await self.admin.run("metadata", verb, *where, *options, "--apply", "--json")
        assert outcome.code == 1, outcome
        return outcome.document


async def topic_on(suite: KafkaSuite, name: str, partitions: int = 1) -> KafkaTopic:
    """The topic as the broker has it now."""
    topic = KafkaTopic(suite, name, partitions)
    await topic.refresh()
    return topic


async def assert_all_there(topic: KafkaTopic, acked: list[Record]) -> None:
    found = await asyncio.to_thread(consume, topic.suite.bootstrap, topic.name, len(acked))
    assert_same(found, acked)


def test_a_late_import_loses_no_record(
    kafka_suite: KafkaSuite, kafka_plugin: Path, tmp_path: Path
) -> None:
    """Segments that only the topic knows are waited for, and deleted ones leave the service (SR-3, SR-29)."""
    installation = kafka_suite.cluster.settings.installation
    settings = kafka_stack_settings(tmp_path, installation, kafka_plugin, brokers=1).kafka
    assert settings is not None
    mover = Mover(kafka_suite, kafka_suite.stack.on_these_services(settings), tmp_path)
    with mover.broker(_KAFKAS_MANAGER) as suite:
        asyncio.run(_expire_and_import(mover, suite))
        asyncio.run(_delete_and_import(mover, suite))
        late = asyncio.run(_tier_after_the_import(mover, suite))
    with mover.broker() as suite:
        asyncio.run(_wait_for_the_import(mover, suite, late))
        exported = asyncio.run(_tier_and_export(mover, suite))
    with mover.broker(_KAFKAS_MANAGER) as suite:
        asyncio.run(_read_what_was_exported(mover, suite, exported))


async def _expire_and_import(mover: Mover, suite: KafkaSuite) -> None:
    """Every segment is gone; how far their leader epoch reached is known to the service afterwards
    (Kafka's RemoteLogMetadataCache).
    """
    topic = KafkaTopic(suite, "expired", 1)
    await topic.create_on(tiered_configs(), [[1]])
    await topic.produce(records_of(4))
    await topic.until_offsets(local_start=3, tiered=2)
    await topic.alter(retention_bytes="1")
    await topic.until_offsets(log_start=3)
    nothing = {"add": 0, "advance": 0, "remove": 0, "known": 0, "remember": 0}

    async def deletions_are_in_the_topic() -> int:
        """Number of leader epochs to remember: more than one when the broker was briefly down."""
        moved = await mover.move("import", suite, "--topic", topic.name)
        assert moved == {**nothing, "remember": moved["remember"]}, moved
        return int(moved["remember"])

    epochs = await eventually(deletions_are_in_the_topic, timeout_s=_COMMANDS_S, interval_s=1.0)
    moved = await mover.move("import", suite, "--topic", topic.name, "--apply")
    assert moved == {**nothing, "remember": epochs}
    assert not await topic.segments()
    async with suite.metadata_role() as metadata:
        asked = [await metadata.highest_offset_for_epoch(topic.tip(), each) for each in range(50)]
    found = [offset for offset in asked if offset is not None]
    assert (len(found), max(found)) == (epochs, 2)
    once_more = {**nothing, "known": epochs}
    assert await mover.move("import", suite, "--topic", topic.name) == once_more
    await topic.delete()


async def _delete_and_import(mover: Mover, suite: KafkaSuite) -> None:
    """The import counts Aquifer's own segments as such, and removes them once Kafka's manager has
    deleted their topic.
    """
    topic = KafkaTopic(suite, "imported-then-deleted", 1)
    await topic.create_on(tiered_configs(), [[1]])
    await topic.produce(records_of(4))
    await topic.until_offsets(local_start=3, tiered=2)
    only = ("--topic", topic.name)
    await _assert_segments_are_unknown(mover, suite, topic)
    everything = {"add": 3, "advance": 0, "remove": 0, "known": 0, "remember": 0}
    assert await mover.move("import", suite, *only, "--apply") == everything
    assert await mover.move("import", suite, *only) == {**everything, "add": 0, "known": 3}
    described = await mover.admin.json(
        "topics", "describe", topic.name, "--bootstrap", suite.bootstrap
    )
    assert described["topic"]["remote_bytes"] is None
    assert "outdated" in (await mover.admin.json("segments", "list", topic.name))["notices"][0]
    assert (await mover.admin.json("kafka", "segments", topic.name))["aquifer_segments"] == 3
    await topic.delete()
    await eventually(
        lambda: not stored_objects(suite, topic.tip()), timeout_s=SETTLE_S, interval_s=0.1
    )

    async def deletions_are_in_the_topic() -> bool:
        moved = await mover.move("import", suite, *only)
        assert moved["remove"] == 3, moved
        return True

    await eventually(deletions_are_in_the_topic, timeout_s=_COMMANDS_S, interval_s=1.0)
    await mover.move("import", suite, *only, "--apply")
    await topic.until_gone()


async def _assert_segments_are_unknown(mover: Mover, suite: KafkaSuite, topic: KafkaTopic) -> None:
    """Beside Kafka's metadata manager, no command calls the three segments missing or extra."""
    admin, asking = mover.admin, ("--bootstrap", suite.bootstrap)
    why = await admin.json("why", topic.name, "0", "--offset", "0", *asking)
    assert [row["reason"] for row in why["explanations"]] == ["SEGMENTS_UNKNOWN"]
    assert "Kafka keeps itself" in (await admin.run("why", topic.name)).err
    [cost] = (await admin.json("cost", topic.name, *asking))["topics"]
    assert (cost["measured"]["remote_bytes"], cost["no_estimate"]) == (None, "segments_unknown")
    counts = await admin.json("kafka", "segments", topic.name, *asking)
    assert (counts["aquifer_segments"], counts["other_plugin_segments"]) == (3, None)
    scrubbed = await admin.json("scrub", topic.name, "--heal", *asking)
    assert (scrubbed["findings"], "is unknown" in scrubbed["notices"][0]) == ([], True)
    listed = (await admin.json("segments", "list", topic.name))["segments"]
    assert [(row["start_offset"], row["state"]) for row in listed] == [(n, None) for n in range(3)]
    verified = await admin.json("segments", "verify", "--topic", topic.name, *asking)
    assert len(verified["segments"]) == 3
    first = ("--topic", topic.name, "--json", "--", listed[0]["segment_id"])
    assert (await admin.run("segments", "describe", *first)).document["stored"]
    assert "is unknown" in (await admin.run("segments", "history", *first)).err
    with hold_port() as port:
        endpoints = {
            "metadata": admin.metadata,
            "storage": admin.storage,
            "manager": f"127.0.0.1:{port.number}",
        }
        async with running_console(endpoints, bootstrap=suite.bootstrap) as visitor:
            await visitor.until(f"/topics/{topic.name}", "They are unknown", "not checked")


async def _tier_after_the_import(mover: Mover, suite: KafkaSuite) -> list[Record]:
    """Against the procedure: partition 0 is imported in part, and the others not at all."""
    topic = KafkaTopic(suite, "late", 3)
    await topic.create_on(tiered_configs(), [[1]] * 3)
    assert len({topic.folder(each).parent for each in range(3)}) == 2
    acked = await topic.produce(records_of(2))
    await topic.until_offsets(local_start=1)
    await mover.move("import", suite, "--topic", topic.name, "--apply")
    acked += await topic.produce(records_of(1, seed=1))
    for partition in (1, 2):
        await topic.produce(records_of(3), partition)
    for partition in range(3):
        await topic.until_offsets(partition, local_start=2)
    return acked


async def _wait_for_the_import(mover: Mover, suite: KafkaSuite, acked: list[Record]) -> None:
    """Nothing is dropped and no consumer is reset, until an import or DeleteRecords closes the gap."""
    topic = await topic_on(suite, "late", 3)

    async def gaps_are_refused() -> bool:
        for partition, offsets in enumerate(("1 to 1", "0 to 1", "0 to 1")):
            assert await topic.fetch(1, partition) == (ErrorCode.replica_not_available, 0)
            assert f"offsets {offsets} of late-{partition}" in mover.log_file.read_text()
        return True

    await eventually(gaps_are_refused, timeout_s=SETTLE_S, interval_s=0.2)
    for partition in (1, 2):
        await topic.produce(records_of(1, seed=2), partition)
    await topic.delete_records(2, partition=2)
    await topic.until_offsets(2, log_start=2, tiered=2)
    imported = await mover.refused("import", suite, "--topic", topic.name)
    assert imported["add"] == 3
    assert ["late-2 starts at offset 2" in each["error"] for each in imported["refused"]] == [
        True
    ] * 2
    await topic.until_offsets(1, log_start=0, tiered=2)
    await assert_all_there(topic, acked)
    assert [each.start_offset for each in await topic.segments(2)] == [2]
    # Recorded as an unchecked import would: Kafka deletes them at once.
    kafka = MetadataTopic({"bootstrap.servers": suite.bootstrap}, SETTLE_S)
    refused = {each["segment_id"] for each in imported["refused"]}
    async with suite.metadata_role() as metadata:
        for record in kafka.read(lambda _: None):
            if isinstance(record, Segment) and record.segment_id.id in refused:
                await metadata.add_remote_log_segment_metadata(segment_metadata_from_pb(record))

    async def they_are_deleted() -> bool:
        return [each.start_offset for each in await topic.segments(2)] == [2]

    await eventually(they_are_deleted, timeout_s=SETTLE_S)
    await topic.delete()
    await topic.until_gone()


async def _tier_and_export(mover: Mover, suite: KafkaSuite) -> list[Record]:
    topic = KafkaTopic(suite, "exported", 1)
    await topic.create_on(tiered_configs(), [[1]])
    acked = await topic.produce(records_of(4))
    await topic.until_offsets(local_start=3, tiered=2)
    await topic.alter(
        remote_log_copy_disable="true", local_retention_ms="-2", local_retention_bytes="-2"
    )
    moved = await eventually(
        lambda: mover.move("export", suite, "--topic", topic.name), timeout_s=_COMMANDS_S
    )
    assert moved["add"] == 3
    assert await mover.move("export", suite, "--topic", topic.name, "--apply") == moved
    return acked


async def _read_what_was_exported(mover: Mover, suite: KafkaSuite, acked: list[Record]) -> None:
    """A cluster that leaves before Aquifer's segments have expired reads them through Kafka's metadata manager."""
    topic = await topic_on(suite, "exported")

    async def all_is_read() -> bool:
        """That manager fails remote reads until it has read its topic."""
        await assert_all_there(topic, acked)
        return True

    await eventually(all_is_read, timeout_s=SETTLE_S, interval_s=0.5)
    await topic.delete()
    await eventually(lambda: not stored_objects(suite, topic.tip()), timeout_s=SETTLE_S)

    async def the_count_follows() -> bool:
        await mover.move("import", suite, "--topic", topic.name, "--apply")
        return not await topic.segments()

    await eventually(the_count_follows, timeout_s=_COMMANDS_S, interval_s=1.0)
