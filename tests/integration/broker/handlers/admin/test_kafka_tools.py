"""Apache Kafka's own command-line tools against broker nodes."""

import json
import re

import pytest
from aquifer_standalone.kafka.tools import KafkaTools
from fixtures.broker.node import bootstrap
from fixtures.polling import eventually

pytestmark = pytest.mark.wide


@pytest.mark.timeout(600)
async def test_reassign_partitions_leader_election_topics_and_log_dirs(
    kafka_installation, node_cluster, tmp_path
):
    """SR-28"""
    cluster = node_cluster

    async def run(tool, *arguments):
        tools = KafkaTools(kafka_installation, cluster.bootstrap)
        return (await tools.run(f"org.apache.kafka.tools.{tool}", *arguments)).decode()

    await cluster.create(1)
    await cluster.produce(b"a", b"b")
    moved, placed = cluster.log_dirs(1)[1], cluster.log_dirs(2)[1]
    target = {
        "topic": "t",
        "partition": 0,
        "replicas": [2, 3, 1],
        "log_dirs": [str(placed), "any", str(moved)],
    }
    plan = tmp_path / "plan.json"
    plan.write_text(json.dumps({"version": 1, "partitions": [target]}))
    reassign = ("reassign.ReassignPartitionsCommand", "--reassignment-json-file", str(plan))

    await run(
        *reassign,
        "--execute",
        "--throttle",
        "100000",
        "--replica-alter-log-dirs-throttle",
        "100000",
        "--timeout",
        "60000",
    )
    await cluster.until(isr=(2, 3, 1), leader=1, target_replicas=())
    await eventually(
        lambda: [cluster.log(each).directory.parent for each in (1, 2)] == [moved, placed]
    )
    assert cluster.any.view.broker_configs(1)["leader.replication.throttled.rate"] == "100000"

    verified = await run(*reassign, "--verify")
    assert "Reassignment of partition t-0 is completed" in verified
    assert "Reassignment of replica t-0-1 completed successfully" in verified
    await eventually(
        lambda: not cluster.any.view.broker_configs(1) and not cluster.any.view.topic("t").configs
    )

    await run("LeaderElectionCommand", "--election-type", "PREFERRED", "--all-topic-partitions")
    await cluster.until(leader=2)
    assert await cluster.values(2) == [b"a", b"b"]

    await cluster.stop(3)
    await cluster.until(isr=(2, 1))
    described = await run("TopicCommand", "--describe", "--under-replicated-partitions")
    assert "Leader: 2\tReplicas: 2,3,1\tIsr: 2,1" in described

    listing = await run("LogDirsCommand", "--describe", "--broker-list", "1")
    [broker] = json.loads(listing.splitlines()[-1])["brokers"]
    assert [each["logDir"] for each in broker["logDirs"] if each["partitions"]] == [str(moved)]


@pytest.mark.timeout(300)
async def test_features_and_metadata_quorum(kafka_installation, broker):
    tools = KafkaTools(kafka_installation, bootstrap(broker))
    features = await tools.run("org.apache.kafka.tools.FeatureCommand", "describe")
    assert re.search(rb"metadata\.version.*FinalizedVersionLevel: (4\.0-IV3|UNKNOWN 25)", features)
    status = await tools.run("org.apache.kafka.tools.MetadataQuorumCommand", "describe", "--status")
    assert re.search(rb"LeaderId: +1\n.*MaxFollowerLag: +0\n", status, re.S)
