"""What Kafka promises in Metadata holds for every client of diskless topics, while brokers come and go."""

import random
from collections import Counter
from dataclasses import asdict, replace
from types import SimpleNamespace
from weakref import WeakValueDictionary

import pytest
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.handlers import metadata_cache
from aquifer_broker.handlers.metadata import MetadataHandler
from aquifer_broker.protocol.codec import decode_response, encode
from aquifer_broker.protocol.pacing import Pace
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.cluster_metadata.topology import (
    NO_LEADER,
    WITHDRAWN_FEATURE,
    Endpoint,
    NewPartitions,
    NewTopic,
)
from aquifer_core.cluster_metadata.zones import serving
from fixtures.broker.cluster_steps import (
    COORDINATED,
    HOME_FEATURES,
    STATELESS_FEATURES,
    configure,
    new_process,
    snapshot,
    stop,
)

ZONES = ("eu-1", "eu-1-b", "us")


@pytest.fixture
async def metadata(cluster_metadata):
    await cluster_metadata.allow_coordinated_topics()
    return cluster_metadata


async def join(metadata, broker_id, rack, features):
    endpoints = (Endpoint(listener="CLIENT", host=f"host-{broker_id}", port=9092),)
    broker = new_process(broker_id, rack=rack, features=features, endpoints=endpoints)
    await metadata.register_broker(broker)
    return broker


def new_handler(view):
    return MetadataHandler(SimpleNamespace(view=view, config=SimpleNamespace(node_id=1)), None)


async def respond(handler, zone, pace=None, *, version=12, listener="CLIENT"):
    """The response for all topics, as a client decodes it."""
    answer = await handler(
        SimpleNamespace(
            client=SimpleNamespace(listener=listener),
            request=SimpleNamespace(client_id=zone and f"app,diskless_az={zone}-StreamThread-1"),
            body=SimpleNamespace(topics=None),
            version=version,
            allows_topic=None,
            pace=pace or Pace.alone(),
        )
    )
    frame = b"".join(encode(ApiKey.METADATA, version, 1, answer))
    return decode_response(ApiKey.METADATA, version, memoryview(frame)[4:])


async def described(handler, zone, pace=None):
    """The listed brokers by id, and the partitions by topic and number."""
    response = asdict(await respond(handler, zone, pace))
    brokers = {each["node_id"]: each for each in response["brokers"]}
    assert response["controller_id"] in brokers
    return brokers, {
        (topic["name"], each["partition_index"]): each
        for topic in response["topics"]
        for each in topic["partitions"]
    }


@pytest.mark.parametrize("seed", range(10))
async def test_another_leader_has_a_higher_epoch_and_is_a_listed_replica(metadata, seed):
    rng, view = random.Random(seed), ClusterView()
    running = [await join(metadata, n, zone, HOME_FEATURES) for n, zone in enumerate(ZONES, 1)]
    led = {"diskless.enable": "true", "diskless.mode": "leader"}
    await metadata.create_topics(
        [
            NewTopic(
                name="t", num_partitions=6, configs=COORDINATED | {"min.insync.replicas": "2"}
            ),
            NewTopic(name="led", num_partitions=3, replication_factor=3, configs=led),
        ]
    )
    seen, handler = {}, new_handler(view)
    for _ in range(30):
        view.apply(await snapshot(metadata))
        able = [each for each in view.live_brokers() if not each.is_withdrawn]
        _, plain = await described(handler, None)
        for zone in (None, *ZONES):
            brokers, partitions = await described(handler, zone)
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

        await change_a_broker(rng, metadata, view, running)


async def change_a_broker(rng, metadata, view, running):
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


@pytest.mark.parametrize("seed", range(6))
async def test_a_cached_response_equals_a_new_one(metadata, seed):
    """Odd seeds keep the partitions as they were, so that only the change of brokers can tell the cache."""
    rng, view = random.Random(seed), ClusterView()
    running = [await join(metadata, n, zone, HOME_FEATURES) for n, zone in enumerate(ZONES, 1)]
    kinds = [
        COORDINATED,
        COORDINATED | {"min.insync.replicas": "2"},
        {"diskless.enable": "true", "diskless.mode": "leader"},
        {},
    ]
    await metadata.create_topics(
        [
            NewTopic(name=f"t{number}", num_partitions=6, replication_factor=3, configs=configs)
            for number, configs in enumerate(kinds)
        ]
        + [
            NewTopic(name=f"of{factor}", num_partitions=6, replication_factor=factor, configs=kind)
            for factor, kind in ((-1, kinds[0]), (2, kinds[0]), (9, kinds[0]))
        ]
    )
    view.apply(await snapshot(metadata))
    handler = new_handler(view)
    audiences = [
        (None, 12, "CLIENT"),
        ("us", 12, "CLIENT"),
        ("eu-1", 5, "CLIENT"),
        (None, 1, "OTHER"),
    ]
    for step in range(30):
        if step == 10:
            await metadata.create_partitions([NewPartitions(name="t0", total_count=9)])
        if step == 20:
            await configure(metadata, {"min.insync.replicas": "3"}, name="t0")
        await change_a_broker(rng, metadata, view, running)
        state = await snapshot(metadata)
        view.apply(replace(state, topics=tuple(view.topics.values())) if seed % 2 else state)
        for zone, version, listener in rng.sample(audiences, 2):
            cached, new = [
                await respond(asked, zone, version=version, listener=listener)
                for asked in (handler, new_handler(view))
            ]
            assert cached == new


@pytest.mark.parametrize("seed", range(4))
async def test_every_client_sees_the_declared_factor_as_far_as_there_are_brokers(metadata, seed):
    rng, view = random.Random(seed), ClusterView()
    running = [await join(metadata, n, zone, HOME_FEATURES) for n, zone in enumerate(ZONES, 1)]
    configs = COORDINATED | {"min.insync.replicas": "2"}
    await metadata.create_topics(
        [
            NewTopic(name=str(factor), num_partitions=4, replication_factor=factor, configs=configs)
            for factor in (1, 2, 3, 5)
        ]
    )
    handler = new_handler(view)
    for _ in range(20):
        view.apply(await snapshot(metadata))
        able = {each.broker_id for each in serving(view.brokers.values(), coordinated=True)}
        for zone in (None, *ZONES):
            _, partitions = await described(handler, zone)
            for (factor, _), each in partitions.items():
                replicas = each["replica_nodes"]
                assert len(replicas) == len(able & set(replicas)) == min(int(factor), len(able))
                assert (replicas[0], replicas) == (each["leader_id"], each["isr_nodes"])
        await change_a_broker(rng, metadata, view, running)


async def test_a_broker_that_leaves_changes_the_shown_replicas_of_few_partitions(
    metadata, monkeypatch
):
    view, entries = ClusterView(), []
    for broker_id in range(1, 31):
        await join(metadata, broker_id, "", HOME_FEATURES)
    await metadata.create_topics(
        [NewTopic(name="t", num_partitions=600, replication_factor=3, configs=COORDINATED)]
    )
    view.apply(await snapshot(metadata))
    handler, describe = new_handler(view), metadata_cache.partition_entry
    _, partitions = await described(handler, None)
    shares = Counter(replica for each in partitions.values() for replica in each["replica_nodes"])
    assert set(shares.values()) == {60}

    monkeypatch.setattr(
        metadata_cache, "partition_entry", lambda *given: entries.append(1) or describe(*given)
    )
    await stop(metadata, 1)
    view.apply(await snapshot(metadata))
    await respond(handler, None)
    assert len(entries) == 60


async def test_only_partitions_that_changed_are_described_again(metadata, monkeypatch):
    view, entries = ClusterView(), []
    for broker_id in range(1, 31):
        await join(metadata, broker_id, ZONES[broker_id % 3], HOME_FEATURES)
    await metadata.create_topics([NewTopic(name="t", num_partitions=600, configs=COORDINATED)])
    view.apply(await snapshot(metadata))
    handler, describe = new_handler(view), metadata_cache.partition_entry
    monkeypatch.setattr(
        metadata_cache, "partition_entry", lambda *given: entries.append(1) or describe(*given)
    )
    for _ in range(2):
        await respond(handler, None)
    assert len(entries) == 600

    before = view.topic("t").partitions
    await join(metadata, 31, "us", HOME_FEATURES)
    view.apply(await snapshot(metadata))
    await respond(handler, None)
    changed = len(set(view.topic("t").partitions) - set(before))
    assert len(entries) - 600 == changed < 100


async def test_the_cache_stays_within_its_budget_and_drops_deleted_topics(metadata):
    view = ClusterView()
    await join(metadata, 1, "", HOME_FEATURES)
    await metadata.create_topics([NewTopic(name=f"t{number}") for number in range(20)])
    view.apply(await snapshot(metadata))
    cache = metadata_cache.MetadataCache(view, max_bytes=5_000)
    call = SimpleNamespace(
        client=SimpleNamespace(listener="CLIENT"),
        request=SimpleNamespace(client_id=None),
        version=12,
        pace=Pace.alone(),
    )
    kept = WeakValueDictionary()
    for name, topic in view.topics.items():
        kept[name] = (await cache.partitions(topic, call)).bounds
    assert 1 < len(kept) < 10

    await metadata.delete_topics(list(view.topics))
    view.apply(await snapshot(metadata))
    assert not kept


async def test_a_broker_that_leaves_during_a_request_is_no_leader_in_its_response(metadata):
    view = ClusterView()
    for broker_id in (1, 2):
        await join(metadata, broker_id, "", HOME_FEATURES)
    await metadata.create_topics([NewTopic(name="t", num_partitions=2, configs=COORDINATED)])
    view.apply(await snapshot(metadata))

    async def leave():
        await stop(metadata, 2)
        view.apply(await snapshot(metadata))

    pace = SimpleNamespace(map=Pace.alone().map, pause=leave)
    brokers, partitions = await described(new_handler(view), None, pace)

    assert {each["leader_id"] for each in partitions.values()} == brokers.keys() == {1}
