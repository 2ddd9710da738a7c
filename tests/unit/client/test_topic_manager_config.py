"""Properties of the topic-based manager and of its Kafka connections."""

import pytest
from aquifer_client.kafka_security import security_arguments
from aquifer_client.topic_metadata.config import TopicManagerConfig
from aquifer_core.cluster_metadata.topology import NewTopic
from aquifer_core.errors import InvalidConfigurationError

SASL = {"security.protocol": "sasl_plaintext", "sasl.mechanism": "PLAIN"}


def test_defaults():
    """SR-29."""
    expected = NewTopic(name="__remote_log_metadata", num_partitions=50, replication_factor=3)
    assert TopicManagerConfig.parse({}).new_topic() == expected


@pytest.mark.parametrize(
    "key",
    ["topic.num.partitions", "topic.replication.factor", "consume.wait.ms", "topic.retention.ms"],
)
def test_invalid_numbers_name_their_setting(key):
    for value in ("0", "-2", "", "1.5", "²", "9" * 5000):
        with pytest.raises(InvalidConfigurationError, match=f"^remote.log.metadata.{key} must"):
            TopicManagerConfig.parse({key: value})


@pytest.mark.parametrize(
    "credentials",
    [
        {"sasl.jaas.config": r'a.PlainLoginModule required username="u" password="a \"b\"; c=d";'},
        {"sasl.jaas.config": """a.PlainLoginModule required password = 'a "b"; c=d' username=u;"""},
        {"sasl.username": "u", "sasl.password": 'a "b"; c=d'},
    ],
)
def test_credentials_in_java_and_librdkafka_form(credentials):
    arguments = security_arguments(SASL | credentials)
    assert (arguments["sasl_plain_username"], arguments["sasl_plain_password"]) == (
        "u",
        'a "b"; c=d',
    )


@pytest.mark.parametrize(
    ("properties", "key"),
    [
        ({"security.protocol": "TLS"}, "security.protocol"),
        ({"sasl.password": "secret"}, "sasl.password"),
        ({"security.protocol": "SASL_PLAINTEXT"}, "sasl.mechanism"),
        (SASL | {"sasl.mechanism": "GSSAPI"}, "sasl.mechanism"),
        (SASL | {"sasl.jaas.config": 'M required password="secret";'}, "sasl.jaas.config"),
        ({"security.protocol": "SSL", "ssl.truststore.type": "PKCS11"}, "ssl.truststore.type"),
        ({"security.protocol": "SSL", "ssl.keystore.location": __file__}, "ssl.keystore.location"),
    ],
)
def test_unusable_security_settings_are_rejected_without_their_secrets(properties, key):
    with pytest.raises(InvalidConfigurationError, match=f"property {key} ") as raised:
        TopicManagerConfig.parse(
            {f"common.client.{name}": value for name, value in properties.items()}
        )
    assert "secret" not in str(raised.value)
