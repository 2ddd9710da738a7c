"""A new topic has the same shape however it is created."""

import re

import pytest
from aquifer_core.cluster_metadata.topology import NewTopic
from aquifer_core.ids import KafkaUuid
from aquifer_metadata.app import running_server
from fixtures.broker.node_cluster import NodeCluster
from fixtures.clients.kafka_clients import in_thread, produce
from fixtures.metadata.metadata_service import metadata_settings
from fixtures.stack.admin_command import AdminCommand

pytestmark = pytest.mark.wide


async def test_a_low_override_costs_kafka_clients_no_replica(tmp_path, metadata_dsn):
    settings = metadata_settings(metadata_dsn)
    overrides = settings.cluster.model_copy(
        update={"default_partitions": 3, "default_replication_factor": 1}
    )
    async with running_server(settings.model_copy(update={"cluster": overrides})) as server:
        cluster = NodeCluster(tmp_path, server.port)
        try:
            await cluster.start(1, 2, default_replication_factor="2")
            topic = {"name": "t", "num_partitions": -1, "replication_factor": -1}
            answer = await cluster.request(
                19, 7, topics=[topic | {"assignments": [], "configs": []}]
            )
        finally:
            await cluster.stop(*cluster.nodes)
    assert (answer.topics[0].num_partitions, answer.topics[0].replication_factor) == (3, 2)


async def test_the_highest_defaults_apply_through_every_door(node_cluster):
    cluster, admin = node_cluster, AdminCommand(metadata=node_cluster.metadata_address)
    await cluster.start(4, num_partitions="2", default_replication_factor="3")

    async def by_kafka(name):
        topic = {"name": name, "num_partitions": -1, "replication_factor": -1}
        answer = await cluster.request(19, 7, topics=[topic | {"assignments": [], "configs": []}])
        return answer.topics[0].num_partitions, answer.topics[0].replication_factor

    async def by_command(*words):
        [made] = (await admin.json("topics", "create", *words))["topics"]
        return made["partition_count"], made["replication_factor"]

    printed = (await admin.run("topics", "create", "command")).out
    assert re.search(r"PARTITIONS +REPLICAS.*command +\S+ +2 +3 ", printed, re.S)
    assert await by_kafka("kafka") == (2, 3)
    await cluster.any.services.metadata.create_topics([NewTopic(name="grpc")])
    await in_thread(lambda: produce(cluster.bootstrap, "automatic", [b"v"]))
    listed = (await admin.json("topics", "list"))["topics"]
    assert [(t["partition_count"], t["replication_factor"]) for t in listed] == [(2, 3)] * 4
    assert await by_command("own", "--replication-factor=1") == (2, 1)
    assert await by_command("back", f"--topic-id={KafkaUuid.random()}", "--validate-only") == (1, 3)
