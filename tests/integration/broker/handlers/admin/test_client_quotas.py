"""AlterClientQuotas and DescribeClientQuotas. `tests/differential` compares their rules with Kafka's."""

import pytest
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.bounds.access import ACCESS_NAME
from aquifer_standalone.kafka.tools import KafkaTools
from fixtures.broker.node import bootstrap
from fixtures.clients.kafka_quotas import alter_quotas, alteration, describe_quotas, set_quota
from fixtures.clients.kafka_security import User, acl, secure_properties
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually

ALICE = {"user": "alice"}


@pytest.fixture
async def wire(broker):
    async with KafkaWire(broker.port("PLAINTEXT")) as wire:
        yield wire


async def test_what_is_not_enforced_is_refused_and_fails_only_its_entity(wire):
    refused = {
        "request_percentage": alteration(ALICE, producer_byte_rate=1, request_percentage=5),
        "controller_mutation_rate": alteration({"user": "bob"}, controller_mutation_rate=5),
        "'ip'": alteration({"ip": None}, connection_creation_rate=5),
        ACCESS_NAME.name: alteration({"client-id": "x" * 1025}, producer_byte_rate=1),
        "once": alteration({"user": "twice"}, producer_byte_rate=1),
    }
    entries = [*refused.values(), refused["once"], alteration({"user": None}, consumer_byte_rate=2)]
    request = {"entries": entries, "validate_only": False}
    *failed, stored = (await wire.ask(ApiKey.ALTER_CLIENT_QUOTAS, 0, request)).entries
    for text, result in zip(refused, failed, strict=True):
        assert result.error_code.name == "invalid_request"
        assert text in result.error_message
    assert not stored.error_code
    assert await describe_quotas(wire) == {"user=None": {"consumer_byte_rate": 2}}


async def test_changes_need_alter_configs_on_the_cluster(start_broker):
    port = (await start_broker(**secure_properties())).port("PLAINTEXT")
    await User(port).set_acls(
        acl("alice", "describe_configs cluster"), acl("alice", "alter cluster")
    )
    async with User(port, "alice").connect() as wire:
        results = await alter_quotas(wire, alteration(ALICE, producer_byte_rate=1))
        assert results == {"user=alice": "cluster_authorization_failed"}
        assert await describe_quotas(wire) == {}


async def test_quotas_stay_in_force_without_metadata_and_follow_it_back_in_time(
    broker, wire, cluster_metadata
):
    await set_quota(wire, ALICE, producer_byte_rate=1)
    cluster_metadata.available = False
    assert await alter_quotas(wire, alteration(ALICE, producer_byte_rate=2)) != {
        "user=alice": "none"
    }
    assert await describe_quotas(wire) == {"user=alice": {"producer_byte_rate": 1}}
    assert broker.services.quotas.produce.quotas

    await cluster_metadata.rewrite(
        "WITH lost AS (DELETE FROM client_quota) UPDATE cluster SET quota_version = 0"
    )
    cluster_metadata.available = True
    await eventually(lambda: not broker.services.quotas.produce.quotas)


@pytest.mark.wide
@pytest.mark.timeout(400)
async def test_kafka_configs(kafka_installation, broker, wire):
    async def run(line):
        tools = KafkaTools(kafka_installation, bootstrap(broker))
        return (await tools.run("org.apache.kafka.tools.ConfigCommand", *line.split())).decode()

    entity = "--entity-type users --entity-name alice --entity-type clients --entity-default"
    await run(f"--alter {entity} --add-config producer_byte_rate=1024,consumer_byte_rate=2048")
    assert await describe_quotas(wire) == {
        "client-id=None user=alice": {"producer_byte_rate": 1024, "consumer_byte_rate": 2048}
    }
    await set_quota(wire, {"user": None}, producer_byte_rate=512)
    described = await run("--describe --entity-type users")
    assert "the default user-principal are producer_byte_rate=512.0" in described
