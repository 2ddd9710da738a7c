import pytest
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_core.errors import InvalidConfigurationError

MINIMAL = {"node.id": "1", "log.dirs": "logs", "aquifer.metadata.endpoints": "localhost:7200"}


@pytest.mark.parametrize(
    ("key", "value", "remedy"),
    [
        ("aquifer.token.file", "token", "also set aquifer.tls.ca.file"),
        ("aquifer.token", "hidden", "did you mean aquifer.token.file"),
        ("aquifer.auth.identities.file", "file", "also set aquifer.tls.certificate.file"),
        ("aquifer.auth.identities.file", "", "name a file"),
        ("aquifer.auth.identity.file", "file", "did you mean aquifer.auth.identities.file"),
        ("aquifer.auth.enforce", "true", "also set aquifer.auth.identities.file"),
        ("aquifer.tls.client.auth", "none", "also set aquifer.auth.identities.file"),
        ("aquifer.tls.client.auth", "required", "also set aquifer.tls.certificate.file"),
    ],
)
def test_a_setting_that_cannot_take_effect_stops_the_start(key, value, remedy):
    with pytest.raises(InvalidConfigurationError, match=remedy) as raised:
        BrokerConfig.parse(MINIMAL | {key: value})
    assert "hidden" not in raised.value.message
