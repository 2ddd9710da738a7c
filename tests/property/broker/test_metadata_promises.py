"""What Kafka promises in Metadata holds for every client of diskless topics, while brokers come and go."""

import random
from dataclasses import replace
from types import SimpleNamespace

import pytest
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.handlers.metadata import MetadataHandler
from aquifer_broker.protocol.pacing import Pace
from aquifer_core.cluster_metadata.topology import NO_LEADER, WITHDRAWN_FEATURE, Endpoint, NewTopic
from fixtures.broker.cluster_metadata import InMemoryClusterMetadata
from fixtures.broker.cluster_steps import (
    COORDINATED,
    HOME_FEATURES,
    STATELESS_FEATURES,
    new_process,
    snapshot,
    stop,
)

ZONES = ("eu-1", "eu-1-b", "us")


async def join(metadata, broker_id, rack, features):
    endpoints = (Endpoint(listener="CLIENT", host=f"host-{broker_id}", port=9092),)
    broker = new_process(broker_id, rack=rack, features=features, endpoints=endpoints)
    await metadata.register_broker(broker)
    return broker


async def described(view, zone, pace=None):
    """The listed brokers by id, and the partitions by topic and number."""
    handler = MetadataHandler(SimpleNamespace(view=view, config=SimpleNamespace(node_id=1)), None)
    response = await handler(
        SimpleNamespace(
            client=SimpleNamespace(listener="CLIENT"),
            request=SimpleNamespace(client_id=zone and f"app,diskless_az={zone}-StreamThread-1"),
            body=SimpleNamespace(topics=None),
            allows_topic=None,
            pace=pace or Pace.alone(),
        )
    )
    brokers = {each["node_id"]: each for each in response["brokers"]}
    assert response["controller_id"] in brokers
    return brokers, {
        (topic["name"], each["partition_index"]): each
        for topic in response["topics"]
        for each in topic["partitions"]
    }


@pytest.mark.parametrize("seed", range(10))
async def test_another_leader_has_a_higher_epoch_and_is_a_listed_replica(seed):
    rng, metadata, view = random.Random(seed), InMemoryClusterMetadata(), ClusterView()
    running = [await join(metadata, n, zone, HOME_FEATURES) for n, zone in enumerate(ZONES, 1)]
    led = {"diskless.enable": "true"}
    await metadata.create_topics(
        [
            NewTopic(
                name="t", num_partitions=6, configs=COORDINATED | {"min.insync.replicas": "2"}
            ),
            NewTopic(name="led", num_partitions=3, replication_factor=3, configs=led),
        ]
    )
    seen = {}
    for _ in range(30):
        view.apply(await snapshot(metadata))
        able = [each for each in view.live_brokers() if not each.is_withdrawn]
        _, plain = await described(view, None)
        for zone in (None, *ZONES):
            brokers, partitions = await described(view, zone)
            for key, each in partitions.items():
                leader, epoch = now = each["leader_id"], each["leader_epoch"]
                before = seen.setdefault((zone, key), now)
                assert now == before or epoch > before[1]
                seen[zone, key] = now
                assert leader == NO_LEADER or leader in {*brokers} & {*plain[key]["isr_nodes"]}
                if key[0] == "t" and able:
                    assert not view.brokers[leader].is_withdrawn
                    assert len({*each["isr_nodes"]} & {*brokers}) >= min(2, len(able))
                    if any(broker.rack == zone for broker in able):
                        assert brokers[leader]["rack"] == zone

        broker, action = rng.choice(running), rng.random()
        if action < 0.35:
            broker_id, rack = await metadata.allocate_broker_id(), rng.choice((*ZONES, ""))
            running.append(await join(metadata, broker_id, rack, STATELESS_FEATURES))
        elif action < 0.65 and len(running) > 1:
            running.remove(broker)
            await stop(metadata, broker.broker_id)
        else:
            more = () if view.brokers[broker.broker_id].is_withdrawn else (WITHDRAWN_FEATURE,)
            await metadata.register_broker(replace(broker, features=broker.features + more))


async def test_a_broker_that_leaves_during_a_request_is_no_leader_in_its_response():
    metadata, view = InMemoryClusterMetadata(), ClusterView()
    for broker_id in (1, 2):
        await join(metadata, broker_id, "", HOME_FEATURES)
    await metadata.create_topics([NewTopic(name="t", num_partitions=2, configs=COORDINATED)])
    view.apply(await snapshot(metadata))

    async def leave():
        await stop(metadata, 2)
        view.apply(await snapshot(metadata))

    pace = SimpleNamespace(map=Pace.alone().map, pause=leave)
    brokers, partitions = await described(view, None, pace)

    assert {each["leader_id"] for each in partitions.values()} == brokers.keys() == {1}
