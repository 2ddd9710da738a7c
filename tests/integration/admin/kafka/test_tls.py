"""The stores and TLS settings of Java's client, in real handshakes of aiokafka and librdkafka."""

import asyncio
import ssl
import subprocess

import pytest
from aquifer_admin.kafka.settings import Security
from confluent_kafka import Producer
from fixtures.clients.kafka_clients import create_topic, in_thread
from fixtures.clients.key_stores import PASSWORD, encrypted_key, key_store, trust_store
from fixtures.closed_port import CLOSED_ADDRESS
from fixtures.polling import eventually
from fixtures.programs import require_program
from fixtures.tls_authority import Authority, Pair, TlsFolder


def keytool(folder, line):
    command = [require_program("keytool"), *line.split(), "-noprompt"]
    subprocess.run(command, cwd=folder, check=True, capture_output=True)


def continued(pem):
    return "\\\n  ".join(pem.decode().splitlines())


async def test_mutual_tls_with_each_kind_of_store(piped_command, start_broker, tmp_path):
    """Each command finds the brokers with aiokafka, and then moves records with librdkafka."""
    ours, other, aquifer = Authority("ours"), Authority("other"), piped_command
    server, client = ours.issue(), ours.issue("client")
    (tmp_path / "ca.pem").write_bytes(ours.certificate)
    (tmp_path / "broker.pem").write_bytes(server.key + server.certificate)
    (tmp_path / "ascii.p12").write_bytes(key_store(client, ours, password="of-store"))
    keytool(tmp_path, "-importcert -file ca.pem -keystore t.jks -storetype JKS -storepass of-store")
    keytool(
        tmp_path,
        "-importkeystore -srckeystore ascii.p12 -srcstorepass of-store -srcalias client"
        " -destkeystore k.jks -deststoretype JKS -deststorepass of-store -destkeypass of-key",
    )
    broker = await start_broker(
        listeners="PLAINTEXT://127.0.0.1:0,SSL://127.0.0.1:0",
        ssl_keystore_location=str(tmp_path / "broker.pem"),
        ssl_truststore_location=str(tmp_path / "ca.pem"),
        ssl_client_auth="required",
    )
    await in_thread(create_topic, f"127.0.0.1:{broker.port('PLAINTEXT')}", "t", 1)

    def config(text):
        start = f"bootstrap.servers=127.0.0.1:{broker.port('SSL')}\nsecurity.protocol=SSL\n"
        return "--command-config", aquifer.file((start + text).encode())

    jks = config(f"""
        ssl.truststore.location={tmp_path}/t.jks
        ssl.keystore.location={tmp_path}/k.jks
        ssl.keystore.password=of-store
        ssl.key.password=of-key
        ssl.enabled.protocols=TLSv1.3
    """)
    pkcs12 = config(f"""
        ssl.truststore.location={aquifer.file(trust_store(other, ours))}
        ssl.truststore.password={PASSWORD}
        ssl.keystore.location={aquifer.file(key_store(client, ours))}
        ssl.keystore.password={PASSWORD}
        ssl.cipher.suites=TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384
    """)
    text = config(f"""
        ssl.truststore.certificates={continued(other.certificate + ours.certificate)}
        ssl.keystore.certificate.chain={continued(client.certificate)}
        ssl.keystore.key={continued(encrypted_key(client))}
        ssl.key.password={PASSWORD}
    """)
    await aquifer.out("produce", "t", aquifer.file(b"a\n"), *jks)
    for each in (pkcs12, text):
        assert await aquifer.out("consume", "t", *each) == b"a\n"
    for key in ("ssl.keystore.password", "ssl.key.password"):
        assert f"check {key}" in await aquifer.error("consume", "t", *jks, f"--property={key}=x")
    untrusted = config(f"ssl.truststore.certificates={continued(other.certificate)}")
    assert "not trusted" in await aquifer.error("consume", "t", *untrusted)
    # It gets past Kafka, to the metadata service.
    assert "metadata at" in await aquifer.error(
        "metadata", "export", *jks, f"--metadata={CLOSED_ADDRESS}"
    )


async def is_accepted_by_librdkafka(security, context):
    """Whether it completes a handshake with a server that has the context."""
    accepted, errors = [], []

    def accept(_, writer):
        accepted.append(writer)
        writer.close()

    async with await asyncio.start_server(accept, "127.0.0.1", 0, ssl=context) as server:
        host, port = server.sockets[0].getsockname()
        own = {"bootstrap.servers": f"{host}:{port}", "error_cb": errors.append, "log_level": 0}
        with Producer(security.librdkafka() | own) as producer:
            await eventually(lambda: producer.poll(0) or accepted or errors)
    return bool(accepted)


@pytest.mark.parametrize("enabled", ["TLSv1.2,TLSv1.3", "TLSv1.3"])
async def test_neither_client_falls_back_to_a_disabled_version(tls_authority, enabled):
    tls_authority.server.maximum_version = ssl.TLSVersion.TLSv1_2
    trust = {"ssl.truststore.location": str(tls_authority.ca_file)}
    security = Security(trust | {"ssl.enabled.protocols": enabled}, None)
    assert await is_accepted_by_librdkafka(security, tls_authority.server) == ("TLSv1.2" in enabled)
    context = security.aiokafka["ssl_context"]
    assert (context.minimum_version <= ssl.TLSVersion.TLSv1_2) == ("TLSv1.2" in enabled)


@pytest.mark.parametrize("form", ["location", "certificates"])
@pytest.mark.parametrize("trusted", ["root", "issuing", "sibling", "impostor", "stranger root"])
async def test_librdkafka_ends_a_chain_at_any_trusted_ca_but_no_other(tmp_path, form, trusted):
    root = Authority("root")
    cas = {name: Authority(name, parent=root) for name in ("issuing", "sibling")}
    cas |= {"root": root, "impostor": Authority("issuing", parent=Authority("root"))}
    cas["stranger"] = Authority("stranger", parent=Authority("other"))
    pair = cas["issuing"].issue()
    chain = Pair(pair.certificate + cas["issuing"].certificate, pair.key)
    folder = TlsFolder(tmp_path).write(*(cas[name] for name in trusted.split()), pair=chain)
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(folder.certificate_file, folder.key_file)
    store = str(folder.ca_file) if form == "location" else folder.ca_file.read_text()
    security = Security({f"ssl.truststore.{form}": store}, None)
    is_trusted = trusted not in ("sibling", "impostor")
    assert await is_accepted_by_librdkafka(security, server) == is_trusted
