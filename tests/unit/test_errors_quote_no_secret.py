"""Every reader of secrets gets malformed input. Neither its error nor a cause of it shows the secret."""

import asyncio
import traceback
from pathlib import Path

import pytest
from aquifer_admin.costs.prices import load_prices
from aquifer_admin.kafka.properties_file import read_properties
from aquifer_broker.__main__ import main as broker_main
from aquifer_broker.config.properties import load_broker_config
from aquifer_broker.protocol.listener.key_stores import read_key_stores
from aquifer_broker.security.users import read_users
from aquifer_client.kafka_security import security_arguments
from aquifer_client.kafka_tls import stores
from aquifer_core.errors import AquiferError
from aquifer_core.formats.log_dir.properties import parse_properties
from aquifer_manager.settings import RoleSettings
from aquifer_metadata.adapters.postgres.engine.dsn import connection_parameters
from aquifer_metadata.settings import DatabaseSettings
from aquifer_rpc.auth.identities import Identities
from aquifer_rpc.auth.tokens import TokenFile
from aquifer_rpc.process.config_providers import ConfigProviders
from aquifer_rpc.settings import TelemetrySettings
from aquifer_rpc.telemetry.variables import destination
from aquifer_rpc.tls.files import TlsFiles
from aquifer_standalone.demo.dataset import load_lines
from aquifer_standalone.readiness import S3Target
from aquifer_standalone.security.credentials import Credentials
from aquifer_storage.adapters.cloud import gcs
from aquifer_storage.adapters.keys.file_key_ring import FileKeyRing
from aquifer_storage.adapters.limits_file import LimitsFile
from aquifer_storage.adapters.s3.aws_credentials import aws_provider
from aquifer_storage.adapters.s3.client import S3Client, S3Options
from aquifer_storage.adapters.s3.file_credentials import FileCredentials
from aquifer_storage.domain.limits.work_limits import WorkLimits

SECRET = "Tr0ub4dor"
KEY = SECRET * 4 + "abcdefg="
PEM = f"-----BEGIN PRIVATE KEY-----\n{SECRET}\n-----END PRIVATE KEY-----"
BROKER = "node.id=1\naquifer.metadata.endpoints=127.0.0.1:1\n"
SASL = "listeners=SASL_PLAINTEXT://127.0.0.1:0\nsasl.enabled.mechanisms=PLAIN\n"
JAAS = (
    f"{SASL}listener.name.sasl_plaintext.plain.sasl.jaas.config="
    "org.apache.kafka.common.security.plain.PlainLoginModule required"
)


def refusal(read, *arguments) -> str:
    with pytest.raises((AquiferError, ValueError)) as caught:
        read(*arguments)
    assert SECRET not in "".join(traceback.format_exception(caught.value))
    return str(caught.value)


def standalone_users(file: Path) -> str:
    credentials = Credentials(file.parent)
    credentials.users_file.write_bytes(file.read_bytes())
    return credentials.password("admin")


READERS = {
    "users": read_users,
    "standalone users": standalone_users,
    "properties": lambda file: parse_properties(file.read_bytes(), str(file)),
    "token": lambda file: TokenFile(file, 1),
    "identities": Identities.read,
    "TLS": lambda file: TlsFiles(authorities=None, certificates=file, key=file, interval_s=1),
    "key ring": lambda file: asyncio.run(FileKeyRing(file).check()),
    "AWS": FileCredentials,
    "limits": lambda file: asyncio.run(LimitsFile(file, WorkLimits()).reload()),
}


@pytest.mark.parametrize("reader", READERS)
@pytest.mark.parametrize(
    "content",
    [
        f"admin=a\nalice-{SECRET}\n".encode(),
        f"alice=\\u12{SECRET}\n".encode(),
        f'"{SECRET}"\n'.encode(),
        f"alice={SECRET}\n".encode("utf-16")[:-1],
    ],
    ids=["no separator", "escape", "quotes", "truncated"],
)
def test_a_malformed_file_is_named(tmp_path, reader, content):
    (tmp_path / "file").write_bytes(content)
    assert str(tmp_path) in refusal(READERS[reader], tmp_path / "file")


def key_of_a_ring(file: Path) -> None:
    (ring := file.with_name("ring")).write_text('{"active": "a", "keys": {"a": "file"}}')
    asyncio.run(FileKeyRing(ring).check())


def store_password(file: Path) -> None:
    (store := file.with_name("store.p12")).write_bytes(b"0")
    read_key_stores(store, store, None, {"aquifer.ssl.keystore.password.file": str(file)}.get)


def client_key(file: Path) -> None:
    (chain := file.with_name("chain.pem")).write_text("-----BEGIN CERTIFICATE-----")
    stores.Identity.take({stores.KEYSTORE: str(chain), stores.KEY_FILE: str(file)})


TYPED_FILES = {name: read for name, read in READERS.items() if name != "properties"} | {
    "server.properties": load_broker_config,
    "client properties": read_properties,
    "config provider": lambda file: ConfigProviders(
        {
            "config.providers": "dir",
            "config.providers.dir.class": "org.apache.kafka.common.config.provider.DirectoryConfigProvider",
        }
    ).resolve("ssl.key.password", f"${{dir:{file.parent}:file}}"),
    "key of a ring": key_of_a_ring,
    "store password": store_password,
    "client trust": lambda file: stores.Trust.take({stores.TRUSTSTORE: str(file)}),
    "client key": client_key,
    "GCS": gcs._file_credentials,
    "prices": load_prices,
    "demo": load_lines,
}


@pytest.mark.parametrize("reader", TYPED_FILES)
def test_another_encoding_is_refused_with_the_remedy(tmp_path_factory, reader):
    file = tmp_path_factory.mktemp("in") / "file"
    for encoding in ("cp1251", "utf-16", "utf-16-le", "utf-16-be", "utf-32"):
        file.write_bytes(f"-----BEGIN {SECRET}\r\nalice=пароль\r\n".encode(encoding))
        message = refusal(TYPED_FILES[reader], file)
        line = 2 if encoding == "cp1251" else 1
        assert f"line {line} is not UTF-8 text; save the file as UTF-8" in message
        assert str(file.parent) in message


@pytest.mark.parametrize("reader", ["token", "identities", "TLS", "key ring"])
@pytest.mark.parametrize("secret", [KEY, PEM], ids=["base64", "PEM"])
def test_a_secret_in_place_of_its_file(reader, secret):
    assert "cannot be read" in refusal(READERS[reader], Path(secret))


@pytest.mark.parametrize(
    ("reader", "content"),
    [
        ("key ring", f'{{"active": "a", "keys": {{"a": "{KEY}"}}}}'),
        ("key ring", f'{{"active": "{KEY}", "keys": {{}}}}'),
        ("key ring", f'{{"active": "a", "keys": {{"a": "file"}}, "note": "{SECRET}"}}'),
        ("limits", f'{{"password": "{SECRET}"}}'),
        ("AWS", f'[default]\naws_access_key_id=a\naws_secret_access_key="{SECRET}"'),
        ("AWS", f"[default]\naws_secret_access_key {SECRET}"),
        ("users", f"alice={SECRET}\\ud800"),
    ],
)
def test_a_secret_in_the_wrong_place_of_a_file(tmp_path, reader, content):
    (tmp_path / "file").write_text(content)
    assert str(tmp_path) in refusal(READERS[reader], tmp_path / "file")


@pytest.mark.parametrize(
    "lines",
    [
        f'{JAAS} user_alice="{SECRET}"',
        f'{JAAS} user_alice="{SECRET};',
        f'{JAAS} {SECRET}="a";',
        f'ssl.key.password="{SECRET}"',
        f"num.partitions=3\\\nssl.key.password={SECRET}",
        f"{SASL}sasl.jaas.config-{SECRET}:more",
    ],
)
def test_broker_properties_are_refused_by_line(tmp_path, lines):
    (tmp_path / "file").write_text(BROKER + lines)
    assert ": line " in refusal(load_broker_config, tmp_path / "file")


def test_unknown_broker_keys_are_logged_without_secrets(tmp_path):
    lines = f"{SECRET}\nssl.key.password-{SECRET}\nssl.key.password{SECRET}=a\nlog.typo=\n"
    (tmp_path / "file").write_text(BROKER + lines)
    config = load_broker_config(tmp_path / "file")
    assert config.unknown_keys == (
        "[hidden] in line 3",
        "[hidden] in line 4",
        "ssl.key.password[hidden]",
        "log.typo",
    )
    assert SECRET not in repr(config)


@pytest.mark.parametrize("override", [[f"ssl.key.password:{SECRET}"], ["ssl.key.password", SECRET]])
def test_broker_overrides(tmp_path, capsys, monkeypatch, override):
    monkeypatch.setattr("aquifer_broker.__main__.keep_freed_memory", lambda: None)
    (tmp_path / "file").write_text(BROKER)
    with pytest.raises(SystemExit, match="2"):
        broker_main([str(tmp_path / "file"), "--override", *override])
    assert SECRET not in capsys.readouterr().err


@pytest.mark.parametrize(
    "dsn",
    [
        f"postgresql://alice:p@{SECRET}@host/db",
        f"postgresql://alice:password@a?{SECRET}=x@host/db",
        f"postgresql://alice:p@{SECRET}/x@host/db",
        f"postgresql://alice:{SECRET}@[::1/db",
        f"postgresql://host/db?password=a&{SECRET}=b",
        f"mysql://alice:{SECRET}@host/db",
        f"host=h password=two {SECRET}",
    ],
)
def test_dsns(dsn):
    assert "DSN is invalid" in refusal(connection_parameters, dsn, 1)


def test_urls_with_passwords():
    url = f"https://alice:{SECRET}@127.0.0.1"
    assert "collector" in refusal(destination, TelemetrySettings(otlp_endpoint=url), "TRACES")
    assert refusal(S3Client, S3Options(endpoint=url, bucket="b", access_key="a", secret_key="s"))


def test_kafka_client_properties():
    properties = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN"}
    properties["sasl.jaas.config"] = f'Module required password="{SECRET}'
    assert "sasl.jaas.config" in refusal(security_arguments, properties)


def test_container_token(monkeypatch):
    monkeypatch.delenv("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", raising=False)
    monkeypatch.setenv("AWS_CONTAINER_AUTHORIZATION_TOKEN", f"{SECRET}\nmore")
    assert "one line" in refusal(aws_provider("container", "http://127.0.0.1:1").retrieve)


def test_validation_errors_of_settings():
    assert "dns" in refusal(DatabaseSettings.model_validate, {"dns": SECRET})


def test_reprs():
    values = (
        S3Options(endpoint="e", bucket="b", access_key="a", secret_key=SECRET),
        S3Target(endpoint="e", access_key="a", secret_key=SECRET),
        RoleSettings(class_name="c", properties={"s3.secret.key": SECRET}),
        DatabaseSettings(dsn=SECRET),
    )
    assert SECRET not in repr(values)
