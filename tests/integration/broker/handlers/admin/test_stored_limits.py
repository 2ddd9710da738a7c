"""Limits on topics and configs as Kafka clients meet them, and configs that were stored before the limits existed."""

import asyncio
import datetime

import psycopg
import pytest
from aquifer_broker.protocol.versions import ApiKey
from aquifer_client import ClusterMetadataClient, ConfigResource
from aquifer_core.bounds import stored
from aquifer_core.errors import InvalidConfigurationError
from fixtures.broker.node_cluster import NodeCluster
from fixtures.stack.admin_command import AdminCommand
from kio.schema.errors import ErrorCode
from psycopg.types.json import Jsonb

pytestmark = pytest.mark.wide

TIMEOUT = datetime.timedelta(seconds=30)
THROTTLED = "leader.replication.throttled.replicas"
OVERSIZED = {
    "aquifer.one": "x" * 4_500_000,
    THROTTLED: ",".join(f"{number}:1" for number in range(6_000)),
    **{f"aquifer.note.{number}": "x" * 40 for number in range(1_100)},
}


@pytest.fixture
async def cluster(tmp_path, metadata_server):
    made = NodeCluster(tmp_path, metadata_server.port)
    try:
        await made.start(1)
        await made.create(1)
        yield made
    finally:
        await asyncio.gather(*map(made.stop, list(made.nodes)))


@pytest.fixture
async def oversized(cluster, metadata_dsn):
    """A broker that starts on a topic and a group with more than one gRPC message of configs."""
    await cluster.stop(1)
    async with await psycopg.AsyncConnection.connect(metadata_dsn) as connection:
        await connection.execute("UPDATE topic SET configs = %s", [Jsonb(OVERSIZED)])
        await connection.execute(
            "INSERT INTO broker_config VALUES ('group/g', %s)", [Jsonb(OVERSIZED)]
        )
    await cluster.start(1)
    return cluster


async def alter(cluster, *resources):
    asked = [
        {
            "resource_type": kind,
            "resource_name": name,
            "configs": [
                {"name": key, "value": value, "config_operation": int(value is None)}
                for key, value in configs.items()
            ],
        }
        for kind, name, configs in resources
    ]
    response = await cluster.request(
        ApiKey.INCREMENTAL_ALTER_CONFIGS, 0, resources=asked, validate_only=False
    )
    return response.responses


async def create(cluster, counts, *, validate_only=False):
    topic = {"replication_factor": 1, "assignments": [], "configs": []}
    topics = [{**topic, "name": f"n{n}", "num_partitions": each} for n, each in enumerate(counts)]
    response = await cluster.request(
        ApiKey.CREATE_TOPICS, 7, topics=topics, timeout=TIMEOUT, validate_only=validate_only
    )
    return response.topics


async def test_too_many_partitions_violate_a_policy_and_create_nothing(cluster):
    for counts, bound in (
        ([5_000, 5_000, 1], stored.NEW_PARTITIONS),
        ([1] * 10_001, stored.TOPICS_PER_REQUEST),
    ):
        results = await create(cluster, counts)
        assert {each.error_code for each in results} == {ErrorCode.policy_violation}
        assert bound.name in results[0].error_message
    [result] = await create(cluster, [2**31 - 1])
    assert result.error_code is ErrorCode.invalid_partitions
    twice = [{"name": "t", "count": count, "assignments": None} for count in (2, 3)]
    response = await cluster.request(
        ApiKey.CREATE_PARTITIONS, 3, topics=twice, timeout=TIMEOUT, validate_only=False
    )
    assert [each.error_code for each in response.results] == [ErrorCode.invalid_request]
    assert [(topic.name, each.partition) for topic, each in cluster.any.view.partitions()] == [
        ("t", 0)
    ]


async def test_a_response_for_very_many_topics_omits_default_configs(cluster):
    results = await create(cluster, [1] * 1_001, validate_only=True)
    assert {(each.error_code, each.configs) for each in results} == {(ErrorCode.none, ())}


async def test_a_refused_resource_is_unchanged_and_does_not_hide_a_changed_one(cluster):
    """An error that quoted all of the value would not fit into a string of this version."""
    notes = {f"aquifer.{number}": "x" * 30_000 for number in range(9)}
    results = await alter(
        cluster,
        (2, "t", notes),
        (4, "", {"log.retention.ms": "5"}),
        (4, "1", {"log.retention.ms": "x" * 32_767}),
        (4, "9" * 32_767, {"log.retention.ms": "5"}),
    )
    assert [each.error_code for each in results] == [
        *(ErrorCode.invalid_config, ErrorCode.none),
        *(ErrorCode.invalid_config, ErrorCode.invalid_request),
    ]
    assert stored.CONFIG_SIZE.name in results[0].error_message
    assert cluster.any.view.topic("t").configs == {}


async def test_a_broker_whose_registration_exceeds_a_limit_does_not_start(cluster):
    with pytest.raises(InvalidConfigurationError, match="Length of a broker's rack"):
        await cluster.start(2, broker_rack="r" * 1_001)


async def test_oversized_configs_open_and_shrink_but_do_not_grow(oversized):
    assert oversized.any.view.topic("t").configs == OVERSIZED
    assert oversized.any.view.dynamic_configs("group/g") == OVERSIZED
    await oversized.produce(b"v")
    assert await oversized.values(1) == [b"v"]
    resource = {"resource_type": 2, "resource_name": "t", "configuration_keys": [THROTTLED]}
    for version, value in ((1, None), (4, OVERSIZED[THROTTLED])):
        response = await oversized.request(
            ApiKey.DESCRIBE_CONFIGS,
            version,
            resources=[resource],
            include_synonyms=True,
            include_documentation=False,
        )
        assert [each.value for each in response.results[0].configs] == [value]
    for configs, code in (
        ({"aquifer.note.0": None}, ErrorCode.none),
        ({"retention.ms": "86400000"}, ErrorCode.none),
        ({"aquifer.more": ""}, ErrorCode.invalid_config),
        ({"aquifer.note.1": "x" * 41}, ErrorCode.invalid_config),
    ):
        [result] = await alter(oversized, (2, "t", configs))
        assert result.error_code is code


async def test_the_client_reads_and_shrinks_oversized_configs(oversized, metadata_server):
    shrunk = {**OVERSIZED, "aquifer.one": "x" * 4_190_000}
    del shrunk["aquifer.note.0"]
    changes = {"aquifer.one": shrunk["aquifer.one"], "aquifer.note.0": None}
    async with ClusterMetadataClient.connect(f"127.0.0.1:{metadata_server.port}") as client:
        for resource in ((ConfigResource.TOPIC, "t"), (ConfigResource.BROKER, "group/g")):
            assert await client.alter_configs(*resource, changes, validate_only=True) == shrunk
            assert await client.describe_configs(*resource) == OVERSIZED
            assert await client.alter_configs(*resource, changes) == shrunk
            assert await client.describe_configs(*resource) == shrunk


async def test_the_command_shows_shrinks_and_deletes_oversized_configs(oversized, metadata_server):
    command = AdminCommand(metadata=f"127.0.0.1:{metadata_server.port}")
    assert (await command.json("topics", "describe", "t"))["topic"]["configs"] == OVERSIZED
    assert "abridged" in (await command.run("topics", "describe", "t")).out
    altered = await command.json("topics", "alter", "t", "--unset=aquifer.note.0")
    assert (altered["omitted_configs"], len(altered["configs"])) == (1, len(OVERSIZED) - 2)
    await command.json("topics", "delete", "t", "--yes")
    assert (await command.json("topics", "list"))["topics"] == []
