"""Client properties, and the options that are refused before any connection is made."""

import pytest
from aquifer_admin import cli
from aquifer_admin.kafka.settings import ClientSettings, Security
from aquifer_core.errors import InvalidConfigurationError
from aquifer_rpc.settings import TlsClientSettings

LOGIN = {"sasl.mechanism": "PLAIN", "sasl.username": "alice", "sasl.password": "Tr0ub4dor"}


def test_a_file_of_the_java_tools_configures_librdkafka(tmp_path, tls_authority):
    file = tmp_path / "client.properties"
    text = f"""# saved on Windows
        bootstrap.servers=SASL_SSL://a:1, [::1]:2
        security.protocol=SASL_SSL
        ssl.truststore.type=PEM
        ssl.truststore.location={tls_authority.ca_file}
        sasl.mechanism=SCRAM-SHA-512
        sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \\
            username="alice" password="pä ss#";
        client.id=saved
    """
    file.write_text(text, encoding="utf-16", newline="\r\n")
    settings = ClientSettings.read(None, file, ["client.id=typed"])
    assert settings.bootstrap == (("a", 1), ("::1", 2))
    assert settings.tuning == {"client.id": "typed"}
    assert Security(settings.security, None).librdkafka() == {
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": str(tls_authority.ca_file),
        "ssl.endpoint.identification.algorithm": "https",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": "alice",
        "sasl.password": "pä ss#",
    }
    other = ClientSettings.read("b:3", file, ["security.protocol=plaintext"])
    assert other.bootstrap == (("b", 3),)
    assert Security(other.security, None).librdkafka() == {"security.protocol": "PLAINTEXT"}


@pytest.mark.parametrize(
    ("properties", "has_tls", "listener", "protocol"),
    [
        ({}, False, "CLIENT", "PLAINTEXT"),
        ({}, True, "CLIENT", "SSL"),
        ({}, True, "PLAINTEXT", "PLAINTEXT"),
        (LOGIN, False, "PLAINTEXT", "SASL_SSL"),
        (LOGIN | {"security.protocol": "sasl_plaintext"}, True, "", "SASL_PLAINTEXT"),
    ],
)
def test_the_protocol(tls_authority, properties, has_tls, listener, protocol):
    tls = TlsClientSettings(ca_file=tls_authority.ca_file) if has_tls else None
    found = Security(properties, tls, listener).librdkafka()
    assert found["security.protocol"] == protocol
    assert ("ssl.ca.location" in found) == (has_tls and protocol.endswith("SSL"))


@pytest.mark.parametrize(
    "line",
    [
        "Tr0ub4dor",
        "sasl.password Tr0ub4dor",
        'sasl.password="Tr0ub4dor"',
        "sasl.password=Tr0ub4dor # mine",
        r"sasl.password=Tr0ub4dor\x",
    ],
)
def test_a_line_that_would_be_misread_is_named_and_not_quoted(tmp_path, line):
    (file := tmp_path / "client.properties").write_text(f"sasl.username=alice\n{line}\n")
    with pytest.raises(InvalidConfigurationError, match="line 2") as raised:
        ClientSettings.read(None, file)
    assert "Tr0ub4dor" not in raised.value.message


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("produce t --key a --key-separator :", "cannot be used together"),
        ("produce t --key-separator=", "--key-separator"),
        ("produce t --encoding base64", "unknown encoding"),
        ("produce t --encoding=", "unknown encoding"),
        ("produce t --header x", "KEY=VALUE"),
        ("produce t no-such-file", "no-such-file: No such file"),
        ("produce t .", ".: Is a directory"),
        ("consume t --offset 1h", "--since"),
        ("consume t --offset 0 --since 1h", "cannot be used together"),
        ("consume t --group g --offset 0", "cannot be used together"),
        ("consume t --bootstrap localhost", "host:port"),
        ("consume t --bootstrap localhost:70000", "host:port"),
        ("consume t --command-config no-such-file", "No such file"),
        ("groups list --property linger.ms=1", "no effect"),
        ("groups reset g", "give one of"),
        ("groups reset g --to-offset 0 --to-latest", "cannot be used together"),
        ("groups reset g --to-latest --dry-run --apply", "cannot be used together"),
    ],
)
def test_wrong_options(capsys, arguments, message):
    assert cli.main([*arguments.split(), "--metadata", "127.0.0.1:1"]) in (1, 2)
    out, err = capsys.readouterr()
    assert (out, err.count("\n")) == ("", 1)
    assert message in err
