"""Follows docs/install/moving-from-kafka.md with a link from Apache Kafka."""

import re
import shlex
from functools import partial

import pytest
from fixtures.apache_kafka.linking import command_of
from fixtures.apache_kafka.mirror_maker import PAGE
from fixtures.clients.kafka_clients import create_topic, in_thread, produce
from fixtures.clients.wire_transactions import WireProducer, read_committed
from fixtures.stack.read_replica import Served

pytestmark = pytest.mark.xdist_group("differential")


async def test_the_page_moves_topics_and_groups(broker_pair, tmp_path):
    stack, file = broker_pair.stack, tmp_path / "kafka.properties"
    kafka, nodes, admin = stack.kafka.bootstrap, stack.bootstrap, command_of(stack)
    file.write_text("security.protocol=PLAINTEXT\n")
    section = PAGE.read_text().split("\n## ")[1]
    section = section.replace("kafka:9092", kafka).replace("kafka.properties", str(file))
    create, status, verify, promote, delete = (
        partial(admin.json, *shlex.split(line))
        for line in re.findall(r"^ +aquifer (.*)", section, re.M)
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
        await promote()

        assert await in_thread(produce, nodes, "orders", [b"5"]) == [5]
        assert await read_committed(nodes, "orders") == [b"0", b"1", b"4", b"5"]
        assert await WireProducer(broker_pair.ports[1], "").offset("documented move", "orders") == 1
        assert (await delete())["deleted_topics"] == []
    finally:
        # Other tests use these clusters.
        await admin.run("link", "delete", "kafka", "--yes")
