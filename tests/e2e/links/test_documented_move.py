"""Follows docs/install/moving-from-kafka.md with a link from Apache Kafka."""

import re
import shlex
import time
import uuid
from contextlib import closing
from functools import partial

import pytest
from confluent_kafka import ShareConsumer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
from fixtures.apache_kafka.linking import Move, command_of
from fixtures.clients.kafka_clients import create_topic, in_thread, produce
from fixtures.clients.wire_transactions import WireProducer, read_committed
from fixtures.deployment.members import ROOT
from fixtures.stack.read_replica import Served

pytestmark = pytest.mark.xdist_group("differential")


async def test_the_page_moves_topics_and_groups(broker_pair, tmp_path):
    stack, file = broker_pair.stack, tmp_path / "kafka.properties"
    kafka, nodes, admin = stack.kafka.bootstrap, stack.bootstrap, command_of(stack)
    file.write_text("security.protocol=PLAINTEXT\n")
    section = (ROOT / "docs/install/moving-from-kafka.md").read_text().split("\n## ")[1]
    section = section.replace("kafka:9092", kafka).replace("kafka.properties", str(file))
    lines = re.findall(r"^ +aquifer (.*)", section, re.M)
    # This Kafka has no authorizer, and so cannot have a fence.
    lines += re.findall(r"`aquifer (link promote kafka --clients-stopped)`", section)
    create, status, verify, catch_up, fence, delete, promote = (
        partial(admin.json, *shlex.split(line.replace("admin.properties", str(file))))
        for line in lines
    )
    for topic in ("orders", "users"):
        await in_thread(create_topic, kafka, topic)
    await in_thread(produce, kafka, "orders", [b"0", b"1"])
    writer = WireProducer(broker_pair.ports[0], "documented move")
    await writer.init()
    await writer.send("orders", b"aborted")
    await writer.end(commit=False)
    await Served(kafka, "orders").commit("documented move", 1)

    await create()
    try:
        assert [row["topic"] for row in (await status())["links"][0]["topics"]] == [
            "orders",
            "users",
        ]
        await verify()
        await in_thread(produce, kafka, "orders", [b"4"])
        assert [row["lag"] for row in (await catch_up())["topics"]] == [0, 0]
        with pytest.raises(AssertionError, match=r"no authorizer.*--clients-stopped"):
            await fence()
        await promote()
        await verify()

        assert await in_thread(produce, nodes, "orders", [b"5"]) == [5]
        assert await read_committed(nodes, "orders") == [b"0", b"1", b"4", b"5"]
        assert await WireProducer(broker_pair.ports[1], "").offset("documented move", "orders") == 1
        assert (await delete())["deleted_topics"] == []
    finally:
        # Other tests use these clusters.
        await admin.run("link", "delete", "kafka", "--yes")


def _start_at_earliest(bootstrap, group):
    admin = AdminClient({"bootstrap.servers": bootstrap})
    entry = ConfigEntry(
        "share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET
    )
    resource = ConfigResource("group", group, incremental_configs=[entry])
    admin.incremental_alter_configs([resource])[resource].result(60)


def _worker(bootstrap, name):
    consumer = ShareConsumer({"bootstrap.servers": bootstrap, "group.id": name})
    consumer.subscribe([name])
    return closing(consumer)


def _take_until(consumer, last):
    offsets, deadline_s = [], time.monotonic() + 120
    while last not in offsets:
        assert time.monotonic() < deadline_s, offsets
        offsets += [each.offset() for each in consumer.poll(0.5) if not each.error()]
    consumer.commit_sync()
    return offsets


async def test_a_share_group_moves_with_its_open_jobs_and_without_its_finished_ones(broker_pair):
    move, name = Move(broker_pair.stack), f"jobs-{uuid.uuid4().hex[:8]}"
    await in_thread(create_topic, move.source, name)
    await in_thread(_start_at_earliest, move.source, name)
    await move.create(f"--topics={name}", "--skip=acls,quotas")
    try:
        with _worker(move.source, name) as worker:
            for last in (1, 3):
                await in_thread(produce, move.source, name, [b"done", b"done"])
                await in_thread(_take_until, worker, last)
            await move.until(
                lambda link: {e["kind"] for e in link["checklist"]} == {"members", "configs"}
            )
        await in_thread(produce, move.source, name, [b"open"])
        await in_thread(_start_at_earliest, move.target, name)
        await move.finish()

        with _worker(move.target, name) as worker:
            # Kafka stores the start offset one acknowledgement late.
            assert await in_thread(_take_until, worker, 4) in ([4], [2, 3, 4])
    finally:
        await move.admin.run("link", "delete", move.name, "--yes")
