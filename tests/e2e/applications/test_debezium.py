"""Debezium's connector for PostgreSQL on distributed Kafka Connect, exactly once, on stateless brokers."""

import json
from contextlib import AsyncExitStack
from dataclasses import replace

import aiohttp
import psycopg
import pytest
from aquifer_standalone.ports import hold_port
from aquifer_standalone.servers.postgres import EmbeddedPostgres
from aquifer_standalone.servers.postgres_programs import preferred_programs
from fixtures.apache_kafka.mirror_maker import CONNECT, connect_properties
from fixtures.applications.processes import JVM, installed, java_application
from fixtures.applications.traffic import Feed

pytestmark = [pytest.mark.wide, pytest.mark.alone, pytest.mark.timeout(900)]

TOPIC = "shop.public.orders"
OLD_ROWS = range(-500, 0)
WORKER = {
    "exactly.once.source.support": "enabled",
    "key.converter": "org.apache.kafka.connect.json.JsonConverter",
    "key.converter.schemas.enable": "false",
    "value.converter": "org.apache.kafka.connect.json.JsonConverter",
    "value.converter.schemas.enable": "false",
}


@pytest.fixture
def plugin_path():
    return installed("debezium").parent


@pytest.fixture
async def shop(stateless_stack):
    """A connection to a second PostgreSQL server, whose table `orders` has the old rows."""
    supervisor = stateless_stack.supervisor
    root = supervisor.data_dir / "shop"
    server = EmbeddedPostgres(
        root,
        hold_port(),
        database="shop",
        fsync=False,
        name="shop",
        programs=preferred_programs(root),
    )
    spec = server.spec()
    await supervisor.add(replace(spec, argv=(*spec.argv, "-c", "wal_level=logical")))
    async with await psycopg.AsyncConnection.connect(server.dsn, autocommit=True) as database:
        await database.execute("CREATE TABLE orders (id int PRIMARY KEY, state text)")
        await database.execute(
            "INSERT INTO orders SELECT unnest(%s::int[]), 'old'", [list(OLD_ROWS)]
        )
        yield database


def connector_of(database):
    return {
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "exactly.once.support": "required",
        "plugin.name": "pgoutput",
        "topic.prefix": "shop",
        "database.hostname": database.info.host,
        "database.port": database.info.port,
        "database.user": database.info.user,
        "database.password": database.info.password,
        "database.dbname": database.info.dbname,
    }


def changes_by_row(records):
    def change(event):
        return event["op"], event["after"]["state"]

    return {
        json.loads(key)["id"]: [change(json.loads(value)) for value in values]
        for key, values in records.items()
    }


async def test_every_change_is_captured_once_across_replaced_brokers_and_a_killed_worker(
    plugin_path, kafka_installation, stateless_stack, application_topics, shop
):
    """The second worker finds its connector and its position in PostgreSQL's log only in Connect's compacted topics."""
    stack, topics = stateless_stack, application_topics
    properties = stack.supervisor.data_dir / "worker.properties"
    await topics.create(TOPIC)
    with hold_port() as port:
        url = f"http://127.0.0.1:{port.number}"
    properties.write_text(
        connect_properties(stack.bootstrap, url, WORKER | {"plugin.path": plugin_path})
    )
    command = kafka_installation.argv(CONNECT, str(properties), jvm=JVM)

    async def call(method, path, body=None):
        async with aiohttp.request(method, f"{url}/connectors/shop/{path}", json=body) as response:
            assert response.ok, await response.text()
            return await response.json()

    async def is_configured():
        return await call("PUT", "config", connector_of(shop))

    async def has_snapshot():
        return len(topics.seen(TOPIC)) >= len(OLD_ROWS)

    async def task_runs():
        [task] = (await call("GET", "status"))["tasks"]
        return task["state"] == "RUNNING"

    async def insert_and_update(number):
        await shop.execute("INSERT INTO orders VALUES (%s, 'new')", [number])
        await shop.execute("UPDATE orders SET state = 'paid' WHERE id = %s", [number])

    def has_results(count):
        events = {json.loads(key)["id"]: len(values) for key, values in topics.seen(TOPIC).items()}
        return all(events.get(row, 0) >= 2 for row in range(1, count + 1))

    async with AsyncExitStack() as feeding:
        async with java_application(stack, "connect", *command) as worker:
            await worker.until(is_configured)
            await worker.until(has_snapshot)
            feed = await feeding.enter_async_context(Feed(insert_and_update, has_results))
            await feed.replace_each_broker(stack, worker)
        await stack.replace_brokers(*stack.brokers, kill=True)
        async with java_application(stack, "connect-restarted", *command) as worker:
            await feed.finish(worker)
            snapshot = {row: [("r", "old")] for row in OLD_ROWS}
            streamed = {row: [("c", "new"), ("u", "paid")] for row in range(1, feed.sent + 1)}
            assert changes_by_row(await topics.read(TOPIC)) == snapshot | streamed
            await worker.until(task_runs)
