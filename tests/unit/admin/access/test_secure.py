"""`aquifer secure`: what each host gets, what a second run keeps, and what is refused."""

import fcntl
import json
import os
import shutil

import pytest
from aquifer_admin.credentials.authority import FILES
from aquifer_admin.credentials.hosts import Part
from aquifer_admin.kafka.settings import ClientSettings, Security
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.config.properties import load_broker_config
from aquifer_broker.security.users import read_users
from aquifer_broker.tiering.plugin_properties import metadata_properties, storage_properties
from aquifer_coordinator.settings import CoordinatorSettings
from aquifer_manager.settings import ManagerSettings
from aquifer_metadata.settings import MetadataSettings
from aquifer_rpc.auth.identities import Identities
from aquifer_rpc.settings import load_settings
from aquifer_rpc.tls.files import server_files
from aquifer_standalone.security.credentials import Credentials
from aquifer_storage.settings import StorageSettings
from cryptography import x509
from fixtures.deployment.secured_hosts import appended, install, secure, sourced

PARTS = [part.value for part in Part]
EVERY_PART = [f"--{part}={part}" for part in PARTS]
"""Each part is on a host of its own name."""
AWKWARD = 'it\'s "a" $(touch x) `y` #ü\\ ;=:!'
TIERING = """
remote.log.storage.enable=true
remote.log.storage.manager.class.name=aquifer_client.GrpcRemoteStorageManager
remote.log.metadata.manager.class.name=aquifer_client.GrpcRemoteLogMetadataManager
"""


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "secrets"


def contents(folder):
    files = (file for file in folder.rglob("*") if file.is_file())
    return {str(file.relative_to(folder)): file.read_bytes() for file in files}


def refusal(capsys, folder, *options):
    """The one line of a run that changes nothing."""
    before, existed = contents(folder), folder.exists()
    capsys.readouterr()
    assert secure(folder, *options) in (1, 2)
    out, err = capsys.readouterr()
    assert (out, err.count("\n")) == ("", 1)
    assert (contents(folder), folder.exists()) == (before, existed)
    return err


def test_each_host_gets_only_its_own_secrets(folder, capsys):
    assert secure(folder, *EVERY_PART) == 0

    server = {"ca.pem", "identities"}
    assert {host.name: set(os.listdir(host)) for host in (folder / "hosts").iterdir()} == {
        **{part: {f"{part}.pem", f"{part}.env", *server} for part in PARTS[:4]},
        "broker": {"broker.pem", "broker.properties", "users.properties", *server},
        "kafka": {"kafka.pem", "kafka.properties", "ca.pem"},
        "replica": {"replica.pem", "replica.properties", "source-ca.pem"},
        "console": {"console.pem", "console.env", "ca.pem", "viewer.token"},
        "admin": {"admin.pem", "admin.env", "admin-client.properties", "ca.pem"}
        | {"operator.token", "viewer.token"},
    }
    files = contents(folder)
    assert {(folder / name).stat().st_mode & 0o777 for name in files} == {0o600}
    assert folder.stat().st_mode & 0o777 == 0o700
    files["output"] = capsys.readouterr().out.encode()

    def holders(secret):
        return {name for name, data in files.items() if secret in data}

    assert holders(files["ca.key"].splitlines()[2]) == {"ca.key"}
    assert holders(files["operator.token"].strip()) == {
        "operator.token",
        "hosts/admin/operator.token",
    }
    assert holders(read_users(folder / "users.properties")["admin"].encode()) == {
        "users.properties",
        "hosts/broker/users.properties",
        "hosts/admin/admin-client.properties",
    }


def test_a_host_that_is_named_like_a_part_does_not_get_its_role(folder):
    assert secure(folder, "--metadata=broker", "--console=manager") == 0
    assert Identities.read(folder / "identities").by_certificate(PARTS) is None


@pytest.mark.parametrize(
    ("part", "kind", "more"),
    [
        ("metadata", MetadataSettings, {"DATABASE__DSN": "postgresql://localhost/a"}),
        ("storage", StorageSettings, {"BACKEND": "filesystem"}),
        ("manager", ManagerSettings, {"DATA_DIR": "data"}),
        ("coordinator", CoordinatorSettings, {}),
    ],
)
def test_a_service_reads_its_copied_files(*, folder, tmp_path, monkeypatch, part, kind, more):
    path = tmp_path / AWKWARD
    assert secure(folder, *EVERY_PART, "--path", path) == 0
    install(folder, part, path)
    shutil.rmtree(folder)
    prefix = f"AQUIFER_{part.upper()}_"
    variables = sourced(path / f"{part}.env") | {prefix + key: more[key] for key in more}
    for name, value in variables.items():
        monkeypatch.setenv(name, value)

    settings = load_settings(kind, prefix)

    assert settings.grpc.listen.startswith("0.0.0.0:")
    assert server_files(settings.grpc.tls).material.authorities == (path / "ca.pem").read_bytes()
    assert settings.grpc.auth.identities_file == path / "identities"
    assert part == "metadata" or settings.metadata.endpoints == "metadata:7200"
    if part == "manager":
        assert settings.storage.properties["tls.key.file"] == str(path / "manager.pem")


def test_a_broker_and_its_super_user_read_their_copied_files(folder, tmp_path):
    path = tmp_path / AWKWARD
    assert secure(folder, *EVERY_PART, "--broker=[2001:DB8:0::1]:9000", "--path", path) == 0
    install(folder, "2001_db8__1", path)
    install(folder, "admin", path)
    file = tmp_path / "server.properties"
    first = f"{TIERING}log.dirs={tmp_path}\nlisteners=PLAINTEXT://:9092\nnode.id=1"
    file.write_bytes(first.encode() + (path / "broker.properties").read_bytes())

    config = load_broker_config(file)

    assert (config.node_id, config.unknown_keys) == (1, ())
    assert config.values["advertised.listeners"][0] == "CLIENT://[2001:db8::1]:9000"
    assert all(listener.authenticates for listener in config.security.listeners.values())
    subject = x509.load_pem_x509_certificate((path / "broker.pem").read_bytes()).subject
    own = config.security.inter_broker.mapper.principal(subject.rfc4514_string())
    assert config.security.super_users == {own, "User:admin"}
    assert storage_properties(config, "c")["tls.key.file"] == str(path / "broker.pem")
    login = sourced(path / "admin.env")["AQUIFER_ADMIN_COMMAND_CONFIG"]
    client = Security(ClientSettings.read(None, path / login).security, None).librdkafka()
    assert read_users(path / "users.properties") == {"admin": client["sasl.password"]}
    assert client["ssl.ca.location"] == str(path / "ca.pem")


def test_a_read_replica_has_the_files_of_two_clusters(folder, tmp_path):
    path, own = tmp_path / "etc", tmp_path / "own"
    assert secure(folder, *EVERY_PART, "--path", path) == 0
    assert secure(own, "--metadata=own", "--broker=replica", "--path", path) == 0
    install(own, "replica", path)
    install(folder, "replica", path)
    first = f"aquifer.read.replica.of=auto\nlog.dirs={tmp_path}"
    first += (path / "broker.properties").read_text()

    config = BrokerConfig.parse(appended(first, path / "replica.properties"))

    assert (path / "ca.pem").read_text() == (own / "ca.pem").read_text()
    source = metadata_properties(config, "", uses_metadata_topic=False)
    assert source["endpoints"] == "metadata:7200"
    for client in (source, storage_properties(config, "c")):
        assert client["tls.ca.file"] == str(path / "source-ca.pem")
        assert client["tls.key.file"] == str(path / "replica.pem")


def test_the_command_asks_apache_kafka_without_the_services_ca(folder):
    hosts = ["--metadata=a", "--storage=a", "--admin=a", "--kafka=k1,k2:9000"]
    assert secure(folder, *hosts, "--path", folder / "hosts/a") == 0
    variables = sourced(folder / "hosts/a/admin.env")
    assert variables["AQUIFER_ADMIN_BOOTSTRAP"] == "k1:9092,k2:9000"
    file = folder / variables["AQUIFER_ADMIN_COMMAND_CONFIG"]
    assert ClientSettings.read(None, file).security == {"security.protocol": "PLAINTEXT"}


def changes(capsys, folder, *options):
    """The files that a run changes or deletes, which must be those that it reports."""
    before = contents(folder)
    capsys.readouterr()
    assert secure(folder, *options, "--json") == 0
    rows = json.loads(capsys.readouterr().out)["hosts"]
    after = contents(folder)
    written = {name for name in after if after[name] != before.get(name)}
    reported = {f"hosts/{row['host']}/{name}" for row in rows for name in row["changed"]}
    assert written - {"hosts.json"} == reported
    return {name for name in before if before[name] != after.get(name)}


def test_later_runs_keep_every_credential(folder, capsys):
    first = ["--metadata=m", "--storage=s1", "--kafka=k1", "--admin=m", "--path=/opt/tls"]
    assert secure(folder, *first) == 0

    assert changes(capsys, folder, *first) == set()
    assert changes(capsys, folder) == set()
    callers = {"hosts.json", "hosts/m/admin.env", "hosts/k1/kafka.properties"}
    assert changes(capsys, folder, "--storage=S2.") == callers
    plugin = appended("", folder / "hosts/k1/kafka.properties")
    assert plugin["rsm.config.aquifer.storage.endpoints"] == "s1:7100,s2:7100"
    assert plugin["rsm.config.aquifer.tls.ca.file"] == "/opt/tls/ca.pem"
    assert changes(capsys, folder, "--remove=s1") == callers
    assert changes(capsys, folder, "--renew") == {
        f"hosts/{name}.pem" for name in ("m/metadata", "m/admin", "s2/storage", "k1/kafka")
    }


def test_a_host_loses_the_secrets_of_a_part_that_it_no_longer_runs(folder):
    assert secure(folder, "--metadata=m", "--admin=m") == 0
    assert secure(folder, "--remove=m", "--metadata=m") == 0
    kept = {"ca.pem", "identities", "metadata.pem", "metadata.env"}
    assert set(os.listdir(folder / "hosts/m")) == kept


def test_edits_of_the_shared_files_reach_the_hosts(folder, tmp_path):
    assert secure(tmp_path / "next", "--metadata=m") == 0
    assert secure(folder, "--metadata=m", "--broker=m") == 0
    added = {
        "ca.pem": (tmp_path / "next/ca.pem").read_text(),
        "identities": f"alice operator token:{'t' * 16}\n",
        "users.properties": "alice=pässword\n",
    }
    for name, text in added.items():
        (folder / name).write_text(text + (folder / name).read_text(), "utf-8-sig", newline="\r\n")
    assert secure(folder) == 0
    for name, text in added.items():
        assert (folder / "hosts/m" / name).read_text().startswith(text)


@pytest.mark.parametrize("name", [*FILES, "hosts.json"])
@pytest.mark.parametrize("text", [None, "", "damaged"])
def test_a_missing_or_damaged_file_is_not_replaced(folder, capsys, name, text):
    assert secure(folder, "--metadata=m") == 0
    (folder / name).unlink()
    if text is not None:
        (folder / name).write_text(text)
    assert name in refusal(capsys, folder, "--metadata=n", "--renew")


def test_the_key_of_the_ca_is_not_handed_out_by_mistake(folder, capsys):
    assert secure(folder, "--metadata=m") == 0
    shutil.copy(folder / "ca.key", folder / "ca.pem")
    assert "no key" in refusal(capsys, folder)


@pytest.mark.parametrize("count", range(len(FILES) + 1))
def test_an_interrupted_first_run_is_completed(folder, tmp_path, count):
    assert secure(tmp_path / "whole", "--metadata=m") == 0
    folder.mkdir()
    for name in FILES[:count]:
        shutil.copy(tmp_path / "whole" / name, folder)
    (folder / f"{(*FILES, 'hosts.json')[count]}.new").write_text("ha")
    assert secure(folder, "--metadata=m") == 0
    assert contents(folder).keys() == contents(tmp_path / "whole").keys()


def test_a_folder_that_is_not_its_own_is_refused(folder, tmp_path, capsys):
    assert "other files" in refusal(capsys, Credentials(tmp_path).folder, "--metadata=m")
    folder.write_text("a file")
    assert "Not a directory" in refusal(capsys, folder, "--metadata=m")


def test_two_runs_do_not_write_at_once(folder, capsys):
    folder.mkdir()
    descriptor = os.open(folder, os.O_RDONLY)
    fcntl.flock(descriptor, fcntl.LOCK_EX)
    assert "another command" in refusal(capsys, folder, "--metadata=m")
    os.close(descriptor)


@pytest.mark.parametrize(
    "host",
    [
        *("", "a,", "a b", "a\nb", "..", "../a", "a/b", "-a", "a_b", "a..b", "*.example.com"),
        *("$(id)", "bücher.example", "\N{KELVIN SIGN}", "a" * 64, "a." * 127 + "a", "https://a"),
        *("0.0.0.0", "::", "::ffff:0.0.0.0", "224.0.0.1", "10.0.0.256", "010.0.0.1", "10.1"),
        *("fe80::1%eth0", "[::1", "a:", "a:0", "a:65536", "a:http", ":7200", "user@a"),
    ],
)
def test_a_bad_host_is_one_error(folder, capsys, host):
    assert "--metadata takes" in refusal(capsys, folder, f"--metadata={host}")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("", "--metadata"),
        ("--metadata=m --kafka=k", "--storage"),
        ("--metadata=m:1,m:2", "two ports"),
        ("--metadata=m:7100 --storage=m", "port 7100"),
        ("--metadata=m:7400 --broker=m", "port 7400"),
        ("--metadata=m --admin=a:1", "without a port"),
        ("--metadata=m --remove=x", "not one of the hosts"),
        ("--metadata=m --path=etc", "absolute"),
        ("--metadata=m --path=/${env:A}", "--path"),
        ("--metadata=m --path=/a --path=/b", "twice"),
    ],
)
def test_options_that_make_no_cluster(folder, capsys, options, message):
    assert message in refusal(capsys, folder, *options.split())
