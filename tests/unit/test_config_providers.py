"""Kafka's config providers and backslashes, in a broker node's file and in that of `--command-config`."""

import pytest
from aquifer_admin.kafka.settings import ClientSettings
from aquifer_broker.config.properties import load_broker_config, load_properties
from aquifer_core.errors import InvalidConfigurationError

PACKAGE = "org.apache.kafka.common.config.provider"
PROVIDERS = f"""config.providers=env, Files,dir,vault
config.providers.env.class={PACKAGE}.EnvVarConfigProvider
config.providers.env.param.allowlist.pattern=KAFKA_.*
config.providers.Files.class={PACKAGE}.FileConfigProvider
config.providers.Files.param.allowed.paths=FOLDER
config.providers.dir.class={PACKAGE}.DirectoryConfigProvider
config.providers.vault.class=org.example.VaultProvider
"""
BROKER = "node.id=1\naquifer.metadata.endpoints=127.0.0.1:1\n"
KEY = "ssl.key.password"


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.setenv("KAFKA_WORD", "hunter2")
    monkeypatch.setenv("OTHER_WORD", "hunter2")
    (tmp_path / "words").write_text(
        "key=old\nkey=hunter2\nnested=${env:x}\nlossy=hunter2\\d\n"
        'quoted="hunter2"\nnoted=hunter2 # new\nescaped=\\"a\\"\n'
    )
    (tmp_path / "secret").write_text("hunter2\n")

    def write(text):
        (tmp_path / "file").write_text((PROVIDERS + text).replace("FOLDER", str(tmp_path)))
        return tmp_path / "file"

    return write


@pytest.fixture(params=["broker", "command"])
def read(request, file):
    if request.param == "broker":
        return lambda value: load_broker_config(file(f"{BROKER}{KEY}={value}")).values[KEY]
    return lambda value: ClientSettings.read(None, file(f"{KEY}={value}")).security[KEY]


@pytest.mark.parametrize(
    ("written", "value"),
    [
        ("${env:KAFKA_WORD}", "hunter2"),
        ("${Files:FOLDER/words:key}", "hunter2"),
        ("a${dir:FOLDER:secret}b${env:KAFKA_WORD}", "ahunter2bhunter2"),
        ("${Files:FOLDER/words:nested}", "${env:x}"),
        ("${Files:FOLDER/words:escaped}", '"a"'),
        ("${word}$1{a:b}", "${word}$1{a:b}"),
    ],
)
def test_a_placeholder_is_replaced(read, written, value):
    assert read(written) == value


@pytest.mark.parametrize(
    ("written", "cause"),
    [
        ("${file:hunter2}", "add file to config.providers"),
        ("${vault:a:b}", "org.example.VaultProvider is Java code"),
        ("${env:OTHER_WORD}", "allowlist.pattern does not match"),
        ("${env:KAFKA_UNSET}", "no such variable"),
        ("${env:KAFKA_WORD:-default}", "no path or default"),
        ("${Files:key}", "needs a path"),
        ("${Files:FOLDER/../words:key}", "is outside"),
        ("${Files:FOLDER/none:key}", "cannot be read"),
        ("${Files:FOLDER/words:none}", "no such key"),
        ("${Files:FOLDER/words:lossy}", "line 4 of the file, .* would lose a backslash"),
        ("${Files:FOLDER/words:quoted}", "line 5 of the file, .* is in quotes"),
        ("${Files:FOLDER/words:noted}", "line 6 of the file, .* is followed by a comment"),
        ("${dir:FOLDER:../secret}", "not the name of a file"),
    ],
)
def test_a_placeholder_without_a_value_is_named(read, written, cause):
    with pytest.raises(
        InvalidConfigurationError, match=f"{KEY} has .* placeholder.*{cause}"
    ) as error:
        read(written)
    assert "hunter2" not in error.value.message


def test_only_values_that_are_used_need_a_provider(file):
    config = load_broker_config(file(BROKER + "other.tool.key=${vault:a:b}"))
    assert config.unknown_keys == ("other.tool.key",)
    unused = (
        "security.protocol=SSL\nsasl.jaas.config=${vault:a:b}\nbasic.auth.user.info=${vault:a:b}"
    )
    settings = ClientSettings.read("host:1", file(unused + "\nbootstrap.servers=${vault:a:b}"))
    assert (settings.security, settings.tuning) == ({"security.protocol": "SSL"}, {})


def test_an_invalid_provided_value_is_shown_as_its_placeholder(file):
    with pytest.raises(
        InvalidConfigurationError, match=r"num.partitions='\$\{env:KAFKA_WORD"
    ) as error:
        load_broker_config(file(BROKER), ["num.partitions=${env:KAFKA_WORD}"])
    assert "hunter2" not in f"{error.value.message} {error.value.metadata}"


@pytest.mark.parametrize(
    "line",
    [
        r"aquifer.read.replica.topics=logs-\d+",
        r"aquifer.read.replica.topics=orders\.eu",
        r"ssl.principal.mapping.rules=RULE:^CN=(.*)\.example$/$1/",
        r"listener.name.a.ssl.principal.mapping.rules=RULE:^CN=(\w+)$/$1/",
        r"config.providers.env.param.allowlist.pattern=\w+",
        r"log.dirs=D:\data",
        r"log.dirs=D:\temp\new",
    ],
)
def test_a_backslash_that_would_be_dropped_is_refused(file, line):
    with pytest.raises(InvalidConfigurationError, match=r"line 8: .* would lose a backslash"):
        load_properties(file(line))


@pytest.mark.parametrize(
    ("key", "written", "value"),
    [
        ("aquifer.read.replica.topics", "a\\\\.b|\\\n  logs\\-\\\\d", r"a\.b|logs-\d"),
        ("ssl.principal.mapping.rules", r"RULE\:^CN\=(.*)$/$1/", "RULE:^CN=(.*)$/$1/"),
        (KEY, r"a\.\$\u00e4\nb", "a.$ä\nb"),
        ("other.tool.pattern", r"\d", "d"),
    ],
)
def test_harmless_escapes_are_read_as_in_java(file, key, written, value):
    assert load_properties(file(f"{key}={written}"))[key] == value
