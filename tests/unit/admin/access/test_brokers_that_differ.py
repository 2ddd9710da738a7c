"""What an ACL can match depends on the brokers' plugins and release."""

from types import SimpleNamespace

import pytest
from aquifer_admin.access.explanation import Question, check_supported, explain, read_authorizer
from aquifer_admin.access.failures import STANDARD_AUTHORIZER
from aquifer_admin.output.errors import UsageError
from aquifer_core.cluster_metadata.access import Operation, ResourceType
from fixtures.clients.kafka_security import acl

BLOCK = acl("a", "read topic t", host="10.0.0.0/8")
GROUP = acl("a", "read topic t")._replace(principal="Group:ops")


class Kafka:
    """Answers as Apache Kafka with a highest `metadata.version`."""

    brokers = (1,)

    def __init__(self, level=33, configs=()):
        self._level = level
        self._configs = {"authorizer.class.name": STANDARD_AUTHORIZER, **dict(configs)}

    async def broker_configs(self, _):
        return {1: self._configs}

    async def ask_any(self, _, **__):
        feature = SimpleNamespace(name="metadata.version", max_version=self._level)
        return SimpleNamespace(supported_features=[feature])


@pytest.mark.parametrize(
    "key",
    ["authorizer.class.name", "principal.builder.class", "listener.name.a.principal.builder.class"],
)
async def test_other_types_of_principal_need_a_plugin(key):
    await check_supported(Kafka(configs={key: "com.example.Plugin"}), [GROUP])
    with pytest.raises(UsageError, match="User:Group:ops"):
        await check_supported(Kafka(), [GROUP])


async def test_a_cidr_block_matches_nothing_before_kafka_4_4():
    question = Question(
        principal="User:a",
        operation=Operation.READ,
        resource=(ResourceType.TOPIC, "t"),
        host="10.1.2.3",
    )
    await check_supported(Kafka(33), [BLOCK])
    assert explain(question, [BLOCK], await read_authorizer(Kafka(33))).allowed is True
    with pytest.raises(UsageError, match="CIDR"):
        await check_supported(Kafka(30), [BLOCK])
    assert explain(question, [BLOCK], await read_authorizer(Kafka(30))).allowed is False
