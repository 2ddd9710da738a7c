"""A stopping broker waits until the ISRs can spare it."""

import asyncio
import signal
from contextlib import asynccontextmanager

import pytest
from aquifer_broker.replication import departure
from aquifer_core.cluster_metadata.topology import NewTopic
from fixtures.broker.node_cluster import NodeCluster
from fixtures.broker.process import running, write_properties
from fixtures.polling import eventually
from structlog.testing import capture_logs

pytestmark = pytest.mark.wide

PATIENT = {"aquifer_shutdown_isr_wait_ms": "3600000"}
CONFIGS = {"min.insync.replicas": "2", "follower.replication.throttled.replicas": "*"}
WAITS = "shutdown_waits_for_replicas"


@pytest.fixture
async def cluster(tmp_path, metadata_server):
    made = NodeCluster(tmp_path, metadata_server.port)
    yield made
    for node in made.nodes.values():
        node.skip_grace.set()
    await asyncio.gather(*map(made.stop, list(made.nodes)))


@pytest.fixture(autouse=True)
def _late_answers_count(monkeypatch):
    """On a stalled machine, a running broker would be taken for one that does not answer."""
    monkeypatch.setattr(departure, "_ANSWER_S", 60)


@pytest.fixture
def logged():
    with capture_logs() as events:
        yield lambda name: [each for each in events if each["event"] == name]


async def create(cluster, *replicas):
    topic = NewTopic(name="t", assignments={0: replicas}, configs=CONFIGS)
    await cluster.any.services.metadata.create_topics([topic])
    await until_isr(cluster, *replicas)


async def until_isr(cluster, *isr):
    await eventually(
        lambda: all(
            each.services.partitions.get("t", 0).info.isr == isr for each in cluster.nodes.values()
        )
    )


@asynccontextmanager
async def stopping(cluster, *node_ids):
    """Yields a task for each shutdown. Those that still wait at the end are hurried."""
    nodes = [cluster.nodes[each] for each in node_ids]
    tasks = [asyncio.create_task(cluster.stop(each)) for each in node_ids]
    try:
        yield tasks
    finally:
        for node in nodes:
            node.skip_grace.set()
        await asyncio.gather(*tasks)


async def test_it_serves_until_an_absent_and_then_lagging_broker_is_in_sync(cluster, logged):
    await cluster.start(1, 2, 3, **PATIENT)
    await create(cluster, 1, 2, 3)
    await cluster.stop(3)
    await until_isr(cluster, 1, 2)
    assert not logged(WAITS)

    async with stopping(cluster, 1) as [shutdown]:
        [event] = await eventually(lambda: logged(WAITS))
        assert (event["partitions"], event["awaited_brokers"]) == (1, [3])
        for _ in range(3):
            await cluster.produce(bytes(1000))
        await cluster.start(3, follower_replication_throttled_rate="1")
        await asyncio.wait([shutdown], timeout=1.5)
        await cluster.until(leader=1, isr=(1, 2))
        await cluster.stop(3)
        await cluster.start(3)
        await eventually(shutdown.done)
    await cluster.until(leader=2, isr=(2, 3))
    assert not logged("stopping_below_min_isr")


async def test_of_two_that_stop_at_once_only_one_leaves(cluster, logged):
    await cluster.start(1, 2, 3, **PATIENT)
    await create(cluster, 1, 2, 3)
    async with stopping(cluster, 1, 2) as shutdowns:
        await eventually(lambda: any(each.done() for each in shutdowns))
        gone, stays = (1, 2) if shutdowns[0].done() else (2, 1)
        await asyncio.wait(shutdowns, timeout=1.5)
        await cluster.until(isr=(stays, 3))
        await cluster.start(gone)
        await eventually(shutdowns[stays - 1].done)
    await cluster.until(isr=(gone, 3))
    assert not logged("stopping_below_min_isr")


async def test_a_full_shutdown_does_not_wait(cluster, logged):
    await cluster.start(1, 2, 3, **PATIENT)
    await create(cluster, 1, 2, 3)
    await cluster.stop(3)
    async with stopping(cluster, 1) as [first]:
        await eventually(lambda: logged(WAITS))
        async with stopping(cluster, 2) as [last]:
            await eventually(lambda: first.done() and last.done())
    assert not logged("stopping_below_min_isr")


async def test_a_broker_that_does_not_answer_is_not_counted_on(cluster, logged, monkeypatch):
    monkeypatch.setattr(departure, "_SILENCE_S", 0.5)
    await cluster.start(1, 2, 3, **PATIENT)
    await create(cluster, 1, 2, 3)

    async def cut_off(node_id):
        for server in cluster.nodes[node_id].servers.values():
            await server.__aexit__(None, None, None)

    await cut_off(3)
    async with stopping(cluster, 1) as [shutdown]:
        [event] = await eventually(lambda: logged(WAITS))
        assert event["awaited_brokers"] == [3]
        await cut_off(2)
        await eventually(shutdown.done)
    assert logged("no_other_broker_keeps_running")


async def test_a_partition_without_a_spare_replica_is_not_waited_for(cluster, logged):
    await cluster.start(1, 2, **PATIENT)
    await create(cluster, 1, 2)
    async with stopping(cluster, 1) as [shutdown]:
        await eventually(shutdown.done)
    assert not logged(WAITS)


async def test_the_wait_has_an_end(cluster, logged):
    await cluster.start(1, 2, 3, aquifer_shutdown_isr_wait_ms="100")
    await create(cluster, 1, 2, 3)
    await cluster.stop(3, 1)
    [event] = logged("stopping_below_min_isr")
    assert event["awaited_brokers"] == [3]


async def test_a_second_signal_ends_the_wait_cleanly(cluster, tmp_path):
    await cluster.start(2, 3)
    properties = write_properties(
        tmp_path / "server.properties",
        aquifer_metadata_endpoints=cluster.metadata_address,
        **PATIENT,
    )
    async with running(properties) as broker:
        await broker.address()
        await create(cluster, 1, 2, 3)
        await cluster.produce(b"a")
        await cluster.stop(3)
        broker.process.send_signal(signal.SIGTERM)
        await broker.line_with(WAITS)
        await cluster.produce(b"b")
        assert await broker.stop() == 0
        await broker.line_with("stopping_below_min_isr")
    await cluster.until(leader=2, isr=(2,))
