"""A broker goes on applying metadata, replicating and serving requests while the services answer nothing."""

import asyncio
import random
from contextlib import ExitStack, contextmanager
from dataclasses import replace

import pytest
from aquifer_standalone.kafka.cluster import KafkaCluster
from aquifer_standalone.kafka.installation import VERSIONS, install
from fixtures.apache_kafka.cluster import (
    KAFKA_GROUP,
    SETTLE_S,
    GuestCluster,
    KafkaTopic,
    in_a_loop,
    kafka_stack_settings,
    tiered_configs,
)
from fixtures.apache_kafka.operator import Operator, assert_release_is_recognized, is_well
from fixtures.apache_kafka.replicas import reassign
from fixtures.clients.kafka_traffic import assert_same, consume, records_of
from fixtures.polling import eventually
from fixtures.stack.scrub import stored_objects
from fixtures.supervised import running

pytestmark = [pytest.mark.wide, pytest.mark.xdist_group(KAFKA_GROUP), pytest.mark.timeout(900)]

UNTIERED = {"remote_storage_enable": "false", "local_retention_bytes": "-2"}
PATIENT = dict.fromkeys(
    (
        f"{manager}.config.aquifer.{each}"
        for manager in ("rsm", "rlmm")
        for each in ("deadline.ms", "stall.ms", "keepalive.ms")
    ),
    "3600000",
)
"""With these, a thread that waited for a service would fail the test instead of slowing it."""


@contextmanager
def silent(suite, *names):
    with ExitStack() as stack:
        for name in names:
            stack.enter_context(suite.paused(name))
        yield


async def test_a_new_replica_does_not_hold_up_its_fetcher(kafka_suite, kafka_topics):
    cold = await kafka_topics()
    acked = await cold.produce(records_of(3))
    await cold.until_offsets(local_start=2, tiered=1)
    busy = await kafka_topics(assignment=((1, 2),), min_insync_replicas="2", **UNTIERED)
    with silent(kafka_suite, "storage"):
        moving = asyncio.create_task(reassign(cold, {0: [2, 1]}))
        await eventually(
            lambda: "is being fetched in the background" in kafka_suite.broker_log(2),
            timeout_s=SETTLE_S,
        )
        assert len(await busy.produce(records_of(5))) == 5
        assert not moving.done()
    await moving
    await reassign(cold, {0: [2]})
    await cold.until_led_by(2)
    assert_same(await asyncio.to_thread(consume, kafka_suite.bootstrap, cold.name, 3), acked)


@pytest.mark.parametrize("seed", [1])
async def test_tiering_is_turned_off_and_on_during_outages(kafka_suite, kafka_topics, seed):
    """Kafka gives up the records before its local log.

    All later ones stay readable, wherever the deletion had come to.
    """
    rng, topic, acked = random.Random(seed), await kafka_topics(local_retention_bytes="-2"), []
    outages = [(), ("metadata",), ("storage",), ("metadata", "storage")]
    rng.shuffle(outages)
    for number, names in enumerate(outages):
        acked += await topic.produce(records_of(rng.randint(3, 8), seed=number))
        await topic.until_offsets(tiered=len(acked) - 2)
        start = (await topic.offsets()).local_start
        with silent(kafka_suite, *names):
            await topic.alter(
                remote_storage_enable="false",
                remote_log_delete_on_disable="true",
                local_retention_bytes="-2",
            )
            await topic.until_offsets(log_start=start)
            # Varies how far the deletion gets before tiering is enabled again.
            await asyncio.sleep(rng.uniform(0, 0.3))
            await topic.alter(remote_storage_enable="true")
        acked += await topic.produce(records_of(1, seed=100 + number))
        await topic.until_offsets(tiered=len(acked) - 2)
        await topic.alter(local_retention_bytes="1")
        await topic.until_offsets(log_start=start, local_start=len(acked) - 1)
        await topic.until_settled()
        found = await asyncio.to_thread(
            consume, kafka_suite.bootstrap, topic.name, len(acked), start=start
        )
        assert_same(found, acked[start:])
        await topic.alter(local_retention_bytes="-2")
    with silent(kafka_suite, "metadata"):
        await topic.alter(remote_storage_enable="false")
        await kafka_topics(**UNTIERED)
    await topic.until_gone()


def test_deletions_of_a_second_cluster(kafka_suite, kafka_plugin, tmp_path):
    """On the oldest release, which also looks up timestamps on its request threads."""
    installation = in_a_loop(lambda: install(VERSIONS[-1]))
    settings = kafka_stack_settings(tmp_path, installation, kafka_plugin, brokers=1).kafka
    settings = replace(
        settings, properties={**settings.properties, **PATIENT, "num.io.threads": "1"}
    )
    cluster = KafkaCluster(kafka_suite.stack.on_these_services(settings), tmp_path)
    guest, [spec] = GuestCluster(kafka_suite, cluster), cluster.specs()
    asyncio.run(Operator(kafka_suite).forget_other_clusters())
    with ExitStack() as outage:
        with running(spec, tmp_path) as supervisor:
            topics = asyncio.run(_tier(guest))
            asyncio.run(assert_release_is_recognized(guest, VERSIONS[-1]))
            asyncio.run(_look_up_a_timestamp(kafka_suite, topics[0]))
            outage.enter_context(silent(kafka_suite, "metadata", "storage"))
            asyncio.run(_delete(guest, topics))
            log = supervisor.child(spec.name).log_file.read_text(errors="replace")
        assert "use a supported Kafka release" not in log
        # As if the broker that led this topic had lost its disk.
        [file] = [
            each
            for folder in cluster.log_dirs(1)
            for each in folder.glob("aquifer-partition-deletions")
        ]
        file.write_text(
            "\n".join(each for each in file.read_text().split("\n") if " lost " not in each)
        )
    cluster_id = asyncio.run(_miss_the_broker(Operator(kafka_suite)))
    with running(spec, tmp_path):
        asyncio.run(_clean_up(Operator(kafka_suite), Operator(guest), *topics))
    asyncio.run(Operator(kafka_suite).forget(cluster_id))


async def _tier(guest):
    topics = [KafkaTopic(guest, "deleted", 3), KafkaTopic(guest, "lost", 1)]
    for topic in topics:
        await topic.create_on(tiered_configs(), [[1]] * topic.partitions)
        for partition in range(topic.partitions):
            await topic.produce(records_of(3), partition)
            await topic.until_offsets(partition, local_start=2)
    return topics


async def _look_up_a_timestamp(suite, topic):
    with silent(suite, "storage"), pytest.raises(AssertionError, match="replica_not_available"):
        await topic.list_offset(0)
    assert (await eventually(lambda: topic.list_offset(0), timeout_s=SETTLE_S))[1] == 0


async def _delete(guest, topics):
    for topic in topics:
        await topic.delete()
    after = KafkaTopic(guest, "after", 1)
    await after.create_on({}, [[1]])
    assert len(await after.produce(records_of(1))) == 1


async def _miss_the_broker(operator):
    await operator.until_finding("broker_down", "broker 1 of Apache Kafka cluster")
    status = await operator.run("status", *operator.asking, "--json")
    assert status.code == 1
    states = {
        each["asked"]: [one["state"] for one in each["brokers"]]
        for each in status.document["kafka_clusters"]
    }
    assert states == {True: ["up", "up"], False: ["down"]}
    return next(
        each["cluster_id"] for each in status.document["kafka_clusters"] if not each["asked"]
    )


async def _clean_up(other, owner, deleted, lost):
    await deleted.until_gone()
    finding = await owner.until_finding("segments_left", "topic lost", *owner.asking)
    assert f"--topic-id={lost.topic_id} --heal" in finding["remedy"]
    objects, heal = (
        stored_objects(lost.suite, lost.tip()),
        ("scrub", "lost", f"--topic-id={lost.topic_id}", "--heal"),
    )
    for options in ((), other.asking):
        refused = await other.run(*heal, *options)
        assert (refused.code, "CLUSTER_MISMATCH" in refused.err) == (1, True), refused
    assert stored_objects(lost.suite, lost.tip()) == objects != set()
    assert (await owner.json(*heal, *owner.asking))["ok"]
    await lost.until_gone()
    await owner.until(is_well, "status", *owner.asking)
