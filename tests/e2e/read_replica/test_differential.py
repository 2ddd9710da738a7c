"""A read replica returns what its source returns, whether that is Apache Kafka or broker nodes."""

import asyncio
import re
import shlex
from dataclasses import replace
from string import Template
from typing import NamedTuple

import pytest
from aquifer_admin.services.connection import ConnectionOptions, Session
from aquifer_admin.trash.contents import GRACE_VARIABLE
from fixtures.apache_kafka.cluster import kafka_stack_settings
from fixtures.apache_kafka.java_clients import JavaClients
from fixtures.clients.kafka_traffic import consume
from fixtures.deployment.members import ROOT
from fixtures.polling import eventually
from fixtures.stack.admin_command import AdminCommand
from fixtures.stack.read_replica import (
    EARLIEST,
    LATEST,
    SETTLE_S,
    Served,
    assert_same_as_source,
    command_of,
    running_replica,
    start_replica,
)
from fixtures.stack.replica_source import SourceTopic
from fixtures.stack.suite import assert_nothing_unforeseen, quick_settings, running_suite
from kio.schema.errors import ErrorCode

pytestmark = [pytest.mark.wide, pytest.mark.timeout(900), pytest.mark.slow]

PAGE = ROOT / "docs/use/read-replicas.md"


class Source(NamedTuple):
    """Broker 1 stays up, because it is Kafka's controller. Partitions are on 2 and 3."""

    suite: object
    replica: object
    process: str

    async def topic(self, *replicas, name=None, **configs):
        made = SourceTopic(self.suite.bootstrap, self.replica, name)
        return await made.create(*replicas or [(1,)], **configs)

    def command(self):
        names = "metadata", "storage", "manager"
        return AdminCommand(**{name: self.suite.stack.address(name) for name in names})

    def broker(self, broker_id):
        return self.suite.stack.supervisor.child(f"{self.process}-{broker_id}")

    async def stop(self, broker_id):
        await asyncio.to_thread(self.suite.run, self.broker(broker_id).stop())

    async def start(self, broker_id):
        await asyncio.to_thread(self.suite.run, self.broker(broker_id).start())


@pytest.fixture(scope="module", params=["broker", "kafka"])
def started(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("source")
    if request.param == "broker":
        settings = quick_settings(folder, brokers=3)
    else:
        programs = map(request.getfixturevalue, ("kafka_installation", "kafka_plugin"))
        # Of the internal topics, only those of transactions are spread, and one broker must hold them all.
        settings = kafka_stack_settings(
            folder, *programs, 3, transaction_state_log_num_partitions="1"
        )
    settings = replace(settings, metadata={**settings.metadata, GRACE_VARIABLE: "3600"})
    with running_suite(settings) as suite:
        yield Source(suite, start_replica(suite, topics="served-.*|orders"), request.param)
        if not request.session.testsfailed:
            assert_nothing_unforeseen(suite, ["never retrieved", "[critical"])
            assert "Traceback" not in suite.log_text("replica-1")


@pytest.fixture
def source(started):
    """A test may leave brokers stopped."""
    for broker in map(started.broker, (1, 2, 3)):
        if broker.pid is None:
            started.suite.run(broker.start())
    return started


async def test_transactions_leader_changes_an_unclean_election_and_expiry(source, java_process):
    topic = await source.topic((2, 3))
    copy = topic.copy
    await topic.write(4)
    aborted, committed = await topic.begin("aborted"), await topic.begin("committed")
    await topic.write(4)
    await topic.end(aborted, commit=False)
    await topic.end(committed, commit=True)
    await topic.tier()
    served = await assert_same_as_source(topic, copy, 1)
    assert b"aborted" in await copy.values(served)
    assert {b"aborted", b"committed"} & {*await copy.values(served, 1)} == {b"committed"}

    await topic.reorder(3, 2)
    await topic.tier()
    await topic.reorder(2, 3)
    await topic.tier()
    await assert_same_as_source(topic, copy, 2)

    clients = JavaClients(java_process, source.replica.bootstrap)
    reader = await clients.consumer(topic.topic, "read_uncommitted")
    await source.stop(3)
    await topic.until_led_by(2, [2])
    kept = await topic.offset(LATEST)
    await topic.write(7, "lost")
    await topic.tier("lost")
    await reader.assign()
    read = await reader.read(await copy.offset(LATEST))
    assert any(value.startswith("lost") for _, value in read)
    last = (await copy.batches(range(read[-1][0], read[-1][0] + 1)))[-1]
    await copy.commit("misled", last.next_offset, last.partition_leader_epoch)
    await source.stop(2)
    await source.start(3)
    await topic.elect(3, unclean=True)
    # Nothing of the new leader is tiered yet.
    resumed = await topic.offset(LATEST)
    await eventually(lambda: _ends_at_most_at(copy, resumed), SETTLE_S, 0.1)
    await assert_same_as_source(topic, copy, 3)
    await topic.write(14, "new")
    await topic.tier("new")
    served = await assert_same_as_source(topic, copy, 4)
    later = await copy.values(range(resumed, served.stop))
    assert resumed >= kept
    assert all(each.startswith(b"new") for each in later)
    # The Java client has noticed the truncation, and gone back.
    assert [value.encode() for _, value in await reader.read(served.stop)][-len(later) :] == later
    await clients.close_all()

    await topic.reorder(3)
    await source.start(2)
    copied = await command_of(source.replica).run(
        "groups", "copy", "misled", "--to", topic.bootstrap
    )
    # A broker node that is elected first takes over what is tiered, and so gives none of it up.
    is_given_up = resumed < last.next_offset
    assert (copied.code, "has given up" in copied.err) == (int(is_given_up), is_given_up), copied
    await topic.delete_records(5)
    assert (await assert_same_as_source(topic, copy, 5)).start == 5
    assert (await copy.fetch(4)).error_code is ErrorCode.offset_out_of_range
    await topic.alter(retention_bytes="1000")

    async def has_expired():
        start = await topic.offset(EARLIEST)
        await asyncio.sleep(2)
        return 5 < start == await topic.offset(EARLIEST)

    await eventually(has_expired, SETTLE_S)
    assert await assert_same_as_source(topic, copy, 6)


async def _ends_at_most_at(copy, offset):
    return await copy.offset(LATEST) <= offset


async def test_read_committed_stops_before_a_transaction_whose_marker_is_not_tiered(source):
    topic = await source.topic()
    first = await topic.write(3)
    producer = await topic.begin("open")
    await topic.write(7)
    await topic.end(producer, commit=False)
    marker = await topic.offset(LATEST) - 1

    async def has_its_records():
        return first + 2 <= await topic.copy.offset(LATEST) <= marker

    await eventually(has_its_records, SETTLE_S, 0.1)
    assert await topic.copy.offset(LATEST, 1) == first
    response = await topic.copy.fetch(first, 1)
    assert (response.error_code, response.last_stable_offset) == (ErrorCode.none, first)
    assert not response.records
    await topic.tier()
    served = await assert_same_as_source(topic, topic.copy, 7)
    assert await topic.copy.offset(LATEST, 1) > marker
    assert b"open" not in await topic.copy.values(served, 1)


async def test_a_consumer_waits_for_untiered_offsets_and_is_reset_beyond_them(source):
    topic = await source.topic()
    await topic.copy.offset(LATEST)
    await topic.copy.assert_log_ends_at(await topic.write(2))


async def test_topics_partitions_deletion_and_recreation_are_followed(source):
    other = await source.topic(name="not-served")
    untiered = await source.topic(remote_storage_enable="false")
    topic = await source.topic()
    await topic.write(3, "old")
    await topic.tier("old")
    assert not await other.copy.exists()
    assert not await untiered.copy.exists()

    added = [{"name": topic.topic, "count": 2, "assignments": [{"broker_ids": [1]}]}]
    await topic.admin(37, 3, topics=added, validate_only=False)
    await topic.write(4, partition=1)
    second = Served(source.replica.bootstrap, topic.topic, 1)
    await eventually(lambda: second.offset(LATEST), SETTLE_S, 0.1)

    async def is_gone():
        return not await topic.copy.exists()

    async with topic.copy.connected() as fetch:

        async def is_read(offset):
            """A remote read that outlasts `remote.fetch.max.wait.ms` gives an empty response."""
            async with asyncio.timeout(SETTLE_S):
                while not ((response := await fetch(offset)).records or response.error_code):
                    continue
            return bool(response.records)

        assert await is_read(2)
        await topic.delete()
        await eventually(is_gone, SETTLE_S, 0.1)
        await topic.create((1,))
        await topic.write(3, "new")
        await topic.tier("new")
        # The new topic has this offset by now, but the source would have reset a running consumer.
        assert (await fetch(2)).error_code is ErrorCode.offset_out_of_range
        assert await is_read(0)
    served = await assert_same_as_source(topic, topic.copy, 8)
    assert all(each.startswith(b"new") for each in await topic.copy.values(served))
    assert len((await topic.copy.described())[0].partitions) == 1


async def test_the_backfill_procedure_of_the_manual_skips_and_repeats_nothing(source):
    topic = await source.topic((1,), (1,), name="orders")
    await topic.write(8)
    await topic.tier()
    # Nothing of this partition is tiered.
    await topic.write(1, partition=1)
    written = await topic.values(range(await topic.offset(LATEST)))
    written += await Served(topic.bootstrap, "orders", 1).values(range(1))
    [procedure] = re.findall(r"\n```sh\n(.*?)```", PAGE.read_text(), re.DOTALL)
    addresses = {"REPLICA": source.replica.bootstrap, "SOURCE": topic.bootstrap}

    runs = []
    for line in (each for each in procedure.splitlines() if not each.startswith("#")):
        words = shlex.split(Template(line).substitute(addresses))[1:]
        outcome = await AdminCommand().run(*words)
        assert outcome.code == 0, outcome
        runs += [outcome.out.encode().split()] if words[0] == "consume" else []
    history, live = runs
    assert len(history) >= 8
    assert live
    assert sorted(history + live) == sorted(written)

    copy = (
        "groups",
        "copy",
        "billing",
        "--bootstrap",
        addresses["REPLICA"],
        "--to",
        topic.bootstrap,
    )
    again = await AdminCommand().run(*copy, "--apply")
    assert (again.code, "--rewind" in again.err) == (1, True), again
    await topic.delete_records(await topic.offset(LATEST))
    late = await AdminCommand().run(*copy, "--rewind", "--apply")
    assert (late.code, "has not read" in late.err) == (1, True), late


async def test_it_starts_and_serves_while_every_broker_of_the_source_is_down(source):
    topic = await source.topic()
    await topic.write(8)
    await topic.tier()
    await topic.delete_records(1)
    served = await assert_same_as_source(topic, topic.copy, 9)
    expected, end = await topic.values(served), await topic.offset(LATEST)

    async def behind():
        state = (await command_of(source.replica).json("status"))["read_replica"]
        lags = {each["topic"]: each["offsets_behind"] for each in state["topics"]}
        return lags[topic.topic] == end - await topic.copy.offset(LATEST) > 0

    await eventually(behind, SETTLE_S, 1)
    for broker_id in (3, 2):
        await source.stop(broker_id)
    await topic.delete_records(2)
    await source.stop(1)
    async with running_replica(source.suite, name="late") as late:
        copy = Served(late.bootstrap, topic.topic)
        assert await copy.offset(EARLIEST) == 2
        async with copy.connected() as fetch:
            assert (await fetch(end + 5)).error_code is ErrorCode.none
            records = await asyncio.to_thread(
                consume, late.bootstrap, topic.topic, served.stop, start=2
            )
            assert (await fetch(end + 5)).error_code is ErrorCode.none
    assert [each.value for each in records][: len(expected) - 1] == expected[1:]


async def test_it_has_the_log_start_of_the_source_after_a_crash_that_follows_a_deletion(source):
    """Kafka acknowledges DeleteRecords without calling a plugin, and can itself return to the
    earlier start after a crash.
    """
    topic = await source.topic((2,))
    await topic.write(8)
    await topic.tier()
    await topic.delete_records(5)
    await asyncio.to_thread(source.suite.run, source.broker(2).kill())

    await source.start(2)

    await topic.copy.until_offset(EARLIEST, await topic.offset(EARLIEST))


@pytest.mark.parametrize("end", [9, 10])
async def test_a_restore_that_ends_inside_transactions_knows_their_outcomes(source, end):
    topic = await source.topic()
    aborted, committed = await topic.begin("aborted"), await topic.begin("committed")
    await topic.write(12)
    await topic.end(aborted, commit=False)
    await topic.end(committed, commit=True)
    await topic.tier()
    await topic.tier()
    expected = (await topic.copy.values(range(await topic.copy.offset(LATEST)), 1))[: end - 2]
    command = source.command()
    await topic.delete_records(end)

    async def is_trashed():
        listed = await command.json("trash", "list", topic.topic)
        return sum(each["offsets"] for each in listed["segments"]) == end

    await eventually(is_trashed, SETTLE_S, 1)
    # Broker nodes serve the new topic themselves. Their markers are not tiered, so a replica stops before them.
    cluster = source.suite if source.process == "broker" else source.replica
    restored = Served(cluster.bootstrap, f"{topic.topic}-restored")

    await command.json("trash", "restore", topic.topic, "--as", restored.topic)

    async def is_stable():
        return await restored.exists() and await restored.offset(LATEST, 1) >= end

    await eventually(is_stable, SETTLE_S, 0.2)
    assert await restored.values(range(end), 1) == expected
    assert expected[:2] == [b"committed"] * 2
    assert not (await command.json("trash", "list", restored.topic))["segments"]


async def test_an_erasure_takes_deleted_records_that_are_tiered_later(source):
    topic, command = await source.topic(), source.command()
    await topic.write(3)
    await topic.tier()
    await topic.delete_records(end := await topic.offset(LATEST))

    async def is_known():
        addresses = {
            e: (source.suite.stack.address(e),) for e in ("metadata", "storage", "manager")
        }
        async with Session(ConnectionOptions(**addresses, timeout_s=60)) as session:
            pages = await session.metadata.list_kept_records(topic=topic.topic)
        return pages[0].partitions[0].log_start_offset == end

    await eventually(is_known, SETTLE_S, 1)

    await command.json("trash", "empty", topic.topic, "--yes")

    await topic.write(1)
    await topic.tier()
    assert not (await command.json("trash", "list", topic.topic))["segments"]


async def test_the_trash_gives_deleted_segments_to_the_replica(source):
    topic = await source.topic()
    await topic.write(4)
    await topic.tier()
    await topic.tier()
    offsets = range(await topic.copy.offset(LATEST))
    expected = await topic.copy.values(offsets)
    command = source.command()

    await (
        topic.delete()
        if source.process == "kafka"
        else topic.delete_records(await topic.offset(LATEST))
    )

    async def is_trashed():
        listed = await command.json("trash", "list", topic.topic)
        return sum(each["offsets"] for each in listed["segments"]) >= len(offsets)

    await eventually(is_trashed, SETTLE_S, 1)
    restored = Served(source.replica.bootstrap, f"{topic.topic}-restored")
    done = await command.json("trash", "restore", topic.topic, "--as", restored.topic)
    assert bool(done["kafka_cluster_id"]) == (source.process == "kafka")
    await eventually(restored.exists, SETTLE_S, 0.2)
    assert await restored.values(offsets) == expected
    if source.process == "kafka":

        async def findings():
            """There are none while a broker's last report has pending deletions."""
            status = (await command.run("status", "--json")).document
            return [each for each in status["findings"] if each["subject"] == restored.topic]

        [left] = await eventually(findings, SETTLE_S, 1)
        assert "was restored from the trash" in left["cause"]
        remedy = re.search("`aquifer (.*)`", left["remedy"])[1]
        await command.json(*shlex.split(remedy.replace("HOST:PORT", source.suite.bootstrap)))

        async def is_gone():
            return not await restored.exists()

        await eventually(is_gone, SETTLE_S, 0.2)
