"""A link's login travels without files."""

import pytest
from aquifer_client._kafka.login import check_portable, portable
from aquifer_client.kafka_security import security_arguments
from aquifer_core.cluster_metadata._links import PLAIN_PROPERTIES
from aquifer_core.errors import InvalidConfigurationError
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
