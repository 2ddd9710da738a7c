"""The diskless cache leaves the disk to the logs."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from fixtures.broker.diskless_brokers import DisklessBrokers
from fixtures.broker.logs import client_batch
from fixtures.broker.replicated_brokers import produce
from fixtures.faults.small_disk import DISK_BYTES
from fixtures.polling import eventually

pytestmark = pytest.mark.wide

# The mount is private to the command, and ends with it.
_ON_SMALL_DISK = 'mount -t tmpfs -o size="$1" tmpfs "$2" && shift 2 && exec "$@"'


def test_a_classic_topic_can_fill_the_disk_that_the_cache_was_using(tmp_path, shared_dsn):
    (tmp_path / "1").mkdir()
    private = ["unshare", "-Urm", "sh", "-c", _ON_SMALL_DISK, "sh", str(DISK_BYTES), tmp_path / "1"]
    if subprocess.run(["env", *private, "true"], capture_output=True, check=False).returncode:
        pytest.skip("needs unprivileged user namespaces to mount a small file system")

    done = subprocess.run(
        [*private, sys.executable, "-m", "fixtures.faults.small_disk", tmp_path, shared_dsn],
        cwd=Path(__file__).parents[3],
        capture_output=True,
        text=True,
        timeout=150,
        check=False,
    )

    assert done.returncode == 0, done.stderr[-4000:]


@pytest.fixture
async def cluster(tmp_path, cluster_metadata, monkeypatch):
    # Even the few bytes of these tests go to files.
    monkeypatch.setattr("aquifer_broker.diskless.reads.cache._MEMORY_BYTES", 0)
    async with DisklessBrokers(tmp_path, cluster_metadata) as brokers:
        await brokers.open(1)
        yield brokers


async def write_and_read(cluster, topic, value):
    _, offset = await produce(topic, client_batch(value=value))
    assert value in bytes((await cluster.log(1).read(offset, 1)).records)


@pytest.mark.parametrize("exhausted", ["blocks", "inodes"])
async def test_the_cache_gives_way_to_another_program_and_returns(cluster, monkeypatch, exhausted):
    free = {"blocks": 1_000_000, "inodes": 1_000_000}

    def statvfs(_):
        blocks, inodes = (1_000_000, *[free["blocks"]] * 2), (1_000_000, *[free["inodes"]] * 2)
        return os.statvfs_result((4096, 4096, *blocks, *inodes, 0, 255))

    def files():
        return list((cluster.root / "1" / "diskless.cache").rglob("*.log"))

    monkeypatch.setattr(os, "statvfs", statvfs)
    topic = await cluster.create(1, diskless_enable="true", diskless_mode="leader")
    await write_and_read(cluster, topic, b"cached")
    assert files()

    free[exhausted] = 100
    await eventually(lambda: not files())
    await write_and_read(cluster, topic, b"in memory")
    assert b"cached" in bytes((await cluster.log(1).read(0, 1)).records)
    assert not files()

    free[exhausted] = 1_000_000
    await write_and_read(cluster, topic, b"cached again")
    assert files()


async def test_records_are_served_when_the_cache_cannot_write(cluster):
    topic = await cluster.create(1, diskless_enable="true", diskless_mode="leader")
    (cluster.root / "1" / "diskless.cache").touch()

    await write_and_read(cluster, topic, b"in memory")

    assert cluster.log(1).is_online
