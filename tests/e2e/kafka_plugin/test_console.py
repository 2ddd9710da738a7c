"""The console beside Apache Kafka, in a real browser."""

import asyncio
from functools import partial

import pytest
from aquifer_standalone.ports import hold_port
from confluent_kafka import Consumer, TopicPartition
from fixtures.apache_kafka.cluster import KAFKA_GROUP
from fixtures.apache_kafka.operator import Operator
from fixtures.clients.kafka_traffic import records_of
from fixtures.stack.browser import browser_page, check_forms
from fixtures.stack.console import group_member, running_console

pytestmark = [pytest.mark.wide, pytest.mark.xdist_group(KAFKA_GROUP), pytest.mark.timeout(900)]


@pytest.fixture
def endpoints(kafka_suite):
    """Apache Kafka needs no manager, so nothing listens at its address."""
    with hold_port() as port:
        running = {role: kafka_suite.stack.address(role) for role in ("metadata", "storage")}
        yield running | {"manager": f"127.0.0.1:{port.number}"}


def commit(bootstrap, topic, offset):
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": f"of-{topic}"})
    try:
        consumer.commit(offsets=[TopicPartition(topic, 0, offset)], asynchronous=False)
    finally:
        consumer.close()


async def test_from_the_overview_to_where_the_records_are(endpoints, kafka_suite, kafka_topics):
    cluster_id = await Operator(kafka_suite).forget_other_clusters()
    topic = await kafka_topics()
    await topic.produce(records_of(4))
    await topic.until_offsets(local_start=3, tiered=2)
    await asyncio.to_thread(commit, kafka_suite.bootstrap, topic.name, 1)
    path, places = f"/topics/{topic.name}", ("0 to 2 are in the bucket", "3 to 3 are on disks")
    async with running_console(endpoints) as visitor:
        await visitor.until("/", "Everything is up", cluster_id, "Broker 2 up", "no segment waits")
        await visitor.until(path, *places, "active segment", "--bootstrap", "records/s")
        await visitor.until("/groups", "only Apache Kafka's brokers know its groups", "--bootstrap")
        listing = await visitor.until(f"/topics?search={topic.name}", "In the bucket")
        assert "In WAL files" not in listing.text

    member = partial(group_member, kafka_suite.bootstrap, topic=topic.name, committed=2)
    async with (
        browser_page() as page,
        member(f"classic-{topic.name}", protocol="classic", client_id="billing-1"),
        member(f"consumer-{topic.name}", protocol="consumer", client_id="indexer-1"),
        running_console(endpoints, bootstrap=kafka_suite.bootstrap) as visitor,
    ):
        texts = ("lag 3", "readable", "records/s", "remote.storage.enable true set on the topic")
        assert "Cannot read" not in (await visitor.until(path, *places, *texts)).text
        await visitor.until("/", "Everything is up", "records/s")
        await page.goto(visitor.url)
        await check_forms(page, "kafka-overview")
        await page.goto(f"{visitor.url}/topics?search={topic.name}")
        await page.get_by_role("link", name=topic.name, exact=True).click()
        await page.locator("#segments tbody a").last.click()
        await page.locator("#history").get_by_text("copy finished").wait_for()
        bar, disk = [await page.locator(each).bounding_box() for each in (".bar", ".bar .disk")]
        assert (disk["x"] - bar["x"]) / bar["width"] == pytest.approx(3 / 4, abs=0.01)
        await check_forms(page, "kafka-topic")

        rows = [f"{kind} Stable 1 {topic.name} 2" for kind in ("classic", "consumer")]
        await visitor.until(f"/groups?search={topic.name}", *rows, f"Empty 0 {topic.name} 3")
        await page.goto(f"{visitor.url}/groups?search={topic.name}")
        link = page.get_by_role("link", name=f"consumer-{topic.name}")
        await link.wait_for()
        await check_forms(page, "kafka-groups")
        await link.click()
        await page.locator("#members").get_by_text(f"{topic.name} 0").wait_for()
        row = await page.locator("#partitions tbody tr").inner_text()
        assert row.split() == [f"{topic.name}-0", "2", "2"]
        await check_forms(page, "kafka-group")
