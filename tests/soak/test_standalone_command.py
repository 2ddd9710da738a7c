"""`aquifer-standalone` as a user runs it: two clusters side by side, whose brokers change while they run."""

import json
import subprocess
import sys
import urllib.request

import pytest
from confluent_kafka.admin import AdminClient
from fixtures.clients.kafka_clients import consume, produce
from fixtures.polling import eventually_sync

pytestmark = pytest.mark.timeout(900)


class Folder:
    def __init__(self, path):
        self.path = path

    def run(self, *arguments):
        command = [sys.executable, "-m", "aquifer_standalone", *arguments, f"--data={self.path}"]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def do(self, *arguments):
        done = self.run(*arguments)
        assert done.returncode == 0, done.stderr
        return done.stdout

    @property
    def state(self):
        return json.loads((self.path / "standalone.json").read_text())

    def aquifer(self, *arguments):
        services = [f"--{each}={self.state[each]}" for each in ("metadata", "manager", "storage")]
        command = [sys.executable, "-m", "aquifer_admin", *arguments, *services, "--json"]
        return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)


@pytest.fixture
def folders(tmp_path):
    made = Folder(tmp_path / "first"), Folder(tmp_path / "second")
    yield made
    for each in made:
        each.run("down")


def test_a_retired_broker_stays_away_and_an_added_one_returns(folders):
    first, second = folders
    assert "http://127.0.0.1:11900" in first.do("up", "--brokers=1", "--port-offset=4000")
    with urllib.request.urlopen(first.state["console"], timeout=60) as page:
        assert page.status == 200
    assert "--port-offset" in second.run("up", "--brokers=1", "--port-offset=4000").stderr
    printed = second.do("up", "--brokers=1", "--port-offset=7000", "--no-console")
    assert "export AQUIFER_ADMIN_METADATA=127.0.0.1:14200" in printed
    second.do("down")

    first.aquifer("topics", "create", "t")
    produce(first.state["bootstrap_servers"], "t", [b"kept"])
    assert "127.0.0.1:13093" in first.do("add-broker", "--rack=b")
    first.do("stop-broker", "2")
    first.do("start-broker", "2")
    assert "the brokers are [1, 2]" in first.run("stop-broker", "3").stderr
    first.aquifer("brokers", "drain", "1", "--apply")
    first.do("stop-broker", "1")
    first.aquifer("brokers", "remove", "1")

    first.do("down")
    first.do("up")
    assert first.aquifer("status")["ok"]
    brokers = first.aquifer("brokers", "list")["brokers"]
    assert [(each["broker_id"], each["rack"]) for each in brokers] == [(2, "b")]
    assert consume(first.state["bootstrap_servers"], "t", 1)[0].value() == b"kept"

    first.do("add-broker", "--stateless")
    assert [each["state"] for each in first.aquifer("brokers", "list")["brokers"]] == ["up", "up"]


def test_added_coordinators_get_shards_and_return(folders):
    folder, _ = folders
    folder.do("up", "--brokers=1", "--stateless", "--port-offset=4000", "--no-console")
    assert "add-coordinator" in folder.run("up", "--coordinators=3").stderr
    addresses = [f"127.0.0.1:{port}" for port in (11800, 11801, 11802)]
    for address in addresses[1:]:
        assert address in folder.do("add-coordinator")
    assert addresses[2] in folder.do("up", "--coordinators=3")
    folder.aquifer("topics", "create", "t", "--partitions=6")

    def has_a_shard_each():
        shards = folder.aquifer("status")["shards"]
        assert [shard["partitions"] for shard in shards] == [2, 2, 2]
        return sorted(shard["owner"] for shard in shards) == addresses

    eventually_sync(has_a_shard_each, 120, 1)
    folder.do("down")
    assert addresses[2] in folder.do("up")


def test_a_read_replica_is_kept_with_the_folder(folders):
    folder, _ = folders
    options = ("--brokers=1", "--stateless", "--port-offset=4000", "--replica-topics=old.*")
    assert "127.0.0.1:13292" in folder.do("up", "--read-replica", *options)
    for name in ("old", "other"):
        folder.aquifer("topics", "create", name, "--config=segment.ms=1000")
    produce(folder.state["bootstrap_servers"], "old", [b"replayed"])
    folder.do("down")
    folder.do("up")
    replica = folder.state["replica_bootstrap_servers"]
    assert list(AdminClient({"bootstrap.servers": replica}).list_topics(timeout=60).topics) == [
        "old"
    ]
    assert consume(replica, "old", 1)[0].value() == b"replayed"
    with urllib.request.urlopen(folder.state["replica_console"], timeout=60) as page:
        assert b"Read replica" in page.read()
