"""Stateless brokers that are cut off, stop, or take the address of a killed one."""

import asyncio
import time
import uuid
from contextlib import AsyncExitStack
from dataclasses import replace
from datetime import timedelta

import pytest
from aquifer_admin.health.replicas import withdrawal_findings
from aquifer_broker.app import drain_clients
from aquifer_broker.cluster.predecessor import end_predecessors
from aquifer_broker.cluster.topic_kind import Sequencer
from aquifer_broker.diskless import store, withdrawal, writer
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.cluster_metadata.topology import INTER_BROKER_ENDPOINT, Endpoint
from aquifer_core.errors import UnavailableError
from fixtures.broker.cluster_steps import (
    HOME_FEATURES,
    STATELESS_FEATURES,
    new_process,
    register,
    snapshot,
)
from fixtures.broker.coordinated_cluster import running_coordinated_cluster
from fixtures.broker.listener import busy_count
from fixtures.broker.logs import client_batch
from fixtures.clients.wire_topic import WireTopic
from fixtures.closed_port import CLOSED_ADDRESS
from fixtures.kafka_wire import KafkaWire
from fixtures.network import TcpProxy
from fixtures.polling import eventually
from kio.schema.errors import ErrorCode

pytestmark = pytest.mark.wide

OK, MOVED = ErrorCode.none, ErrorCode.not_leader_or_follower


@pytest.fixture
async def cluster(tmp_path, metadata_dsn, monkeypatch):
    """Brokers `a` and `b`, in those zones, reach storage through `links`. Each is a home of the topic `t`."""
    monkeypatch.setattr(withdrawal, "_INTERVAL_S", 0.05)
    monkeypatch.setattr(store, "_PATIENCE_S", 600)
    async with AsyncExitStack() as running:
        enter = running.enter_async_context
        cluster = await enter(running_coordinated_cluster(tmp_path, metadata_dsn, monkeypatch, ()))
        cluster.links, cluster.enter = {}, enter
        for zone in "ab":
            port = int(cluster.endpoints["storage"].split(":")[1])
            link = cluster.links[zone] = await enter(TcpProxy(port))
            properties = {"broker.stateless": "true", "remote.log.storage.endpoints": link.address}
            await cluster.start(zone, broker_rack=zone, **properties)
        # librdkafka fails a request to a broker that the next Metadata response leaves out.
        await eventually(
            lambda: all(len(each.view.brokers) == 2 for each in cluster.nodes.values())
        )
        await cluster.create_topic(partitions=2)
        await eventually(lambda: len(homes(cluster)) == 2)
        try:
            yield cluster
        finally:
            for node in cluster.nodes.values():
                node.skip_grace.set()


def homes(cluster):
    return {each.leader for each in cluster.any.view.topic("t").partitions}


async def at(cluster, zone):
    node = cluster.nodes[zone]
    wire = await cluster.enter(KafkaWire(node.port("PLAINTEXT")))
    topic = await eventually(lambda: node.view.topic("t"))
    return WireTopic(wire, "t", uuid.UUID(bytes=topic.topic_id.raw))


async def write(topic):
    batch = client_batch(timestamp_ms=int(time.time() * 1000))
    return (await topic.produce(batch, timeout_s=55)).error_code


async def until_written(topic):
    async def is_written():
        return await write(topic) is OK

    await eventually(is_written)


def cut_from_coordinator(monkeypatch, node):
    client = node.services.wal_writers[Sequencer.BATCH_COORDINATOR]._committer._clients.of(0)

    async def fail():
        raise UnavailableError("no route")

    monkeypatch.setattr(client, "_current_owner", fail)


@pytest.mark.parametrize("fault", ["refused", "silent", "coordinator"])
async def test_a_broker_that_is_cut_off_withdraws_and_returns(cluster, monkeypatch, fault):
    a, b = cluster.nodes.values()
    healthy, cut = await at(cluster, "a"), await at(cluster, "b")
    await until_written(cut)

    with monkeypatch.context() as patch:
        if fault == "refused":
            await cluster.links["b"].refuse()
        elif fault == "silent":
            cluster.links["b"].pause()
        else:
            cut_from_coordinator(patch, b)
        assert await write(cut) in (MOVED, ErrorCode.request_timed_out)
        await eventually(lambda: b.view.is_draining and homes(cluster) == {a.config.node_id})

        assert await write(cut) is (await cut.fetch(0)).error_code is MOVED
        await until_written(healthy)
        found = withdrawal_findings(await snapshot(a.services.metadata))
        assert [each.subject for each in found] == [f"broker {b.config.node_id}"]
    cluster.links["b"].resume()

    await eventually(lambda: len(homes(cluster)) == 2)
    await until_written(cut)


async def test_an_outage_of_storage_removes_no_broker_and_is_waited_out(cluster, monkeypatch):
    topics, verdicts = [await at(cluster, zone) for zone in "ab"], []
    compare = withdrawal.Withdrawal._failure_only_here

    async def noted(self, name):
        verdicts.append(await compare(self, name))
        return verdicts[-1]

    monkeypatch.setattr(withdrawal.Withdrawal, "_failure_only_here", noted)
    monkeypatch.setattr(writer, "_PUT_TIMEOUT_S", 600)
    for link in cluster.links.values():
        await link.refuse()
    writes = asyncio.gather(*map(write, topics))

    await eventually(lambda: len(verdicts) >= 4)
    assert not any(verdicts)
    # One broker may now reconnect before the other, which would be right to withdraw.
    monkeypatch.setattr(withdrawal.Withdrawal, "_others", lambda _: [])
    for link in cluster.links.values():
        link.resume()
    assert await writes == [OK, OK]


async def test_a_broker_without_metadata_refuses_clients_once_the_others_have_gone_on(
    cluster, monkeypatch
):
    link = await cluster.enter(TcpProxy(int(cluster.metadata_address.split(":")[1])))
    await cluster.start(
        "c",
        broker_rack="c",
        **{"broker.stateless": "true", "aquifer.metadata.endpoints": link.address},
    )
    a, c, topic = cluster.nodes["a"], cluster.nodes["c"], await at(cluster, "c")
    await eventually(
        lambda: all(c.config.node_id in each.view.brokers for each in cluster.nodes.values())
    )
    await link.refuse()
    monkeypatch.setattr(c._exclusion, "_is_lease_overdue", lambda _: not link._is_accepting)
    await c._exclusion._ask_witnesses()
    assert not c._exclusion._is_unlisted

    await a.services.metadata.unregister_broker(c.config.node_id, c.view.broker_epoch)
    with pytest.raises(asyncio.IncompleteReadError):
        await topic.wire.receive_bytes()
    with pytest.raises(asyncio.IncompleteReadError):
        await write(await at(cluster, "c"))

    link.resume()

    async def is_written():
        return await write(await at(cluster, "c")) is OK

    await eventually(is_written, interval_s=0.2)
    c.skip_grace.set()
    await cluster.stop("c")


async def test_a_stopping_broker_sends_every_kind_of_client_away(cluster, monkeypatch):
    monkeypatch.setattr(drain_clients, "_ANSWERING_S", 600)
    a, b = cluster.nodes.values()
    producer, reader, quiet = [await at(cluster, "b") for _ in range(3)]
    await until_written(producer)

    async def is_read():
        return (await reader.fetch(0, rack_id="b")).records

    await eventually(is_read)
    poll = asyncio.create_task(reader.fetch(1, rack_id="b", min_bytes=1, max_wait_ms=50_000))
    await eventually(lambda: busy_count(b.servers["PLAINTEXT"]))
    port, stopping = b.port("PLAINTEXT"), asyncio.create_task(cluster.stop("b"))

    assert (await poll).error_code is MOVED
    with pytest.raises(asyncio.IncompleteReadError):
        await quiet.wire.receive_bytes()
    async with KafkaWire(port) as wire:
        known = await wire.ask(ApiKey.METADATA, 7, {"topics": None})
        assert await write(WireTopic(wire, "t", producer.topic_id)) is MOVED
    assert [each.node_id for each in known.brokers] == [known.controller_id] == [a.config.node_id]
    b.skip_grace.set()
    await stopping


async def test_a_consumer_that_would_not_leave_its_read_replica_gets_none(cluster):
    home = cluster.any.view.topic("t").partition(0).leader
    zone = cluster.any.view.brokers[home].rack
    reader, rack = await at(cluster, zone), "ab".replace(zone, "")
    await until_written(reader)

    async def is_read():
        return (await reader.fetch(0, version=11, rack_id=rack)).records

    async def is_redirected():
        found = await reader.fetch(0, version=11, rack_id=rack)
        return found.preferred_read_replica == cluster.nodes[rack].config.node_id

    await eventually(is_read)
    await reader.wire.ask(ApiKey.API_VERSIONS, 0, {})
    await eventually(is_redirected)
    # It has come back, so it may not know that broker.
    assert (await reader.fetch(0, version=11, rack_id=rack)).error_code is MOVED
    assert await is_redirected()


async def test_a_producer_is_told_once_its_zone_has_a_broker(cluster):
    home = cluster.any.view.topic("t").partition(0).leader
    zone = cluster.any.view.brokers[home].rack
    topic = await at(cluster, zone)
    topic.wire.client_id = "app,diskless_az=c"
    await until_written(topic)

    await cluster.start("c", broker_rack="c", **{"broker.stateless": "true"})
    await eventually(lambda: len(cluster.nodes[zone].view.brokers) == 3)

    data = [{"name": "t", "partition_data": [{"index": 0, "records": client_batch()}]}]
    request = {"acks": -1, "timeout": timedelta(seconds=55), "topic_data": data}
    response = await topic.wire.ask(ApiKey.PRODUCE, 12, request)
    [refused], [named], c = (
        response.responses[0].partition_responses,
        response.node_endpoints,
        cluster.nodes["c"],
    )
    assert (refused.error_code, refused.current_leader.leader_id) == (MOVED, c.config.node_id)
    assert (named.node_id, named.port) == (c.config.node_id, c.port("PLAINTEXT"))
    await until_written(topic)


async def test_only_a_dead_stateless_broker_at_the_same_address_is_replaced(cluster):
    a, b = cluster.nodes.values()
    metadata, living = a.services.metadata, a.view.brokers[b.config.node_id]
    host, port = CLOSED_ADDRESS.split(":")
    client = Endpoint(listener="PLAINTEXT", host=host, port=int(port))
    closed = replace(client, listener=INTER_BROKER_ENDPOINT)
    others = {
        "dead": ((client, closed), STATELESS_FEATURES),
        "with a disk": ((client, closed), HOME_FEATURES),
        "elsewhere": ((replace(client, port=2), closed), STATELESS_FEATURES),
        "running": ((client, living.endpoint(INTER_BROKER_ENDPOINT)), STATELESS_FEATURES),
    }
    ids = {name: await metadata.allocate_broker_id() for name in others}
    for name, (endpoints, features) in others.items():
        await register(metadata, ids[name], endpoints=endpoints, features=features)
    await eventually(lambda: a.view.brokers.keys() >= set(ids.values()))

    own = new_process(0, endpoints=(client, replace(closed, port=3)))
    await end_predecessors(own, a.view, metadata, peer_listener=INTER_BROKER_ENDPOINT)

    alive = {each.broker_id for each in (await snapshot(metadata)).brokers if each.alive}
    assert [name for name, broker_id in ids.items() if broker_id not in alive] == ["dead"]
