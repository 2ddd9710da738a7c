"""Every command beside Apache Kafka, from the plugin's reports alone and with Kafka's admin API."""

import asyncio

import pytest
from aquifer_core.segment import RemoteLogSegmentMetadataUpdate
from aquifer_core.state import RemoteLogSegmentState
from aquifer_standalone.kafka.installation import NEWEST
from aquifer_standalone.stack import BUCKET
from fixtures.apache_kafka.cluster import KAFKA_GROUP
from fixtures.apache_kafka.operator import Operator, assert_release_is_recognized, is_well
from fixtures.apache_kafka.replicas import broker_configs
from fixtures.clients.kafka_traffic import records_of
from fixtures.stack.scrub import stored_objects

pytestmark = [pytest.mark.xdist_group(KAFKA_GROUP), pytest.mark.timeout(900)]


@pytest.fixture
async def operator(kafka_suite):
    found = Operator(kafka_suite)
    found.cluster_id = await found.forget_other_clusters()
    return found


def reasons(document):
    return [each["reason"] for each in document["explanations"]]


async def test_a_healthy_cluster_is_shown(operator, kafka_topics):
    topic = await kafka_topics(assignment=((1, 2),))
    plain = await kafka_topics(remote_storage_enable="false", local_retention_bytes="-2")
    await topic.produce(records_of(3))
    await topic.until_offsets(local_start=2, tiered=1)
    expected = {
        "cluster_id": operator.cluster_id,
        "leader_broker_id": 1,
        "log_start_offset": 0,
        "local_log_start_offset": 2,
        "highest_remote_offset": 1,
        "log_end_offset": 3,
        "copy_lag_segments": 0,
        "last_error": None,
    }
    for options in ((), operator.asking):
        await operator.until(
            lambda found: (
                [{key: row[key] for key in expected} for row in found["partitions"]] == [expected]
            ),
            *("partitions", "list", "--topic", topic.name, *options),
        )
        status = await operator.until(is_well, "status", *options)
        [cluster] = status["kafka_clusters"]
        assert [(each["broker_id"], each["state"]) for each in cluster["brokers"]] == [
            (1, "up"),
            (2, "up"),
        ]
        assert {each["service"]: each["state"] for each in status["services"]}[
            "manager"
        ] == "not needed"
        assert status["audit"]["partitions"] == 1

        # The follower reports at its own time.
        await operator.until(
            lambda found: (
                found["topics"][0]["measured"]["disk_bytes"] >= 2 * topic.local_bytes() > 0
            ),
            *("cost", topic.name, *options),
        )
        listed = {
            each["topic"]: each
            for each in (await operator.json("topics", "list", "--sizes", *options))["topics"]
        }
        assert (
            listed[topic.name]["replication_factor"],
            listed[topic.name]["remote_segments"],
        ) == (2, 2)
        assert (plain.name in listed) == bool(options)
        explained = reasons(await operator.json("why", topic.name, *options))
        assert explained == [
            "ACTIVE_SEGMENT",
            "RETENTION_UNLIMITED" if options else "SETTINGS_UNKNOWN",
            "READABLE",
        ]

    assert reasons(await operator.json("why", plain.name, *operator.asking)) == ["TIERING_DISABLED"]
    assert (await operator.json("kafka", "segments", topic.name))["aquifer_segments"] == 2
    for line, text in {
        "status": "Everything is up.",
        "brokers list": operator.cluster_id,
        f"topics describe {topic.name}": "local.retention.bytes=1",
        f"partitions describe {topic.name} 0": "HIGHEST REMOTE",
        f"scrub {topic.name}": "none",
        "kafka check": "is set up for tiering",
    }.items():
        outcome = await operator.run(*line.split(), *operator.asking)
        assert outcome.code == 0, outcome
        assert text in outcome.out, outcome


@pytest.mark.parametrize(
    ("line", "code", "text"),
    [
        ("topics alter orders --set retention.ms=1d", 1, "kafka-configs.sh"),
        ("topics delete orders --yes", 1, "kafka-topics.sh"),
        ("partitions pause orders", 1, "remote.log.copy.disable"),
        ("topics create orders", 1, "kafka-topics.sh"),
        ("brokers drain 1", 1, "kafka-reassign-partitions.sh"),
        ("transactions abort 1", 1, "kafka-transactions.sh"),
        ("rebalance", 0, "kafka-reassign-partitions.sh"),
        ("wal", 0, "has none"),
    ],
)
async def test_a_command_for_broker_nodes_says_so(kafka_suite, line, code, text):
    outcome = await Operator(kafka_suite).run(*line.split())
    said = " ".join((outcome.out + outcome.err).split())
    assert outcome.code == code, outcome
    assert "applies only to broker nodes" in said
    assert text in said


@pytest.mark.wide
async def test_copies_that_fail_are_a_finding_whatever_the_cause(
    operator, kafka_suite, kafka_topics
):
    # With unlimited retention Kafka would leave the entries of failed copies.
    topic = await kafka_topics(
        remote_log_copy_disable="true", local_retention_bytes="-2", retention_bytes="1000000000"
    )
    await topic.produce(records_of(2))
    await operator.until_finding("tiering_paused", topic.name, *operator.asking)
    await operator.until(
        lambda found: "COPY_DISABLED" in reasons(found), "why", topic.name, *operator.asking
    )

    # Kafka fails on it before it calls the plugin.
    folder = topic.folder()
    checkpoint = next(folder.glob("*1.snapshot"))
    hidden = checkpoint.rename(folder.parent / "hidden")
    await topic.alter(remote_log_copy_disable="false")
    await operator.until_finding("tiering_failing", "snapshot")
    hidden.rename(checkpoint)
    await topic.until_offsets(tiered=0)

    async with kafka_suite.down("storage"):
        await topic.produce(records_of(1, seed=1))
        finding = await operator.until_finding("tiering_failing", "UNAVAILABLE")
        assert finding["partitions"] == [{"topic": topic.name, "partition": 0}]
        await operator.until(lambda found: "COPY_FAILING" in reasons(found), "why", topic.name)
    await topic.until_offsets(tiered=1)
    await operator.until(is_well, "status")
    # If Kafka could not clean up a failed copy, it tries again only once the segments before it expire.
    await topic.delete()


async def test_lost_objects_and_lost_metadata_are_found(operator, kafka_suite, kafka_topics):
    topic = await kafka_topics()
    await topic.produce(records_of(4))
    await topic.until_offsets(local_start=3, tiered=2)
    first, second, _ = await topic.segments()
    [key] = [
        each for each in stored_objects(kafka_suite) if each.endswith(f"{first.segment_id.id}.log")
    ]
    await asyncio.to_thread(kafka_suite.stack.s3.target.client().remove_object, BUCKET, key)
    scrubbed = await operator.run("scrub", topic.name, "--heal", "--json")
    assert scrubbed.code == 1
    assert [(each["action"], each["segment_id"]) for each in scrubbed.document["findings"]] == [
        ("missing", str(first.segment_id.id))
    ]
    assert "kafka-delete-records.sh" in scrubbed.document["remedy"]
    assert "only to broker nodes" in (await operator.run("scrub", topic.name, "--accept-loss")).err
    await topic.fetch(0)
    await operator.until_finding("offsets_unreadable", topic.name)

    async with kafka_suite.metadata_role() as metadata:
        await metadata.update_remote_log_segment_metadata(_deletion_of(second))
    for options in ((), operator.asking):
        await operator.until_finding(
            "offsets_missing", f"offsets 1-1 of Apache Kafka's {topic.name}-0", *options
        )
    await topic.delete_records(2)
    await operator.until(is_well, "status", *operator.asking)


def _deletion_of(segment):
    return RemoteLogSegmentMetadataUpdate(
        segment_id=segment.segment_id,
        event_timestamp_ms=segment.event_timestamp_ms,
        state=RemoteLogSegmentState.DELETE_SEGMENT_STARTED,
        broker_id=1,
        custom_metadata=segment.custom_metadata,
    )


async def test_the_check_names_the_line_to_change(operator, kafka_topics):
    topic = await kafka_topics(local_retention_bytes="-2")
    async with broker_configs(topic, 2, {"remote.log.manager.copy.max.bytes.per.second": "1000"}):
        checked = await operator.until(
            lambda found: len(found["findings"]) == 2, "kafka", "check", *operator.asking
        )
    of_broker, of_topic = checked["findings"]
    assert of_broker["cause"].startswith("broker 2: ")
    assert "`remote.log.manager.copy.max.bytes.per.second=104857600`" in of_broker["remedy"]
    assert f"--topic {topic.name} --add-config local.retention.ms=3600000" in of_topic["cause"]
    assert (await operator.run("kafka", "check")).code == 2


async def test_a_fault_of_kafka_is_named_with_the_running_release(operator, kafka_topics):
    topic = await kafka_topics(unclean_leader_election_enable="true", retention_bytes="1000000")
    for command in (("status",), ("kafka", "check")):
        answer = await operator.until(
            lambda found: any(row["code"] == "kafka_fault" for row in found["findings"]),
            *(*command, *operator.asking),
        )
        [finding] = [row for row in answer["findings"] if row["code"] == "kafka_fault"]
        assert f"runs Kafka {NEWEST}, which has the fault unclean-election" in finding["cause"]
        assert topic.name in finding["cause"]
    assert set(answer["releases"].values()) == {f"Kafka {NEWEST}"}
    await assert_release_is_recognized(topic.suite, NEWEST)
