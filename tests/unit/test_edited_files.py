"""Files as editors save them give the clean file's result, or an error with cause and line."""

import base64
import codecs

import pytest
from aquifer_broker.config.properties import load_broker_config
from aquifer_broker.protocol.listener import key_stores
from aquifer_broker.security.users import read_users
from aquifer_core.config.text import parse_edited_json
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.formats.log_dir.offset_checkpoint import parse_offsets
from aquifer_rpc.process.environment import suspicious_secrets
from aquifer_rpc.tls.files import TlsFiles
from aquifer_storage.adapters.keys.file_key_ring import FileKeyRing
from aquifer_storage.adapters.s3.file_credentials import FileCredentials
from pydantic import SecretStr, create_model

BROKER = "log.retention.hours=87600\nnode.id=1\naquifer.metadata.endpoints=127.0.0.1:1\n"
CREDENTIALS = "[default]\naws_access_key_id = id\naws_secret_access_key = {}\n"
EDITORS = {
    "marked": lambda text: text.encode("utf-8-sig"),
    "ctrl-z": lambda text: text.rstrip().encode() + b"\x1a",
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "cr": lambda text: text.replace("\n", "\r").encode(),
    "padded": lambda text: text.replace("\n", " \t\n  ").encode(),
    "concatenated": lambda text: text.replace("\n", "\n\ufeff").encode(),
}
editors = pytest.mark.parametrize("save", EDITORS.values(), ids=list(EDITORS))


@pytest.fixture
def file(tmp_path):
    def write(content, name="file"):
        (tmp_path / name).write_bytes(content.encode() if isinstance(content, str) else content)
        return tmp_path / name

    return write


@editors
def test_server_properties(file, save):
    config = load_broker_config(file(save(BROKER + "broker.rack=Zürich\n")))
    assert config.log_defaults.retention_ms == 87_600 * 3_600_000
    assert (config.properties["broker.rack"], config.unknown_keys) == ("Zürich", ())


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ('ssl.key.password="hunter2"', "is in quotes"),
        ("remote.log.storage.secret.key=hunter2 # rotated", "followed by a comment"),
        ("log.dirs = '/data'", "is in quotes"),
        ("log.dirs=C:\\users", "malformed"),
        ("\u200blog.retention.ms=-1", "would be ignored"),
        ("log.retention.ms\u00a0=-1", "would be ignored"),
        ("export log.retention.ms=-1", "would be ignored"),
        ("log.retention.ms=7d", "integer"),
        ("listener.security.protocol.map=PLAINTEXT:TELNET", "NAME:PROTOCOL"),
    ],
)
def test_misleading_property_names_cause_and_line(file, line, cause):
    with pytest.raises(InvalidConfigurationError, match=cause) as error:
        load_broker_config(file(BROKER + line))
    assert "line 4" in error.value.message
    assert "hunter2" not in error.value.message


@pytest.mark.parametrize(
    ("written", "value"), [(r"\"a\"", '"a"'), (r"a \#b", "a #b"), ("#a;b'", "#a;b'")]
)
def test_deliberate_special_characters_are_kept(file, written, value):
    assert (
        load_broker_config(file(f"{BROKER}ssl.key.password={written}")).values["ssl.key.password"]
        == value
    )


def test_controller_listener_and_unused_protocols_are_skipped(file):
    config = load_broker_config(
        file(BROKER),
        [
            "listeners=PLAINTEXT://:9092,CONTROLLER://:9093",
            "advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093",
            "controller.listener.names=CONTROLLER",
            "listener.security.protocol.map=CONTROLLER:PLAINTEXT,SASL_SSL:SASL_SSL",
        ],
    )
    assert [each.port for each in config.listeners + config.advertised_listeners] == [9092, 9092]


@editors
def test_credentials(file, save):
    found = FileCredentials(file(save("# Jürgen\n" + CREDENTIALS.format("a#b;%")))).retrieve()
    assert (found.access_key, found.secret_key, found.session_token) == ("id", "a#b;%", None)


@pytest.mark.parametrize(
    "secret",
    ['"hunter2"', "\u201chunter2\u201d", "hunter2 # new", "hunter2 ; new", "hunter2\u200b"],
)
def test_quotes_and_comments_never_become_a_credential(file, secret):
    with pytest.raises(InvalidConfigurationError, match="line 3: the value of aws_secret") as error:
        FileCredentials(file(CREDENTIALS.format(secret)))
    assert "hunter2" not in error.value.message


@editors
def test_password_of_a_key_store(file, save):
    settings = {"aquifer.ssl.keystore.password.file": str(file(save("pä ss\n\n")))}
    assert key_stores._store_password("keystore", settings.get) == "pä ss"


@editors
def test_a_password_keeps_its_code_points(file, save):
    """Clients send a password as it was typed, so a decomposed accent must not be normalized."""
    users = {"a": "пароль€", "b": "pa\u0308ss"}
    assert read_users(file(save("".join(f"{a}={b}\n" for a, b in users.items())))) == users


@pytest.mark.parametrize(("secret", "warnings"), [("a#b", 0), ('"a"', 1), ("a # b", 1), ("a\r", 1)])
def test_secret_from_an_env_file_is_reported(secret, warnings):
    settings = create_model("Settings", key=(SecretStr, ...))(key=secret)
    assert len(list(suspicious_secrets(settings))) == warnings


@editors
async def test_key_ring(file, save):
    ring, key = '{"active": "a",\n"keys": {"a": "key"}}\n', base64.encodebytes(bytes(32)).decode()
    file(key, "key")
    wrapped = await FileKeyRing(file(ring)).wrap(b"k" * 32)
    file(save(key), "key")
    assert await FileKeyRing(file(save(ring))).unwrap(wrapped) == b"k" * 32


@pytest.mark.parametrize(
    ("data", "cause"), [(b"{\n// note\n}", "line 2"), (b'{"a": 1, "a": 2}', "twice")]
)
def test_invalid_json_names_the_cause(data, cause):
    with pytest.raises(ValueError, match=cause):
        parse_edited_json(data)


@pytest.mark.parametrize(
    ("data", "cause"), [("-----BEGIN".encode("utf-16"), "as UTF-8"), (b"\n  -----BEGIN", "line 2")]
)
def test_unusable_pem_names_the_cause(file, data, cause):
    with pytest.raises(InvalidConfigurationError, match=cause):
        TlsFiles(authorities=file(data), certificates=None, key=None, interval_s=1)


def test_checkpoint_edited_on_windows():
    assert parse_offsets(codecs.BOM_UTF8 + b"0\r\n1 \r\nt 0 7\r\n\r\n") == {("t", 0): 7}
