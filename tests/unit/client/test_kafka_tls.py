"""Kafka's `ssl.` properties, as an SSL context and for librdkafka."""

import ssl
import tempfile
import traceback
from pathlib import Path

import pytest
from aquifer_client.kafka_security import librdkafka_security, security_arguments
from aquifer_core.errors import InvalidConfigurationError
from confluent_kafka import Producer
from cryptography.hazmat.primitives.serialization import PrivateFormat
from fixtures.clients.key_stores import PASSWORD, encrypted_key, key_store, trust_store
from fixtures.tls_authority import Authority

OURS, OTHER = Authority("ours"), Authority("other")
PAIR = OURS.issue()
CAS = OTHER.certificate + OURS.certificate
TRUST = {"truststore.location": "trust.p12", "truststore.password": PASSWORD}
KEYS = {"keystore.location": "keys.p12", "keystore.password": PASSWORD}
CHAIN = {"keystore.certificate.chain": PAIR.certificate.decode()}
ENCRYPTED = encrypted_key(PAIR).decode()
FILES = {
    "trust.p12": trust_store(OTHER, OURS),
    "keys.p12": key_store(PAIR, OTHER, OURS),
    "trust.pem": CAS,
    "keys.pem": encrypted_key(PAIR) + PAIR.certificate,
    "old.jceks": bytes.fromhex("cececece00000002"),
    "cut.jks": bytes.fromhex("feedfeed00000002") + b"\xff" * 30,
    "empty.jks": bytes.fromhex("feedfeed00000002") + bytes(24),
}


@pytest.fixture(autouse=True)
def _stores(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    for name, data in FILES.items():
        Path(name).write_bytes(data)
    yield
    assert {each.name for each in tmp_path.iterdir()} == FILES.keys()


def tls(properties):
    return {"security.protocol": "SSL"} | {f"ssl.{key}": each for key, each in properties.items()}


@pytest.mark.parametrize(
    "properties",
    [
        TRUST | KEYS | {"truststore.type": "JKS", "keystore.type": "pkcs12"},
        {"ca.location": "trust.pem", "keystore.location": "keys.pem", "key.password": PASSWORD},
        TRUST | CHAIN | {"keystore.key": PAIR.key.decode().replace("\n", " ")},
        TRUST | CHAIN | {"keystore.key": ENCRYPTED.replace("\n", ""), "key.password": PASSWORD},
        CHAIN
        | {
            "truststore.certificates": CAS.decode().replace("\n", ""),
            "key.pem": encrypted_key(PAIR, PrivateFormat.TraditionalOpenSSL).decode(),
            "key.password": PASSWORD,
        },
    ],
    ids=["PKCS12", "PEM files", "joined lines", "encrypted text", "traditional key"],
)
def test_both_clients_load_the_stores(properties):
    assert len(security_arguments(tls(properties))["ssl_context"].get_ca_certs()) == 2
    Producer(librdkafka_security(tls(properties)) | {"log_level": 0})


def test_a_chain_has_only_the_issuers_of_the_key():
    found = librdkafka_security(tls(KEYS))
    assert found["ssl.certificate.pem"].encode() == PAIR.certificate + OURS.certificate
    assert "ENCRYPTED" in found["ssl.key.pem"]


def test_cipher_suites_have_the_names_of_java():
    suites = "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256, TLS_RSA_WITH_AES_256_CBC_SHA256"
    properties = tls({"cipher.suites": suites, "protocol": "TLSv1.2", "provider": "SunJSSE"})
    names = ["ECDHE-RSA-CHACHA20-POLY1305", "AES256-SHA256"]
    context = security_arguments(properties)["ssl_context"]
    assert [
        each["name"] for each in context.get_ciphers() if each["protocol"] != "TLSv1.3"
    ] == names
    assert context.maximum_version is ssl.TLSVersion.TLSv1_2
    assert librdkafka_security(properties)["ssl.cipher.suites"] == ":".join(names)


@pytest.mark.parametrize(
    ("properties", "message"),
    [
        (TRUST | {"truststore.password": PASSWORD + "x"}, "check ssl.truststore.password"),
        (KEYS | {"keystore.password": ""}, "check ssl.keystore.password"),
        (KEYS | {"keystore.location": "trust.p12"}, "has no key"),
        ({"truststore.location": "cut.jks"}, "cannot be opened"),
        ({"truststore.location": "empty.jks"}, "has no certificate"),
        ({"truststore.location": "old.jceks"}, "keytool -importkeystore -srckeystore old.jceks"),
        ({"truststore.location": "missing"}, "No such file"),
        ({"truststore.certificates": "-----BEGIN CERTIFICATE-----"}, "no valid certificate"),
        (TRUST | {"truststore.certificates": CAS.decode()}, "remove one"),
        ({"keystore.location": PAIR.key.decode()}, "cannot be loaded"),
        ({"keystore.location": "keys.pem"}, "check ssl.key.password"),
        (CHAIN, "needs a key"),
        (CHAIN | {"keystore.key": ENCRYPTED}, "check ssl.key.password"),
        (CHAIN | {"keystore.key": OURS.issue().key.decode()}, "belongs to the first certificate"),
        ({"enabled.protocols": "TLSv1.1"}, "must list"),
        ({"cipher.suites": "TLS_AES_256_GCM_SHA384"}, "always offers"),
        ({"cipher.suites": "TLS_AES_128_GCM_SHA265"}, "unknown suite"),
        ({"crl.location": "trust.pem"}, "not supported"),
    ],
)
def test_a_mistake_has_a_remedy_and_no_secret(properties, message):
    with pytest.raises(InvalidConfigurationError, match=message) as raised:
        security_arguments(tls(properties))
    text = "".join(traceback.format_exception(raised.value))
    assert PASSWORD not in text
    assert PAIR.key.decode().splitlines()[1] not in text


def test_librdkafka_keeps_what_only_it_supports():
    own = {
        "security.protocol": "SASL_SSL",
        "sasl.mechanism": "GSSAPI",
        "sasl.kerberos.service.name": "kafka",
        "ssl.ca.location": ".",
        "ssl.crl.location": "trust.pem",
        "ssl.cipher.suites": "HIGH:!aNULL",
        "ssl.endpoint.identification.algorithm": "none",
    }
    assert librdkafka_security(own | {"sasl.login.refresh.buffer.seconds": "300"}) == own
    del own["security.protocol"]
    assert librdkafka_security(own) == {"security.protocol": "PLAINTEXT"}
