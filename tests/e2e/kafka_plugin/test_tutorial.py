"""Runs docs/tutorial-kafka.md with the files of `make dist`. Only hosts, ports, paths and credentials are replaced."""

import asyncio
import os
import re
import shutil
import sys
import sysconfig
import time
from pathlib import Path

import aiohttp
import pytest
from aquifer_standalone.kafka.cluster import KafkaCluster, KafkaSettings
from aquifer_standalone.kafka.installation import NEWEST, VERSIONS, KafkaUnavailableError, install
from aquifer_standalone.ports import LOOPBACK, hold_port
from aquifer_standalone.supervisor import Supervisor
from confluent_kafka import Producer
from fixtures.clients.kafka_clients import create_topic
from fixtures.clients.kafka_traffic import consume
from fixtures.deployment.members import ROOT
from fixtures.deployment.shell import Shell, write_kafka_scripts
from fixtures.polling import eventually
from fixtures.stack.console import Visitor
from fixtures.supervised import skip_unless_ci

pytestmark = [pytest.mark.wide, pytest.mark.timeout(900)]

_SERVICES_HOST = "127.0.0.2" if sys.platform == "linux" else LOOPBACK
_JVM = ("-Xms128m", "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
_DEADLINE_S = 180
_ORDERS = [b"%01000d" % number for number in range(2500)]


def _sections():
    text = (ROOT / "docs/tutorial-kafka.md").read_text()
    return dict(each.split("\n", 1) for each in text.split("\n## ")[1:])


def _blocks(section, kind="sh"):
    return "".join(re.findall(rf"^```{kind}\n(.*?)^```", section, re.M | re.S))


class Tutorial:
    """`unread` has the sections that were not followed yet."""

    def __init__(self, replacements):
        self.unread = _sections()
        self._replacements = replacements

    async def follow(self, title, shell):
        section = self.unread.pop(title)
        examples = "|".join(map(re.escape, self._replacements))
        script = re.sub(examples, lambda found: self._replacements[found[0]], _blocks(section))
        assert "example.com" not in script
        assert _blocks(section, "text") in await asyncio.to_thread(shell.run, script)


@pytest.fixture(scope="module")
def installed(release, tmp_path_factory):
    """The variables of a shell after the installation. Third-party packages are linked in, so no index is needed."""
    folder = tmp_path_factory.mktemp("installed")
    (folder / "dist").symlink_to(release)
    linked = folder / "third-party"
    linked.mkdir()
    for entry in Path(sysconfig.get_path("purelib")).iterdir():
        if not re.search("aquifer|^pip|^setuptools", entry.name):
            (linked / entry.name).symlink_to(entry)
    own = Path(sysconfig.get_path("purelib", "venv", {"base": folder / "venv"}))
    own.mkdir(parents=True)
    (own / "third-party.pth").write_text(f"{linked}\n")
    python = folder / "bin/python3"
    python.parent.mkdir()
    python.symlink_to(Path(sys.executable).resolve())
    variables = {"PATH": f"{python.parent}{os.pathsep}{os.defpath}", "PIP_NO_INDEX": "1"}
    with Shell(folder, variables) as shell:
        shell.run(_blocks(_sections()["Install"]))
    return shell.variables


@pytest.fixture(params=[VERSIONS[-1], NEWEST])
async def kafka(request, tmp_path):
    """One broker without the plugin."""
    try:
        installation = await install(request.param)
    except KafkaUnavailableError as error:
        skip_unless_ci(f"Apache Kafka {request.param}", error)
    return KafkaCluster(KafkaSettings(installation=installation, log_dirs=2, jvm=_JVM), tmp_path)


async def test_a_running_cluster_gets_to_a_cold_read(
    *, kafka, installed, release, s3_server, bucket, database_dsn, tmp_path
):
    storage, metadata, console, unused = (hold_port() for _ in range(4))
    [spec] = kafka.specs()
    kafka_host, credentials = kafka.bootstrap.rpartition(":")[0], tmp_path / "etc-aquifer"
    tutorial = Tutorial(
        {
            "aquifer.example.com:7100": f"{_SERVICES_HOST}:{storage.number}",
            "aquifer.example.com:7200": f"{_SERVICES_HOST}:{metadata.number}",
            "aquifer.example.com": _SERVICES_HOST,
            "kafka.example.com/": f"{kafka_host}/",
            # Both hosts are this machine, and their files have different names.
            "aquifer secure": f"aquifer secure --path {credentials}",
            "/etc/aquifer": str(credentials),
            "-o kafka": f"-o {os.getuid()}",
            "127.0.0.1:7900": f"{LOOPBACK}:{console.number}",
            "kafka.example.com:9092": kafka.bootstrap,
            "postgresql://aquifer@db.example.com/aquifer": database_dsn,
            "https://s3.example.com": f"http{'s' * s3_server.secure}://{s3_server.endpoint}",
            "kafka-tiered": bucket,
            "YOUR_ACCESS_KEY": s3_server.access_key,
            "YOUR_SECRET_KEY": s3_server.secret_key,
            "/etc/kafka/server.properties": spec.argv[-1],
            "/opt/aquifer": str(tmp_path / "opt/aquifer"),
        }
    )
    del tutorial.unread["Install"]
    for name in ("services", "broker"):
        (tmp_path / name).mkdir()
    (tmp_path / "broker/dist").symlink_to(release)
    write_kafka_scripts(kafka.settings.installation, tmp_path / "bin")
    # The default address of the manager could be that of a cluster on this machine.
    no_manager = {"AQUIFER_ADMIN_MANAGER": f"{LOOPBACK}:{unused.number}"}

    def first_segments():
        return [file for each in kafka.log_dirs(1) for file in each.glob(f"[ot]*-0/{0:020}.log")]

    def objects(topic):
        return list(s3_server.client().list_objects(bucket, prefix=topic, recursive=True))

    def manifests(topic):
        return [each for each in objects(topic) if each.object_name.endswith(".manifest")]

    with (
        unused,
        Shell(tmp_path / "services", installed | no_manager) as services,
        Shell(tmp_path / "broker", {"PATH": f"{tmp_path / 'bin'}:{os.defpath}"}) as broker,
    ):
        for port in (storage, metadata, console):
            port.release()
        async with Supervisor([spec], data_dir=tmp_path):
            await asyncio.to_thread(_write_old_orders, kafka.bootstrap)
            await tutorial.follow("Start the services", services)
            for name in ("metadata", "storage"):
                await _until_logged(services.folder / f"{name}.log", "server_started")
            own_files = services.folder / "secrets/hosts" / kafka_host
            shutil.copytree(own_files, broker.folder / kafka_host)
            shutil.rmtree(services.folder / "secrets")
            await tutorial.follow("Add the plugin", broker)

        async with Supervisor([spec], data_dir=tmp_path):
            await tutorial.follow("Restart the brokers", services)
            without_token = "env -u AQUIFER_ADMIN_TOKEN_FILE aquifer trash list 2>&1 || true"
            assert "UNAUTHENTICATED" in await asyncio.to_thread(services.run, without_token)
            assert len(first_segments()) == 1
            await tutorial.follow("Tier a topic", broker)
            # Kafka names only its first log directory to the plugin, which must find the other.
            assert all(any(each.glob("[ot]*-0")) for each in kafka.log_dirs(1))
            await eventually(lambda: not first_segments(), _DEADLINE_S, interval_s=0.3)
            await tutorial.follow("Watch the records leave the disk", services)
            await tutorial.follow("Read from the bucket", broker)
            orders = await asyncio.to_thread(consume, kafka.bootstrap, "orders", len(_ORDERS))
            assert [each.value for each in orders] == _ORDERS

            await tutorial.follow("Open the console", services)
            await _until_logged(services.folder / "console.log", "The console is at")
            token = (credentials / "viewer.token").read_text().strip()
            async with aiohttp.ClientSession(headers={"Authorization": f"Bearer {token}"}) as http:
                visitor = Visitor(f"http://{LOOPBACK}:{console.number}", http)
                topics = await visitor.until("/topics", "tiering-demo", "orders")
                await visitor.until(topics.links("tiering-demo")[0], "Segments")

            assert objects("tiering-demo")
            await tutorial.follow("Clean up", broker)
            await eventually(lambda: not manifests("tiering-demo"), _DEADLINE_S, interval_s=0.3)
            assert objects("tiering-demo")
            await tutorial.follow("Empty the trash", services)
            assert not objects("tiering-demo")
            assert objects("orders")
    assert not tutorial.unread


async def _until_logged(file, text):
    def is_logged():
        assert text in (file.read_text() if file.exists() else "")
        return True

    await eventually(is_logged, _DEADLINE_S)


def _write_old_orders(bootstrap):
    """Two closed segments and an active one, all two hours old."""
    create_topic(bootstrap, "orders", 1, 1, segment_bytes=str(1 << 20))
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True})
    for value in _ORDERS:
        producer.produce("orders", value, timestamp=int((time.time() - 7200) * 1000))
    assert producer.flush(_DEADLINE_S) == 0
