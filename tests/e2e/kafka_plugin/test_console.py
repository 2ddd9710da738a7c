"""The console shows what Apache Kafka has tiered through the plugin."""

import pytest
from aquifer_standalone.ports import hold_port
from fixtures.apache_kafka.cluster import KAFKA_GROUP
from fixtures.clients.kafka_traffic import records_of
from fixtures.stack.console import running_console

pytestmark = [pytest.mark.xdist_group(KAFKA_GROUP), pytest.mark.timeout(900)]


@pytest.fixture
def endpoints(kafka_suite):
    """Apache Kafka needs no manager, so nothing listens at its address."""
    with hold_port() as port:
        running = {role: kafka_suite.stack.address(role) for role in ("metadata", "storage")}
        yield running | {"manager": f"127.0.0.1:{port.number}"}


async def test_a_tiered_topic_has_a_bar_and_segments_with_their_history(endpoints, kafka_topics):
    topic = await kafka_topics(batches=1)
    await topic.produce(records_of(3))
    await topic.until_cold()
    segments = [str(each.segment_id.id) for each in await topic.segments(0)]
    async with running_console(endpoints) as visitor:
        await visitor.until("/", "Everything is up")
        await visitor.until(f"/topics?search={topic.name}", f"{topic.name} Apache Kafka")
        page = await visitor.until(f"/topics/{topic.name}", "are in the bucket", *segments)
        assert "Cannot read" not in page.text
        link = page.links(f"segment={segments[0]}")[0]
        await visitor.until(f"/topics/{topic.name}{link}", "History", "copy started")
