"""Apache Kafka in zone `a` tiers through two names, each with a replica in two zones."""

import asyncio
from contextlib import contextmanager

import pytest
from aquifer_standalone.kafka.cluster import KafkaCluster, KafkaSettings
from aquifer_standalone.kafka.plugin import plugin_jar
from aquifer_standalone.supervisor import Supervisor
from fixtures.polling import eventually_sync

from hosts.cluster import running_cluster
from hosts.traffic import JVM, History, installed_kafka
from hosts.trial import Trial

PROPERTIES = {
    "broker.rack": "a",
    "remote.log.manager.task.interval.ms": "500",
    "log.retention.check.interval.ms": "500",
    "log.initial.task.delay.ms": "500",
}
# The last one needs the replicas that have returned at new addresses.
FAULTS = {
    "storage-vanishes": lambda cluster, net: cluster.vanish("storage-a"),
    "metadata-vanishes": lambda cluster, net: cluster.vanish("metadata-a"),
    "storage-loses-store": lambda cluster, net: net.cut(["storage-a"], ["store"]),
    "metadata-loses-database": lambda cluster, net: net.cut(["metadata-a"], ["db"]),
    "other-zone-vanishes": lambda cluster, net: cluster.vanish(*net.zone("b")),
}


@contextmanager
def running_kafka(root):
    settings = KafkaSettings(
        installation=installed_kafka(),
        plugin=asyncio.run(plugin_jar()),
        storage="storage.test:7100",
        metadata="metadata.test:7200",
        properties=PROPERTIES,
        jvm=JVM,
    )
    kafka = KafkaCluster(settings, root)
    supervisor = Supervisor(kafka.specs(), data_dir=root)
    with asyncio.Runner() as runner:
        runner.run(supervisor.start())
        try:
            yield kafka
        finally:
            runner.run(supervisor.stop())


@pytest.fixture(scope="module")
def trial(tmp_path_factory):
    root = tmp_path_factory.mktemp("apache-kafka")
    with (
        running_cluster(root, kinds=("metadata", "storage")) as cluster,
        running_kafka(root) as kafka,
        History(kafka.bootstrap, kafka.log_dirs(1)[0], 1) as history,
    ):
        cluster.status_options = ["--bootstrap", kafka.bootstrap]
        yield Trial(cluster, [history])


def test_tiered_bytes_stay_in_the_zone_of_broker_rack(trial):
    near, far = (trial.cluster.net.meter(["client"], [f"storage-{zone}"]) for zone in "ab")
    eventually_sync(lambda: near() > 10 << 20, interval_s=1)
    assert 0 < far() < near() / 50


@pytest.mark.parametrize("event", FAULTS)
def test_tiering_and_cold_reads_go_on_during_a_fault(trial, event):
    trial.withstand(f"Apache Kafka, {event}", FAULTS[event], "service_down")
