"""A link's login travels without files."""

import pytest
from aquifer_client.kafka.login import check_portable, portable
from aquifer_client.kafka_security import security_arguments
from aquifer_core.cluster_metadata.links import PLAIN_PROPERTIES
from aquifer_core.errors import InvalidConfigurationError
from fixtures.clients.key_stores import PASSWORD, key_store, trust_store
from fixtures.tls_authority import Authority


def test_stores_are_inlined_and_a_key_in_a_trust_store_is_left_out(tmp_path):
    authority = Authority()
    pair, file = authority.issue("link"), tmp_path / "store.pem"
    file.write_bytes(pair.key + pair.certificate + authority.certificate)
    trusting = {"security.protocol": "SSL", "ssl.truststore.location": str(file)}

    plain, mutual = portable(trusting), portable(trusting | {"ssl.keystore.location": str(file)})
    file.unlink()

    assert plain.keys() <= PLAIN_PROPERTIES
    assert "PRIVATE" not in str(plain)
    assert not mutual.keys() <= PLAIN_PROPERTIES
    assert security_arguments(mutual)["ssl_context"].get_ca_certs()


def test_settings_that_only_java_uses_need_no_key_ring():
    given = {"security.protocol": "SSL", "ssl.provider": "SunJSSE", "ssl.key.password": "unused"}
    assert portable(given) == {"security.protocol": "SSL"}


def test_the_stores_for_an_identity_provider_are_inlined_too(tmp_path):
    authority, trust, keys = Authority(), tmp_path / "trust.p12", tmp_path / "keys.p12"
    trust.write_bytes(trust_store(authority))
    keys.write_bytes(key_store(authority.issue("link"), authority))
    given = {
        "security.protocol": "SASL_SSL",
        "sasl.mechanism": "OAUTHBEARER",
        "sasl.oauthbearer.token.endpoint.url": "https://127.0.0.1/token",
        "sasl.jaas.config": f"""Module required clientId="link" clientSecret='a"b'
            ssl.truststore.location="{trust}" ssl.truststore.password="{PASSWORD}"
            ssl.keystore.location="{keys}" ssl.keystore.password="{PASSWORD}";""",
    }

    moved = portable(given)
    trust.unlink()
    keys.unlink()

    login = security_arguments(moved)["sasl_oauth_token_provider"]._login
    assert (login.client_secret, login.trust.pem.encode()) == ('a"b', authority.certificate)
    assert login.identity.key_pem


@pytest.mark.parametrize(
    "properties",
    [
        {"ssl.ca.location": "ca.pem"},
        {"sasl.oauthbearer.token.endpoint.url": "FILE:///token"},
        {"sasl.jaas.config": 'Module required ssl.keystore.location="key.pem";'},
    ],
)
def test_a_manager_reads_no_file_for_a_link(properties):
    with pytest.raises(InvalidConfigurationError, match="names a file"):
        check_portable(properties)
