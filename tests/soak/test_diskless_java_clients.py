"""Java clients accept a replica of their zone as the leader."""

import subprocess
from functools import partial

from aquifer_broker.log.values import FetchIsolation
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_core.journal.placeholder import coordinates_of
from fixtures.broker.diskless_brokers import DisklessBrokers
from fixtures.broker.node import bootstrap
from fixtures.clients.kafka_clients import in_thread


async def test_console_clients_stay_in_their_zones(kafka_installation, tmp_path, cluster_metadata):
    """DL-51."""
    lines = b"".join(b"record %d\n" % number for number in range(5000))

    async def run(tool, zone, *arguments):
        command = kafka_installation.argv(
            f"org.apache.kafka.tools.{tool}",
            f"--bootstrap-server={bootstrap(cluster.nodes[1])}",
            "--topic=t",
            f"--command-property=client.id=app,diskless_az={zone}",
            *arguments,
            log_level="WARN",
        )
        return await in_thread(partial(subprocess.check_output, command, input=lines, timeout=120))

    async with DisklessBrokers(tmp_path, cluster_metadata) as cluster:
        await cluster.open()
        await cluster.create(1, 2, 3, diskless_enable="true", diskless_mode="leader")
        await run("ConsoleProducer", "z2")
        batches = iter_batches(cluster.log_bytes(1))
        assert {coordinates_of(each).file.broker_id for each in batches} == {2}
        everything = ("--partition=0", "--offset=earliest", "--max-messages=5000")
        assert await run("consumer.ConsoleConsumer", "z3", *everything) == lines
        assert cluster.log(3).diskless.read_now(4999, 1 << 20, FetchIsolation.HIGH_WATERMARK)
