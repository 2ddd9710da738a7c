"""Which of Apache Kafka's known faults `aquifer status` and `aquifer kafka check` name."""

import pytest
from aquifer.metadata.v1.kafka_cluster_service_pb2 import ListKafkaBrokersResponse
from aquifer_admin.apache.managers import ENABLE, METADATA_MANAGER, OUR_METADATA_MANAGER
from aquifer_admin.apache.model import ApacheCluster, ApacheTopic
from aquifer_admin.cluster.retention import retention_of
from aquifer_admin.health.kafka_faults import FAULTS, fault_findings
from aquifer_core.cluster_metadata.topology import BrokerInfo, PartitionInfo, TopicInfo
from aquifer_core.ids import KafkaUuid
from aquifer_standalone.kafka.installation import VERSIONS

TIERED = {"remote.storage.enable": "true"}
SIZED = TIERED | {"retention.bytes": "1000000"}
DISABLED = {"remote.log.delete.on.disable": "true"}
SNAPSHOT = "discarded-producer-snapshot"
SCAN = "KAFKA-16780"
WORKING = {fault.key: "" for fault in FAULTS if fault.is_shielded}
LEVELS = {"3.9": 21, "4.0": 25, "4.3": 30, "4.4": 33, "later": 40, "unknown": None}


def findings(
    configs,
    version="",
    series="unknown",
    manager=OUR_METADATA_MANAGER,
    replicas=(1, 2),
    *,
    shields=None,
    **options,
):
    """Two equal brokers and one topic."""
    partitions = (PartitionInfo(partition=0, replicas=replicas, isr=replicas, leader=replicas[0]),)
    info = TopicInfo(
        topic_id=KafkaUuid.random(), name="orders", partitions=partitions, configs=configs
    )
    cluster = ApacheCluster(
        cluster_id="a",
        brokers=[BrokerInfo(broker_id=number, incarnation="") for number in (1, 2)],
        reports=[
            ListKafkaBrokersResponse(
                report={"broker_id": number, "kafka_version": version, "shield_problems": shields}
            )
            for number in (1, 2)
        ],
        topics=[
            ApacheTopic(cluster_id="a", info=info, logs=(), settings=retention_of(configs, {}))
        ],
        configs={key: {ENABLE: "true", METADATA_MANAGER: manager} for key in (1, 2)},
        metadata_levels=dict.fromkeys((1, 2), LEVELS[series]) if LEVELS[series] else {},
    )
    return list(fault_findings(cluster, **options))


def named(found):
    return {finding.subject.split()[0]: finding.is_error for finding in found}


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("configs", [TIERED, SIZED, DISABLED])
def test_a_tested_release_behind_the_shield_has_no_finding(version, configs):
    assert findings(configs, version, shields=WORKING, with_doubtful=True) == []


@pytest.mark.parametrize("series", [series for series in LEVELS if series != "3.9"])
def test_default_settings_need_no_shield_of_the_metadata_manager(series):
    assert findings(TIERED, series=series, manager="other") == []


def test_a_size_limit_without_the_shield_fails_with_release_danger_and_remedy():
    [finding] = findings(SIZED, series="4.0", manager="other")
    assert finding.is_error
    assert finding.cause.startswith("brokers 1, 2 run Kafka 4.0 (patch release unknown), which has")
    assert "delete records within retention.bytes; this concerns topic orders" in finding.cause
    assert finding.remedy.startswith("use Aquifer's metadata manager")


def test_kafkas_metadata_manager_has_no_shield_whatever_was_reported_earlier():
    found = findings(SIZED, "4.4.0", "3.9", manager="other")
    assert named(found) == {"KAFKA-20732": True, SCAN: False}
    assert all(finding.remedy.startswith("use Aquifer's metadata manager") for finding in found)


def test_an_unknown_release_is_called_so():
    [finding] = findings(SIZED, manager="other")
    assert "run an unknown release of Kafka, which may have the fault KAFKA-20732" in finding.cause
    assert not finding.is_error


@pytest.mark.parametrize(
    ("configs", "version", "series", "expected"),
    [
        (SIZED, "", "4.3", ["KAFKA-20732"]),
        (SIZED, "", "4.4", ["outdated-copied-offset"]),
        (SIZED, "", "later", ["outdated-copied-offset"]),
        ({"retention.bytes": "1"}, "", "4.0", []),
        (DISABLED, "", "4.4", ["tiering-enabled-again"]),
        (TIERED | {"unclean.leader.election.enable": "true"}, "4.4.0", "4.4", ["unclean-election"]),
        (TIERED, "3.9.0", "3.9", ["KAFKA-17801", "KAFKA-15931"]),
        (TIERED, "4.0.0", "4.0", ["KAFKA-15931"]),
        (TIERED, "4.0.1", "4.0", []),
        (TIERED | {"retention.ms": str(2**63 - 1)}, "3.9.1", "3.9", []),
        (
            TIERED | {"retention.ms": str(2**63 - 1)},
            "3.9.0",
            "3.9",
            ["KAFKA-17801", "KAFKA-15931", "KAFKA-17995"],
        ),
    ],
)
def test_a_warning_needs_its_release_and_its_condition(configs, version, series, expected):
    manager = OUR_METADATA_MANAGER if version else "other"
    found = findings(configs, version, series, manager, shields=WORKING)
    assert named(found) == dict.fromkeys(expected, False)


def test_the_check_also_names_what_an_unknown_patch_release_may_have():
    found = findings(TIERED, "8.0.0-ccs", "4.0", with_doubtful=True)
    assert named(found) == {"KAFKA-15931": False}


def test_only_brokers_with_a_replica_are_named():
    [finding] = findings(SIZED, series="4.0", manager="other", replicas=(2,))
    assert finding.cause.startswith("broker 2 runs ")


def test_a_shield_that_lacks_something_fails_the_status_and_names_it():
    shields = WORKING | {SNAPSHOT: "NoSuchMethodException: buildProducerSnapshotFile"}
    [finding] = findings(SIZED, "4.6.0", "later", shields=shields)
    assert named([finding]) == {SNAPSHOT: True}
    assert "does not work in this Kafka (NoSuchMethodException: buildProducer" in finding.remedy


def test_a_tested_shield_counts_on_a_later_release():
    assert findings(SIZED, "4.5.0", "later", shields=WORKING) == []


def test_the_scan_of_kafka_3_9_is_named_without_the_shield():
    [finding] = findings(TIERED, series="3.9", manager="other")
    assert named([finding]) == {SCAN: False}
    assert finding.remedy.startswith("use Aquifer's metadata manager")
