"""What `aquifer status` says about brokers of Apache Kafka that differ from the rest."""

import pytest
from aquifer.metadata.v1.kafka_cluster_service_pb2 import KafkaTopic, ListKafkaBrokersResponse
from aquifer_admin.apache.managers import ENABLE, METADATA_MANAGER, STORAGE_MANAGER
from aquifer_admin.apache.model import Apache, Asked
from aquifer_admin.apache.reader import _add_stored, _cluster
from aquifer_admin.health import forgetting
from aquifer_admin.health.apache_kafka import apache_findings
from aquifer_admin.services.metadata import Snapshot
from aquifer_core.cluster_metadata.topology import BrokerInfo, PartitionInfo, TopicInfo
from aquifer_core.errors import PreconditionError
from aquifer_core.formats.log_dir.properties import parse_properties
from aquifer_core.ids import KafkaUuid
from fixtures.deployment.members import ROOT

EXAMPLE = parse_properties((ROOT / "deploy/kafka/server.properties").read_bytes(), "example")
GOOD = {key: value for key, value in EXAMPLE.items() if not key.startswith("log.retention")} | {
    "log.retention.hours": "168"
}
OFF = {ENABLE: "false", STORAGE_MANAGER: "", METADATA_MANAGER: "kafka.TopicBased"}
KAFKAS_METADATA = {METADATA_MANAGER: "kafka.TopicBased"}
OTHER_STORAGE = {STORAGE_MANAGER: "other.Plugin"}
TOPIC_ID = KafkaUuid.random()


def report(broker_id, *, stopped=False):
    topics = [{"topic_id": str(TOPIC_ID), "name": "orders", "replicas": [{"partition": 0}]}]
    return ListKafkaBrokersResponse(
        report={"cluster_id": "a", "broker_id": broker_id, "stopped": stopped, "topics": topics}
    )


def cluster(second, *, first=None, reports=None, replicas=(1, 2), topic=None):
    """Two brokers with these changes of their settings; None hides those of the second. The first replica leads."""
    configs = {"remote.storage.enable": "true", **(topic or {})}
    partition = PartitionInfo(partition=0, replicas=replicas, isr=replicas, leader=replicas[0])
    info = TopicInfo(topic_id=TOPIC_ID, name="orders", partitions=(partition,), configs=configs)
    brokers = tuple(BrokerInfo(broker_id=number, incarnation="") for number in (1, 2))
    asked = Asked(
        cluster_id="a",
        snapshot=Snapshot(version=0, brokers=brokers, topics=(info,)),
        settings={"orders": configs},
        broker_configs={1: GOOD | (first or {})} | ({} if second is None else {2: GOOD | second}),
    )
    return _cluster("a", [report(1)] if reports is None else reports, asked, None)


def errors(kafka):
    found = apache_findings(Apache(clusters=[kafka]), Snapshot(version=0))
    return [finding for finding in found if finding.is_error]


@pytest.mark.parametrize("reported", [[], [report(2, stopped=True)], [report(2)]])
@pytest.mark.parametrize(
    ("changes", "cause"),
    [
        (OFF, "tiering is off on broker 2"),
        (KAFKAS_METADATA, "another metadata manager than broker 1"),
        (OTHER_STORAGE, "another storage manager than broker 1"),
    ],
)
def test_a_follower_that_differs_is_an_error_whatever_it_has_reported(changes, cause, reported):
    [finding] = errors(cluster(changes, reports=[report(1), *reported]))
    assert (finding.code, finding.partitions) == ("broker_cannot_tier", (("orders", 0),))
    assert cause in finding.cause
    assert finding.remedy.startswith("stop it before it leads")
    assert "forget" not in finding.text


def test_a_leader_without_tiering_is_told_about_the_trash():
    [finding] = errors(cluster(OFF, replicas=(2, 1)))
    assert "already leads 1" in finding.cause
    assert "aquifer trash restore" in finding.remedy


def test_a_silent_broker_with_hidden_settings_is_an_error():
    [finding] = errors(cluster(None))
    assert (finding.code, "if its tiering is off" in finding.remedy) == ("plugin_silent", True)


def test_the_steps_of_a_move_and_an_empty_broker_are_no_errors():
    in_front = KAFKAS_METADATA | {"rsm.config.aquifer.previous.copy": ""}
    assert not errors(cluster(KAFKAS_METADATA | OTHER_STORAGE, first=in_front, reports=[]))
    assert not errors(cluster(KAFKAS_METADATA, first=KAFKAS_METADATA, reports=[]))
    assert not errors(cluster(KAFKAS_METADATA, topic={"remote.log.copy.disable": "true"}))
    assert not errors(cluster(OFF, replicas=(1,)))


def test_a_default_is_disputed_only_if_it_differs_and_a_topic_relies_on_it():
    [finding] = errors(cluster({"log.retention.minutes": "1"}))
    assert finding.code == "defaults_disputed"
    assert "604800000 on 1; 60000 on 2" in finding.cause
    assert not errors(cluster({"log.retention.ms": "604800000"}))
    assert not errors(cluster({"log.retention.minutes": "1"}, topic={"retention.ms": "-1"}))


def test_without_kafka_a_silent_broker_is_not_simply_to_be_forgotten():
    [finding] = errors(_cluster("a", [report(1), report(2, stopped=True)], None, None))
    assert finding.remedy.index("runs without tiering") < finding.remedy.index("forget")


@pytest.mark.parametrize(
    ("kafka", "is_unknown"),
    [
        (cluster({}), False),
        (cluster(OFF), False),
        (cluster(KAFKAS_METADATA), True),
        (cluster(KAFKAS_METADATA, replicas=(1,)), False),
        (cluster(KAFKAS_METADATA, first=KAFKAS_METADATA, reports=[report(1, stopped=True)]), True),
        (cluster(None, first=OFF, reports=[]), True),
    ],
)
def test_segments_are_unknown_unless_the_replicas_use_the_metadata_service(kafka, is_unknown):
    assert bool(kafka.topics[0].why_segments_unknown) == is_unknown


def test_an_unsafe_broker_is_not_forgotten():
    kafka = cluster(OFF, reports=[report(1), report(2, stopped=True)])
    for broker_id in (2, None):
        with pytest.raises(PreconditionError, match="tiering is off on broker 2"):
            forgetting.check_forgetting(kafka, broker_id)
    assert forgetting.check_forgetting(kafka, 1) is None
    unasked = _cluster("a", kafka.reports, None, None)
    assert forgetting.check_forgetting(unasked, 2).startswith("Broker 2 had tiered replicas")


@pytest.mark.parametrize(
    ("settings", "is_left"), [({}, False), ({"orders": {"remote.storage.enable": "false"}}, True)]
)
def test_segments_are_called_left_only_if_kafka_shows_that_tiering_is_off(settings, is_left):
    """No broker reports the topic, as after a move to Kafka's own metadata manager."""
    partition = PartitionInfo(partition=0, replicas=(1,), isr=(1,), leader=1)
    info = TopicInfo(topic_id=TOPIC_ID, name="orders", partitions=(partition,))
    asked = Asked(cluster_id="a", snapshot=Snapshot(version=0, topics=(info,)), settings=settings)
    clusters = {"a": _cluster("a", [], asked, None)}
    _add_stored(clusters, [KafkaTopic(topic_id=str(TOPIC_ID), name="orders", cluster_id="a")], {})
    found = apache_findings(Apache(clusters=[clusters["a"]]), Snapshot(version=0))
    assert ("segments_left" in {finding.code for finding in found}) is is_left


def test_checks_that_need_bootstrap_are_named_when_it_is_missing():
    def skipped(kafka):
        found = apache_findings(Apache(clusters=[kafka]), Snapshot(version=0))
        return [finding for finding in found if finding.code == "check_skipped"]

    [finding] = skipped(_cluster("a", [report(1)], None, None))
    assert "brokers that cannot tier" in finding.cause
    assert "--bootstrap" in finding.remedy
    assert skipped(cluster({})) == []
