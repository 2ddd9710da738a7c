"""What `aquifer kafka check` says about the settings of brokers and topics."""

import pytest
from aquifer.metadata.v1.kafka_cluster_service_pb2 import ListKafkaBrokersResponse
from aquifer_admin.apache.model import ApacheCluster, ApacheTopic
from aquifer_admin.cluster.retention import retention_of
from aquifer_admin.health.kafka_limits import ADVISED
from aquifer_admin.health.kafka_settings import broker_findings, topic_findings
from aquifer_core.cluster_metadata.topology import PartitionInfo, TopicInfo
from aquifer_core.formats.log_dir.properties import parse_properties
from aquifer_core.ids import KafkaUuid
from fixtures.deployment.members import ROOT

GOOD = parse_properties((ROOT / "deploy/kafka/server.properties").read_bytes(), "server.properties")
TIERED = {"remote.storage.enable": "true", "local.retention.ms": "1000"}


def topic(configs, partitions=0):
    """Broker 1 leads its partitions."""
    led = tuple(
        PartitionInfo(partition=n, replicas=(1, 2), isr=(1, 2), leader=1) for n in range(partitions)
    )
    info = TopicInfo(topic_id=KafkaUuid.random(), name="orders", partitions=led, configs=configs)
    return ApacheTopic(cluster_id="a", info=info, logs=(), settings=retention_of(configs, {}))


def findings(changes, topics=(), reporting=(1, 2), levels=None):
    configs = {key: value for key, value in (GOOD | changes).items() if value is not None}
    reports = [ListKafkaBrokersResponse(report={"broker_id": each}) for each in reporting]
    cluster = ApacheCluster(
        cluster_id="a", reports=reports, topics=topics, metadata_levels=levels or {}
    )
    return list(broker_findings(cluster, {1: configs, 2: configs}))


def test_the_example_is_right():
    assert findings({}) == []
    assert list(topic_findings([topic(TIERED)], 2**31)) == []


@pytest.mark.parametrize(
    "key",
    [
        each
        for each in GOOD
        if each.startswith(("remote.", "rsm.", "rlmm."))
        and "class.path" not in each
        and each not in ADVISED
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


KAFKAS_DEFAULTS = {
    "remote.log.reader.max.pending.tasks": "100",
    "socket.send.buffer.bytes": "102400",
    "remote.log.reader.threads": "10",
    "remote.fetch.max.wait.ms": "500",
    "remote.log.index.file.cache.total.size.bytes": str(1 << 30),
}


@pytest.mark.parametrize(("partitions", "too_low"), [(12, 0), (60, 2), (500, 4), (1000, 5)])
def test_kafkas_defaults_are_compared_with_what_a_broker_leads(partitions, too_low):
    topics = [topic(TIERED, partitions), topic({}, 1000)]
    found = findings(KAFKAS_DEFAULTS, topics)
    assert [each.subject for each in found] == list(KAFKAS_DEFAULTS)[:too_low]
    assert all(each.cause.startswith("broker 1: ") and not each.is_error for each in found)
    remedies = dict(each.remedy.split("`")[1].split("=") for each in found)
    assert findings(KAFKAS_DEFAULTS | remedies, topics) == []


def test_a_release_that_fetches_one_cold_partition_needs_no_longer_queue():
    assert findings(KAFKAS_DEFAULTS, [topic(TIERED, 500)], levels={1: 25}) == []


@pytest.mark.parametrize(
    "file",
    [
        "README.md",
        "clients/kafka-plugin/README.md",
        "deploy/helm/templates/NOTES.txt",
        "deploy/kafka/server.properties",
        "deploy/strimzi/kafka.yaml",
        "docs/tutorial-kafka.md",
    ],
)
def test_the_advised_settings_are_printed(file):
    lines = {
        line.strip().replace(": ", "=").replace('"', "")
        for line in (ROOT / file).read_text().splitlines()
    }
    assert lines >= {f"{key}={value}" for key, value in ADVISED.items()}
