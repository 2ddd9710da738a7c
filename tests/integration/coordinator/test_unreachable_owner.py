"""The metadata service counts the brokers' votes, and an owner that loses the count yields."""

import time
import uuid
from contextlib import AsyncExitStack

import psycopg
import pytest
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer_client.journal import coordinator as coordinator_client
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_coordinator import app
from aquifer_core.cluster_metadata.topology import MISSED_COORDINATOR, WITHDRAWN_FEATURE
from aquifer_core.ids import KafkaUuid
from aquifer_core.journal.store import Lease, ShardClaim
from fixtures.broker.cluster_steps import COORDINATED, HOME_FEATURES
from fixtures.broker.coordinated_cluster import running_coordinated_cluster
from fixtures.broker.logs import client_batch
from fixtures.clients.wire_topic import WireTopic
from fixtures.kafka_wire import KafkaWire
from fixtures.metadata.cluster_calls import create, fence, register
from fixtures.network import TcpProxy
from fixtures.polling import eventually
from kio.schema.errors import ErrorCode

# A letter stands for a broker. `v` votes against the coordinator `a`, `n` does not, and a capital has withdrawn.
VERDICTS = {
    "n": False,
    "v": True,
    "vn": False,
    "Vn": False,
    "vv": True,
    "Nv": True,
    "VN": True,
    "NV": False,
    "VVn": True,
    "vNn": False,
    "v" + "n" * 29: False,
    "vn" * 15: False,
    "v" * 16 + "n" * 14: True,
}


async def test_the_count_of_votes_decides_who_gets_a_free_shard(metadata_channel, metadata_dsn):
    stub, journal = ClusterMetadataServiceStub(metadata_channel), GrpcJournalStore(metadata_channel)

    async def claim(name):
        await journal.claim(name, name, shards=ShardClaim(frozenset([0]), {}))
        with psycopg.connect(metadata_dsn) as connection:
            connection.execute("UPDATE coordinator SET seen_at = now() + interval '1 hour'")
        return await journal.describe()

    incarnations = [str(KafkaUuid.random()) for _ in range(30)]
    for brokers, is_unreachable in VERDICTS.items():
        for number, letter in enumerate(brokers):
            features = [MISSED_COORDINATOR + ("a" if letter in "vV" else "c"), *HOME_FEATURES]
            features += [WITHDRAWN_FEATURE] * letter.isupper()
            await register(stub, number, incarnations[number], features=features)
        shards = await claim("a")
        assert ("a" in shards.unreachable) is is_unreachable, brokers
        assert ("a" in shards.candidates) is not is_unreachable, brokers

    await create(stub, "t", configs=COORDINATED)
    [shard] = (await claim("a")).shards
    assert shard.owner == "a", "it is the only coordinator"
    await claim("b")
    await journal.release(Lease(0, shard.term))
    [shard] = (await claim("a")).shards
    assert (shard.owner, shard.address) == ("", "b")
    await fence(stub, 0, 1)
    assert (await claim("a")).shards[0].owner == "a", "votes end with their brokers' leases"


@pytest.mark.wide
@pytest.mark.parametrize("brokers", [(1,), (1, 2, 3)])
async def test_a_waiting_write_reaches_the_standby(tmp_path, metadata_dsn, monkeypatch, brokers):
    """Only one broker has a partition, and no call to the owner ends by its deadline."""
    monkeypatch.setattr(coordinator_client, "_DEADLINE_S", 600)
    async with AsyncExitStack() as running:
        enter, ports = running.enter_async_context, []
        path = await enter(TcpProxy(0))

        def address(_, port):
            ports.append(port)
            path.route_to(ports[0])
            return path.address if port == ports[0] else f"127.0.0.1:{port}"

        monkeypatch.setattr(app, "_address", address)
        cluster = await enter(
            running_coordinated_cluster(tmp_path, metadata_dsn, monkeypatch, brokers)
        )
        await cluster.create_topic(factor=1)
        info = cluster.any.view.topic("t")
        wire = await enter(KafkaWire(cluster.nodes[info.partition(0).leader].port("PLAINTEXT")))
        topic = WireTopic(wire, "t", uuid.UUID(bytes=info.topic_id.raw))

        async def is_written():
            batch = client_batch(timestamp_ms=int(time.time() * 1000))
            return (await topic.produce(batch, timeout_s=55)).error_code is ErrorCode.none

        await eventually(is_written)
        await cluster.start_coordinator()
        path.pause()
        running.callback(path.resume)

        await eventually(is_written)
        impeded = await cluster.sql("SELECT address FROM coordinator WHERE impediment <> ''")
        assert impeded == [(path.address,)]
