"""Kafka's settings for OAUTHBEARER are honoured, reported as unused, or stop the start."""

from contextlib import AsyncExitStack
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.security.components import Security
from aquifer_core.cluster_metadata.access import AccessState
from aquifer_core.errors import InvalidConfigurationError
from fixtures.broker.node import broker_properties
from fixtures.clients.bearer_login import OAUTH_MODULE, PACKAGE, oauth_properties
from fixtures.clients.tokens import SigningKey, key_set
from structlog.testing import capture_logs

LISTENER = "listener.name.plaintext."
MECHANISM = f"{LISTENER}oauthbearer."
URL, JAAS = f"{MECHANISM}sasl.oauthbearer.jwks.endpoint.url", f"{MECHANISM}sasl.jaas.config"
INTER_BROKER = "sasl.mechanism.inter.broker.protocol"


@pytest.fixture
def valid(tmp_path):
    file = tmp_path / "keys.json"
    file.write_text(key_set(SigningKey("ES256")))
    return broker_properties(tmp_path) | oauth_properties(file.as_uri())


@pytest.mark.parametrize(
    ("key", "value", "named"),
    [
        (URL, "", "sasl.oauthbearer.jwks.endpoint.url is missing"),
        (URL, "login.example.com/keys", "expected https://"),
        (URL, "ftp://login.example.com/keys", "expected https://"),
        (URL, "https://login.example.com:port/keys", "expected https://"),
        (URL, "https://user:s3cret@localhost/keys", "without a user name"),
        (URL, "file://etc/keys.json", "file:///PATH"),
        (f"{LISTENER}sasl.oauthbearer.expected.issuer", "", "allow.unverified.issuer=true"),
        ("sasl.oauthbearer.expected.audience", "", "allow.unverified.audience=true"),
        (f"{MECHANISM}sasl.oauthbearer.clock.skew.seconds", "-1", f"{MECHANISM}sasl."),
        ("sasl.oauthbearer.expected.audiences", "kafka", "not supported"),
        ("listener.name.typo.oauthbearer.sasl.oauthbearer.sub.claim.name", "x", "listeners are"),
        (f"{MECHANISM}sasl.server.callback.handler.class", "com.example.A", "no Java code"),
        ("sasl.oauthbearer.jwt.validator.class", f"{PACKAGE}.ClientJwtValidator", "must be one of"),
        (JAAS, f'{OAUTH_MODULE} unsecuredValidatorRequiredScope="s3cret";', "must be signed"),
        (JAAS, f'{OAUTH_MODULE} ssl.truststore.location="/none";', "ssl.truststore.location"),
        (INTER_BROKER, "OAUTHBEARER", "replication would stop"),
        ("sasl.enabled.mechanisms", "OAUTHBEARER", "replication would stop"),
    ],
)
def test_a_wrong_setting_is_named_without_its_secret(valid, key, value, named):
    with pytest.raises(InvalidConfigurationError) as raised:
        Security(BrokerConfig.parse(valid | {key: value}))
    assert named in str(raised.value)
    assert "s3cret" not in f"{raised.value} {raised.value.metadata}"


def test_the_longest_prefix_applies(valid):
    key = "sasl.oauthbearer.sub.claim.name"
    for prefix in ("", LISTENER, MECHANISM):
        valid = {prefix + key: f"of {prefix}"} | valid
        config = BrokerConfig.parse(valid)
        assert config.security.inter_broker.oauth.subject_claim == f"of {prefix}".strip()
        assert config.unknown_keys == ()
    assert config.security.mechanism == "PLAIN"


async def warnings_of(properties):
    store = SimpleNamespace(sync=AsyncMock(return_value=AccessState(version=1, suspended=False)))
    with capture_logs() as logs:
        async with AsyncExitStack() as running:
            security = Security(BrokerConfig.parse(properties))
            await security.start(running, store, ClusterView())
    return str([each for each in logs if each["event"] == "key_without_effect"])


async def test_the_settings_for_a_brokers_own_token_are_reported(valid):
    login = {
        f"{MECHANISM}sasl.login.callback.handler.class": f"{PACKAGE}.OAuthBearerLoginCallbackHandler",
        "sasl.oauthbearer.token.endpoint.url": "https://login.example.com/token",
        f"{LISTENER}sasl.oauthbearer.client.credentials.client.secret": "s3cret",
    }
    jaas = {JAAS: f'{OAUTH_MODULE} clientId="broker" clientSecret="s3cret";'}
    warnings = await warnings_of(valid | login | jaas)
    assert all(each in warnings for each in (*login, "clientSecret"))
    assert "s3cret" not in warnings
    assert URL not in warnings


@pytest.mark.parametrize(
    "change",
    [
        {"sasl.enabled.mechanisms": "PLAIN"},
        {"listener.security.protocol.map": "PLAINTEXT:PLAINTEXT"},
    ],
)
async def test_settings_without_the_mechanism_are_reported(valid, change):
    warnings = await warnings_of(valid | change)
    assert URL in warnings
    assert "sasl.oauthbearer.expected.audience" in warnings
