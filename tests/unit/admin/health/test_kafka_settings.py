"""What `aquifer kafka check` says about the settings of brokers and topics."""

import pytest
from aquifer.metadata.v1.kafka_cluster_service_pb2 import ListKafkaBrokersResponse
from aquifer_admin.apache.model import ApacheCluster, ApacheTopic
from aquifer_admin.cluster.retention import retention_of
from aquifer_admin.health.kafka_settings import broker_findings, topic_findings
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.formats.log_dir.properties import parse_properties
from aquifer_core.ids import KafkaUuid
from fixtures.deployment.members import ROOT

GOOD = parse_properties((ROOT / "deploy/kafka/server.properties").read_bytes(), "server.properties")
TIERED = {"remote.storage.enable": "true", "local.retention.ms": "1000"}


def topic(configs):
    info = TopicInfo(topic_id=KafkaUuid.random(), name="orders", partitions=(), configs=configs)
    return ApacheTopic(cluster_id="a", info=info, logs=(), settings=retention_of(configs, {}))


def findings(changes, topics=(), reporting=(1, 2)):
    configs = {key: value for key, value in (GOOD | changes).items() if value is not None}
    reports = [ListKafkaBrokersResponse(report={"broker_id": each}) for each in reporting]
    cluster = ApacheCluster(cluster_id="a", reports=reports, topics=topics)
    return list(broker_findings(cluster, {1: configs, 2: configs}))


def test_the_example_is_right():
    assert findings({}) == []
    assert list(topic_findings([topic(TIERED)], 2**31)) == []


@pytest.mark.parametrize(
    "key",
    [
        each
        for each in GOOD
        if each.startswith(("remote.", "rsm.", "rlmm.")) and "class.path" not in each
    ],
)
def test_a_missing_line_is_named_once_for_all_brokers(key):
    [finding] = findings({key: None})
    assert finding.cause.startswith("brokers 1, 2: ")
    assert f"`{key}={GOOD[key].replace('localhost', 'HOST')}`" in finding.remedy


@pytest.mark.parametrize(
    ("key", "value", "is_error"),
    [
        ("remote.log.metadata.custom.metadata.max.bytes", "16", True),
        ("remote.fetch.max.wait.ms", "50", False),
        ("remote.log.manager.task.interval.ms", "3600000", False),
    ],
)
def test_a_harmful_value_comes_with_a_harmless_one(key, value, is_error):
    [finding] = findings({key: value})
    assert finding.is_error == is_error
    assert findings(dict([finding.remedy.split("`")[1].split("=")])) == []


def test_another_prefix_is_respected():
    [finding] = findings({"remote.log.storage.manager.impl.prefix": "mine."})
    assert "`mine.aquifer.storage.endpoints=HOST:7100`" in finding.remedy


def test_a_cluster_that_already_tiers_is_sent_to_the_procedure():
    [finding] = findings({"remote.log.storage.manager.class.name": "other.Plugin"}, [topic(TIERED)])
    assert "class.name=" not in finding.remedy
    heading = finding.remedy.split('"')[1]
    assert f"## {heading}\n" in (ROOT / "deploy/kafka/README.md").read_text()


def test_a_plugin_that_does_not_report_is_an_error():
    [finding] = findings({}, reporting=[1])
    assert (finding.code, finding.is_error, finding.cause[:9]) == (
        "plugin_silent",
        True,
        "broker 2:",
    )


@pytest.mark.parametrize(
    ("configs", "is_error", "line"),
    [
        ({}, False, "remote.storage.enable=true"),
        ({"remote.storage.enable": "true"}, False, "local.retention.ms=3600000"),
        (
            {"remote.storage.enable": "true", "remote.log.copy.disable": "true"},
            False,
            "remote.log.copy.disable=false",
        ),
        (TIERED | {"segment.bytes": str(2**30 + 1)}, True, f"segment.bytes={2**30}"),
    ],
)
def test_a_topic_gets_kafkas_command(configs, is_error, line):
    [finding] = topic_findings([topic(configs)], 2**30)
    assert finding.is_error == is_error
    assert "`kafka-configs.sh " in finding.text
    assert line in finding.text
