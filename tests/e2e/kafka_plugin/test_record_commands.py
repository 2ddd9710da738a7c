"""`aquifer produce`, `consume` and `groups` on Apache Kafka."""

import pytest
from fixtures.apache_kafka.cluster import KAFKA_GROUP
from fixtures.clients.kafka_clients import create_topic, in_thread

pytestmark = [pytest.mark.xdist_group(KAFKA_GROUP), pytest.mark.timeout(900)]


async def test_records_and_groups_through_bootstrap(kafka_suite, piped_command):
    aquifer = piped_command
    aquifer.environment["AQUIFER_ADMIN_METADATA"] = kafka_suite.stack.address("metadata")
    assert "--bootstrap" in await aquifer.error("groups", "list")

    aquifer.environment["AQUIFER_ADMIN_BOOTSTRAP"] = kafka_suite.bootstrap
    await in_thread(create_topic, kafka_suite.bootstrap, "typed")
    await aquifer.out("produce", "typed", aquifer.file(b"a\nb\nc\n"))
    assert await aquifer.out("consume", "typed", "--group", "typist", "--count", 2) == b"a\nb\n"
    await aquifer.out("groups", "reset", "typist", "--shift-by", -1, "--apply")
    [listed] = (await aquifer.json("groups", "list", "--topic", "typed"))["groups"]
    assert (listed["group"], listed["type"], listed["lag"]) == ("typist", "classic", 2)
    assert "does not exist" in await aquifer.error("groups", "describe", "nobody")
