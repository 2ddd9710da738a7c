"""Listeners with the stores that keytool writes."""

import re
import ssl
import subprocess
import tempfile

import pytest
from aquifer_broker.protocol.listener.tls import ListenerTls
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.errors import InvalidConfigurationError
from aquifer_rpc.tls.contexts import new_context
from fixtures.clients.bearer_login import is_served
from fixtures.clients.key_stores import PASSWORD, key_store, trust_store
from fixtures.kafka_wire import KafkaWire
from fixtures.programs import require_program
from fixtures.tls_authority import Authority, TlsFolder

pytestmark = pytest.mark.wide

OURS, OTHER = Authority("ours"), Authority("other")
STORE_PASSWORD, KEY_PASSWORD = "s3cret-of-store", "s3cret-of-key"


def keytool(folder, line):
    command = [require_program("keytool"), *line.split(), "-noprompt"]
    subprocess.run(command, cwd=folder, check=True, capture_output=True, timeout=120)


def stores(keystore, truststore, password=PASSWORD):
    return {
        "ssl.keystore.location": str(keystore),
        "ssl.keystore.password": password,
        "ssl.truststore.location": str(truststore),
        "ssl.truststore.password": password,
        "ssl.client.auth": "required",
    }


def client_of(issuer, folder, trusted=OURS):
    own = TlsFolder(folder / "client").write(trusted, pair=issuer.issue("client"))
    context = new_context(ca_path=own.ca_file)
    context.load_cert_chain(own.certificate_file, own.key_file)
    return context


def shake_hands(client_context, server_context):
    """Raises `ssl.SSLError` if either side refuses the other."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = client_context.wrap_bio(to_client, to_server, server_hostname="127.0.0.1")
    server = server_context.wrap_bio(to_server, to_client, server_side=True)
    for side in (client, server):
        with pytest.raises(ssl.SSLWantReadError):
            side.do_handshake()
    client.do_handshake()
    server.do_handshake()


@pytest.fixture
def values(tmp_path):
    keystore, truststore = tmp_path / "broker.p12", tmp_path / "trust.p12"
    keystore.write_bytes(key_store(OURS.issue(), OURS))
    truststore.write_bytes(trust_store(OURS))
    return stores(keystore, truststore)


@pytest.mark.parametrize("key_password", [STORE_PASSWORD, KEY_PASSWORD], ids=["shared", "own"])
async def test_jks_stores(start_broker, tmp_path, key_password):
    """The key store also has the CA, as in Kafka's manual.

    The type of the trust store is wrong, and its content decides.
    """
    folder = tmp_path / "our stores"
    folder.mkdir()
    (folder / "ca.pem").write_bytes(OURS.certificate)
    (folder / "source.p12").write_bytes(key_store(OURS.issue(), OURS, password=STORE_PASSWORD))
    keytool(
        folder,
        f"-importcert -file ca.pem -keystore trust.jks -storetype JKS -storepass {STORE_PASSWORD}",
    )
    (folder / "broker.jks").write_bytes((folder / "trust.jks").read_bytes())
    keytool(
        folder,
        f"-importkeystore -srckeystore source.p12 -srcstorepass {STORE_PASSWORD} -srcalias client"
        f" -destkeystore broker.jks -deststoretype JKS -deststorepass {STORE_PASSWORD} -destkeypass {key_password}",
    )
    properties = stores(folder / "broker.jks", folder / "trust.jks", STORE_PASSWORD) | {
        "listeners": "SSL://127.0.0.1:0",
        "ssl.key.password": key_password,
        "ssl.keystore.type": "JKS",
        "ssl.truststore.type": "PKCS12",
    }
    for key in ("ssl.keystore.password", "ssl.truststore.password", "ssl.key.password"):
        with pytest.raises(InvalidConfigurationError, match=f"check {key}") as raised:
            ListenerTls((properties | {key: "s3cret-mistyped"}).get)
        assert "s3cret" not in str(raised.value)
    port = (await start_broker(**properties)).port("SSL")
    async with KafkaWire(port, tls=client_of(OURS, tmp_path)) as wire:
        assert await is_served(wire)
        wanted = [{"resource_type": 4, "resource_name": "1", "configuration_keys": None}]
        described = await wire.ask(ApiKey.DESCRIBE_CONFIGS, 4, {"resources": wanted})
        assert "ssl.keystore.password" in str(described)
        assert "s3cret" not in str(described)


@pytest.mark.parametrize("options", ["", "-J-Dkeystore.pkcs12.legacy"], ids=["current", "Java 8"])
def test_stores_that_keytool_creates(tmp_path, options):
    common = f"-storepass {STORE_PASSWORD} {options}"
    (tmp_path / "ca.pem").write_bytes(OURS.certificate)
    keytool(tmp_path, f"-importcert -file ca.pem -keystore trust.p12 {common}")
    keytool(
        tmp_path,
        f"-genkeypair -keyalg RSA -dname CN=broker -ext san=ip:127.0.0.1 -keystore own.p12 {common}",
    )
    tls = ListenerTls(stores(tmp_path / "own.p12", tmp_path / "trust.p12", STORE_PASSWORD).get)
    client = client_of(OURS, tmp_path)
    client.load_verify_locations(cadata=tls.certificate)
    shake_hands(client, tls.context)


async def test_replaced_stores_apply_and_broken_ones_do_not(values, tmp_path):
    password = tmp_path / "password"
    password.write_text(f"{PASSWORD}\n", encoding="utf-8")
    values |= {"ssl.keystore.password": "", "aquifer.ssl.keystore.password.file": str(password)}
    tls, keystore = ListenerTls(values.get), tmp_path / "broker.p12"
    shake_hands(tls.client_context(), tls.context)
    with pytest.raises(ssl.SSLError):
        shake_hands(client_of(OTHER, tmp_path), tls.context)

    renewed = key_store(OTHER.issue(), password="another")
    for content in (renewed[:200], renewed):
        keystore.write_bytes(content)
        await tls.look()
        shake_hands(client_of(OURS, tmp_path), tls.context)
    password.write_text("another")
    (tmp_path / "trust.p12").write_bytes(trust_store(OTHER))
    await tls.look()
    shake_hands(client_of(OTHER, tmp_path, trusted=OTHER), tls.context)
    shake_hands(tls.client_context(), tls.context)


def test_one_store_may_be_pem(values, tmp_path):
    pair, pem = OURS.issue(), tmp_path / "both.pem"
    pem.write_bytes(pair.key + pair.certificate + OURS.certificate)
    for key in ("ssl.keystore.location", "ssl.truststore.location"):
        tls = ListenerTls((values | {key: str(pem)}).get)
        shake_hands(tls.client_context(), tls.context)


def test_the_key_reaches_the_disk_only_encrypted_and_briefly(values, tmp_path, monkeypatch):
    scratch, loaded, load = tmp_path / "scratch", [], ssl.SSLContext.load_cert_chain
    scratch.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(scratch))

    def watched(context, *arguments, **options):
        loaded.extend(each.read_text() for each in scratch.iterdir())
        load(context, *arguments, **options)

    monkeypatch.setattr(ssl.SSLContext, "load_cert_chain", watched)
    ListenerTls(values.get)
    assert set(re.findall("BEGIN (.*KEY)", "".join(loaded))) == {"ENCRYPTED PRIVATE KEY"}
    assert not list(scratch.iterdir())


@pytest.mark.parametrize(
    ("key", "value", "named"),
    [
        ("ssl.keystore.password", "s3cret", "check ssl.keystore.password"),
        ("ssl.truststore.password", "", "check ssl.truststore.password"),
        ("ssl.keystore.location", "trust.p12", "has no key with a certificate"),
        ("ssl.key.password", "s3cret", "remove ssl.key.password"),
        ("aquifer.ssl.key.location", "trust.p12", "aquifer.ssl.key.location"),
        ("aquifer.ssl.keystore.password.file", "trust.p12", "remove one"),
    ],
)
def test_a_wrong_setting_is_named_without_its_secret(values, tmp_path, key, value, named):
    value = str(tmp_path / value) if value.endswith(".p12") else value
    with pytest.raises(InvalidConfigurationError, match=named) as raised:
        ListenerTls((values | {key: value}).get)
    assert "s3cret" not in str(raised.value)
