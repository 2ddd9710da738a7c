"""Client properties, and the options that are refused before any connection is made."""

from functools import partial

import pytest
from aquifer_admin import cli
from aquifer_admin.kafka.clients import create_client
from aquifer_admin.kafka.properties_file import read_properties
from aquifer_admin.kafka.settings import ClientSettings, Security
from aquifer_core.errors import AquiferError, InvalidConfigurationError
from aquifer_rpc.settings import TlsClientSettings
from confluent_kafka import Producer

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
    file.write_text(text, encoding="utf-8-sig", newline="\r\n")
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


def test_the_tls_options_do_not_replace_stores_in_properties(tls_authority):
    files = {"certificate_file": tls_authority.certificate_file, "key_file": tls_authority.key_file}
    own = {
        "ssl.truststore.certificates": tls_authority.ca_file.read_text(),
        "ssl.keystore.certificate.chain": tls_authority.certificate_file.read_text(),
        "ssl.keystore.key": tls_authority.key_file.read_text(),
    }
    found = Security(own, TlsClientSettings(ca_file=tls_authority.ca_file, **files)).librdkafka()
    assert not [key for key in found if key.endswith(".location")]


@pytest.mark.parametrize(
    "line",
    [
        "Tr0ub4dor",
        "Tr0ub4dor=",
        "sasl.password",
        r"ssl.truststore.location=C:\temp\new.pem",
        r"ssl.truststore.location=C:\certs\ca.pem",
        r"ssl.truststore.location=C:\users\ca.pem",
        r"sasl.password=Tr0ub4dor\ud83d",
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
    "text",
    [
        "client.id: a b",
        "client.id a b",
        "\ufeff  Client.ID\t=\ta b \r\n",
        "! comment \\\nclient.\\\n  id=a \\\r\n    b",
        "client.id=old\rclient\\.id=\\u0061\\ b",
    ],
)
def test_the_syntax_of_java(tmp_path, text):
    (file := tmp_path / "client.properties").write_bytes(text.encode())
    assert ClientSettings.read(None, file).tuning == {"client.id": "a b"}


@pytest.mark.parametrize(
    ("line", "value"),
    [
        (r"sasl.password=a\tb\$\#", "a\tb$#"),
        (r"sasl.password=\"a\"", '"a"'),
        (r"ssl.truststore.location=C\:\\temp\\z\u00fcrich.pem", r"C:\temp\zürich.pem"),
        (r'sasl.jaas.config=M required\n password="a #b";', 'M required\n password="a #b";'),
    ],
)
def test_escapes_mean_what_they_mean_in_java(tmp_path, line, value):
    (file := tmp_path / "client.properties").write_text(line)
    assert list(read_properties(file).values()) == [value]


def test_the_file_of_a_java_application_starts_librdkafka(tmp_path):
    text = """
        security.protocol=PLAINTEXT
        ssl.truststore.location=unused.jks
        key.serializer=org.apache.kafka.common.serialization.StringSerializer
        default.api.timeout.ms=60000
        interceptor.classes=
        group.id=billing
        partition.assignment.strategy=org.apache.kafka.clients.consumer.RangeAssignor
        acks=1
        max.request.size=2000000
        send.buffer.bytes=-1
        isolation.level=read_committed
    """
    (file := tmp_path / "client.properties").write_text(text)
    settings = ClientSettings.read(None, file)
    assert settings.security == {"security.protocol": "PLAINTEXT"}
    assert settings.tuning == {
        "acks": "1",
        "enable.idempotence": "false",
        "message.max.bytes": "2000000",
        "socket.send.buffer.bytes": "0",
        "isolation.level": "read_committed",
    }
    create = partial(
        create_client, Producer, defaults={"enable.idempotence": True}, tuning=settings.tuning
    )
    create(required={"isolation.level": "read_committed"})
    with pytest.raises(InvalidConfigurationError, match=r"sets the client property isolation"):
        create(required={"isolation.level": "read_uncommitted"})


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("securty.protocol=SSL", "did you mean security.protocol"),
        ("ssl.trustore.password=Tr0ub4dor", "did you mean ssl.truststore.password"),
        ("ssl.key.password=${file:Tr0ub4dor}", "add file to config.providers"),
        ("sasl.client.callback.handler.class=a.B", "names Java code"),
    ],
)
def test_a_typo_or_java_code_is_refused(tmp_path, line, message):
    (file := tmp_path / "client.properties").write_text(line)
    with pytest.raises(InvalidConfigurationError, match=message) as raised:
        Security(ClientSettings.read(None, file).security, None)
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
        ("metadata export", "give --bootstrap-server"),
        ("metadata import --bootstrap a:1 --property Tr0ub4dor", "KEY=VALUE"),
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


@pytest.mark.parametrize(
    "lines",
    [
        "auto.register.schemas=false\nuse.latest.version=true\nspecific.avro.reader=true",
        "zookeeper.connect=a:2181\nzookeeper.ssl.client.enable=true",
        "schema.registry.ssl.truststore.location=a.jks\nbasic.auth.user.info=${vault:a:b}",
        "apicurio.registry.auto-register=true\nmax.block.ms=1\nbuffer.memory=1",
        'billing.greeting="hello" # mine\nbilling.folder=C:\\data\nmy-app.input=a',
        "topic=orders\nmaxRetries=3\nINPUT_TOPIC=orders\ndb.password=Tr0ub4dor",
        "security.protocol=PLAINTEXT\nconfluent.monitoring.interceptor.sasl.mechanism=PLAIN",
    ],
)
def test_what_no_client_knows_is_skipped_in_a_file(tmp_path, lines):
    (file := tmp_path / "client.properties").write_text(f"linger.ms=7\n{lines}\nclient.id=a\n")
    settings = ClientSettings.read(None, file)
    assert settings.tuning == {"linger.ms": "7", "client.id": "a"}
    assert Security(settings.security, None).protocol == "PLAINTEXT"


@pytest.mark.parametrize(
    ("lines", "message"),
    [
        ("security_protocol=SSL", "did you mean security.protocol"),
        ("security.mode=SSL", "security.mode"),
        ("ssl.verify=true", "ssl.verify"),
        ("tls.enable=true", "about security"),
        ("sals.user=alice", "about security"),
        ("jaas.config=Tr0ub4dor", "about security"),
        ("security.protocol=PLAINTEXT\npassword=Tr0ub4dor", "about security"),
        ("spring.kafka.security.protocol=SSL", "about security"),
        ("producer.sasl.mechanism=PLAIN", "about security"),
        ("bootstrap.server=a:1", "did you mean bootstrap.servers"),
        ("bootstrap-servers=a:1", "did you mean bootstrap.servers"),
        ("billing.folder=C:\\data\\\nsecurity.protocol=SSL", "line 1"),
    ],
)
def test_a_key_about_security_or_the_cluster_is_never_skipped(tmp_path, lines, message):
    (file := tmp_path / "client.properties").write_text(lines)
    with pytest.raises(InvalidConfigurationError, match=message) as raised:
        Security(ClientSettings.read(None, file).security, None)
    assert "Tr0ub4dor" not in raised.value.message


@pytest.mark.parametrize(
    ("line", "typed"),
    [("interceptor.classes=a.Encrypt", []), ("partitioner.class=a.B", []), ("", ["lingre.ms=1"])],
)
def test_java_code_that_changes_records_and_a_typed_mistake_are_refused(tmp_path, line, typed):
    (file := tmp_path / "client.properties").write_text(line)
    tuning = ClientSettings.read(None, file, typed).tuning
    with pytest.raises(AquiferError, match="No such configuration property"):
        create_client(Producer, defaults={}, tuning=tuning, required={})
