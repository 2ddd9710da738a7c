"""Security settings are honoured or stop the start."""

from contextlib import AsyncExitStack

import pytest
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.config.jaas import parse_jaas
from aquifer_broker.config.principals import PrincipalMapper
from aquifer_broker.security.components import Security
from aquifer_broker.security.users import read_users
from aquifer_core.errors import InvalidConfigurationError
from fixtures.broker.node import broker_properties
from fixtures.clients.kafka_security import PLAIN_MODULE, SCRAM_MODULE, secure_properties
from structlog.testing import capture_logs

JAAS = "listener.name.plaintext.plain.sasl.jaas.config"


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("authorizer.class.name", "com.example.Authorizer"),
        ("authoriser.class.name", "x"),
        ("principal.builder.class", "com.example.Builder"),
        ("create.topic.policy.class.name", "com.example.Policy"),
        ("delegation.token.secret.key", "s3cret"),
        ("super.users", "User:a,User:b"),
        ("super.users", "admin"),
        ("inter.broker.listener.name", "other"),
        ("security.inter.broker.protocol", "SSL"),
        ("sasl.enabled.mechanisms", "PLAIN,GSSAPI"),
        ("sasl.mechanism.inter.broker.protocol", "SCRAM-SHA-512"),
        ("sasl.jaas.config", "s3cret"),
        ("listener.name.plaintext.plain.sasl.server.callback.handler.class", "x"),
        ("listener.name.plaintext.plain.connections.max.reauth.ms", "-1"),
        ("listener.name.plaintext.plain.sasl.login.callback.handler.class", "x"),
        ("plain.connections.max.reauth.ms", "1"),
        ("listener.name.typo.ssl.client.auth", "required"),
        ("ssl.cipher.suites", "TLS_AES_256_GCM_SHA384"),
        ("ssl.keystore.key", "s3cret"),
        ("ssl.keystore.type", "PKCS11"),
        ("ssl.enabled.protocols", "TLSv1"),
        ("ssl.principal.mapping.rules", "RULE:(a)/$2/"),
        ("ssl.principal.mapping.rules", "RULE:[a-z&&[^b]]/x/"),
        (JAAS, f'{PLAIN_MODULE} user_a="s3cret"'),
        (JAAS, f'{PLAIN_MODULE} user_a="s3cret;'),
        (JAAS, f"{PLAIN_MODULE} user_a=\u201cs3cret\u201d;"),
        (JAAS, f"{PLAIN_MODULE} user_a=my s3cret;"),
        (JAAS, f'{SCRAM_MODULE} user_a="s3cret";'),
    ],
)
def test_an_unsupported_setting_is_named_without_its_secret(tmp_path, key, value):
    valid = (
        broker_properties(tmp_path)
        | secure_properties()
        | {"listener.security.protocol.map": "PLAINTEXT:SASL_SSL"}
    )
    BrokerConfig.parse(valid)
    with pytest.raises(InvalidConfigurationError) as raised:
        BrokerConfig.parse(valid | {key: value})
    assert raised.value.metadata["key"] == key
    assert "s3cret" not in f"{raised.value} {raised.value.metadata}"


async def test_keys_of_an_unused_layer_only_cause_a_warning(tmp_path):
    unused = {
        "ssl.keystore.type": "JKS",
        "sasl.kerberos.service.name": "kafka",
        "authorizer.class.name": "",
    }
    config = BrokerConfig.parse(broker_properties(tmp_path) | unused)
    with capture_logs() as logs:
        await Security(config).start(AsyncExitStack(), None, ClusterView())
    assert {each["event"] for each in logs} == {"key_without_effect"}


def test_jaas_quotes_escapes_and_comments():
    text = PLAIN_MODULE + r""" user_a = 'x;y' /* old */ "user_b c"="q\"\\//" user_d=bare ;"""
    assert parse_jaas(text, "PLAIN") == {"user_a": "x;y", "user_b c": 'q"\\//', "user_d": "bare"}


@pytest.mark.parametrize(
    ("subject", "principal"),
    [("CN=App,OU=svc", "User:app"), ("CN=a,OU=b", "User:A/B"), ("O=x", "User:O=x")],
)
def test_the_first_matching_rule_names_the_principal(subject, principal):
    rules = r"RULE:^CN=(.*?),OU=svc$/$1/L, RULE:CN=(?<n>.*),OU=(.*)/${n}\/$2/U,DEFAULT"
    assert PrincipalMapper(rules).principal(subject) == principal


def test_a_users_file_saved_on_windows(tmp_path):
    (tmp_path / "users").write_text(
        "# users\r\n a = x=\u00e9 \r\n\r\nb=y\\\\z\r\n", encoding="utf-8-sig"
    )
    assert read_users(tmp_path / "users") == {"a": "x=\u00e9", "b": "y\\z"}


@pytest.mark.parametrize(
    "line",
    ["Our s3cret", "b=", 'b="s3cret"', "b=s3cret # old", r"b=s3cret\x", ";b=s3cret", "a=s3cret"],
)
def test_an_ambiguous_line_of_the_users_file_is_refused(tmp_path, line):
    (tmp_path / "users").write_text(f"a=x\n{line}\n")
    with pytest.raises(InvalidConfigurationError, match="line 2") as raised:
        read_users(tmp_path / "users")
    assert "s3cret" not in str(raised.value)
