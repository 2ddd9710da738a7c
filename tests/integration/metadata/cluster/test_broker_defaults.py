"""The metadata service validates topic configs with the brokers' defaults."""

import pytest
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_broker.app import BrokerNode
from aquifer_broker.cluster.metadata_client import GrpcClusterMetadata
from aquifer_broker.cluster.ports import ConfigResource
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_core.cluster_metadata.topology import BrokerInfo, ConfigChange, ConfigOperation
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.client.calls import call_unary
from fixtures.broker.node import broker_properties
from fixtures.kafka_wire import KafkaWire
from fixtures.metadata.cluster_calls import create
from fixtures.polling import eventually

TIERED = {"remote.storage.enable": "true"}
COMPACTING = {"log.cleanup.policy": "compact"}
APPEND_COMPACT = ConfigChange(
    key="cleanup.policy", value="compact", operation=ConfigOperation.APPEND
)


@pytest.fixture
def cluster(metadata_channel):
    return GrpcClusterMetadata(metadata_channel)


async def register(cluster, broker_id, defaults):
    incarnation = str(KafkaUuid.random())
    await cluster.register_broker(
        BrokerInfo(broker_id=broker_id, incarnation=incarnation, topic_defaults=defaults)
    )


async def alter(cluster, name, configs, resource=ConfigResource.TOPIC):
    changes = [ConfigChange(key=key, value=value) for key, value in configs.items()]
    await cluster.alter_configs(resource, name, changes)


async def configs_of(stub, name):
    request = pb.DescribeConfigsRequest(
        resource_type=pb.CONFIG_RESOURCE_TYPE_TOPIC, resource_name=name
    )
    return dict((await call_unary(stub.DescribeConfigs, request)).configs)


@pytest.mark.parametrize("source", ["file", "", "2"])
async def test_a_topic_that_any_broker_compacts_cannot_be_tiered(cluster, cluster_stub, source):
    await register(cluster, 1, {})
    await register(cluster, 2, COMPACTING if source == "file" else {})
    if source != "file":
        await alter(cluster, source, COMPACTING, ConfigResource.BROKER)
    await create(cluster_stub, "t")
    for configs in (TIERED, {"diskless.enable": "true", "diskless.mode": "leader"}):
        created = await create(cluster_stub, "new", configs=configs)
        assert created.error_reason == "INVALID_CONFIGURATION"
        with pytest.raises(InvalidConfigurationError, match=r"compacted.*defaults of broker"):
            await alter(cluster, "t", configs)
    await alter(cluster, "t", TIERED | {"cleanup.policy": "delete"})
    unset = ConfigChange(key="cleanup.policy", value=None, operation=ConfigOperation.DELETE)
    with pytest.raises(InvalidConfigurationError, match="compacted"):
        await cluster.alter_configs(ConfigResource.TOPIC, "t", [unset])


async def test_dynamic_defaults_override_the_file(cluster, cluster_stub):
    await register(cluster, 1, {"log.retention.hours": "1"})
    configs = TIERED | {"local.retention.ms": "7200000"}
    refused = await create(cluster_stub, "t", configs=configs)
    assert "must not exceed retention.ms (3600000)" in refused.error_message
    await alter(cluster, "", {"log.retention.ms": "7200001"}, ConfigResource.BROKER)
    await alter(cluster, "1", {"log.retention.ms": "invalid"}, ConfigResource.BROKER)
    assert not (await create(cluster_stub, "t", configs=configs)).error_reason


async def test_the_file_of_an_older_broker_is_not_guessed(cluster, cluster_stub):
    await register(cluster, 1, None)
    created = await create(cluster_stub, "t", configs=TIERED | {"local.retention.ms": "-1"})
    assert not created.error_reason


async def test_a_later_default_does_not_block_other_changes(cluster, cluster_stub):
    await register(cluster, 1, {})
    await create(cluster_stub, "t", configs=TIERED)
    await register(cluster, 1, COMPACTING)
    await alter(cluster, "t", {"segment.ms": "5"})
    assert await configs_of(cluster_stub, "t") == TIERED | {"segment.ms": "5"}


async def test_a_list_is_edited_from_the_default_if_the_brokers_agree(cluster, cluster_stub):
    await register(cluster, 1, {})
    for name in ("agreed", "disputed"):
        await create(cluster_stub, name)
    await cluster.alter_configs(ConfigResource.TOPIC, "agreed", [APPEND_COMPACT])
    assert await configs_of(cluster_stub, "agreed") == {"cleanup.policy": "delete,compact"}
    await register(cluster, 2, COMPACTING)
    with pytest.raises(InvalidConfigurationError, match="different defaults"):
        await cluster.alter_configs(ConfigResource.TOPIC, "disputed", [APPEND_COMPACT])


async def test_a_broker_registers_and_applies_the_defaults_in_its_file(
    tmp_path, metadata_server, cluster, cluster_stub
):
    endpoint = f"127.0.0.1:{metadata_server.port}"
    properties = broker_properties(tmp_path, aquifer_metadata_endpoints=endpoint) | COMPACTING
    async with BrokerNode(BrokerConfig.parse(properties)) as node:
        await create(cluster_stub, "t")
        with pytest.raises(InvalidConfigurationError, match="defaults of broker 1"):
            await alter(cluster, "t", TIERED)
        await eventually(lambda: node.view.topic("t"))
        append = {"name": "cleanup.policy", "config_operation": 2, "value": "compact"}
        resource = {"resource_type": 2, "resource_name": "t", "configs": [append]}
        async with KafkaWire(node.port("PLAINTEXT")) as wire:
            await wire.ask(44, 1, {"resources": [resource], "validate_only": False})
        assert await configs_of(cluster_stub, "t") == {"cleanup.policy": "compact"}
