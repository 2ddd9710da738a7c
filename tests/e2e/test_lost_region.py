"""The standalone commands of docs/operate/lost-region.md, on a replica of the bucket that lags."""

import asyncio
import json
import os
import sys
from pathlib import Path

import pytest
from aquifer_standalone.programs import run_program
from fixtures.deployment.manual import block
from fixtures.deployment.reader import free_port_offset
from fixtures.polling import eventually
from fixtures.stack.recoverable_cluster import ClusterWithCoordinator

pytestmark = pytest.mark.timeout(600)


class Shell:
    """Runs a line at a time, on other ports than the page's, and keeps the exported variables."""

    def __init__(self, folder, **variables):
        self._folder, self._offset = folder, free_port_offset()
        variables["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        self._variables = [f"{name}={value}" for name, value in variables.items()]
        self._exports = []

    async def run(self, line, exit_code=0):
        line = line.replace("standalone up", f"standalone up --port-offset {self._offset}")
        script = "\n".join([*self._exports, line])
        argv = ("env", "-u", "PYTHONPATH", *self._variables, "bash", "-c", script)
        ended = await run_program(argv, timeout_s=240, cwd=self._folder, errors_apart=True)
        output = ended.output.decode()
        assert ended.exit_code == exit_code, f"{line}\n{output}\n{ended.tail}"
        self._exports += [x for x in (line, *output.splitlines()) if x.startswith("export ")]
        return output or "no output"

    async def follow(self, heading, *exit_codes):
        """A command that needs the brokers is repeated until they have loaded their partitions."""
        for line, exit_code in zip(
            block("docs/operate/lost-region.md", heading).splitlines(), exit_codes, strict=True
        ):
            if line.startswith(("aquifer status", "aquifer scrub", "aquifer metadata confirm")):
                await eventually(lambda: self.run(line, exit_code), 120, interval_s=1)  # noqa: B023
            else:
                await self.run(line, exit_code)


async def lost_store(root, dsn):
    """`orders` has three tiered segments and `clicks` three WAL files, of one record each."""
    async with ClusterWithCoordinator(root, dsn, linked=True) as cluster:
        await cluster.start(1)
        await cluster.json("aquifer topics create orders --tiered")
        await cluster.json("aquifer topics create clicks --diskless-mode coordinator")
        for number in range(3):
            await cluster.produce("clicks", [b"click-%d" % number])
            await cluster.produce("orders", [b"order-%d" % number])
            log = cluster.nodes[1].services.logs.find("orders", 0)
            await log.roll_active()
        await eventually(lambda: log.highest_offset_in_remote_storage == 2)
        await cluster.wait_for_manifest(lambda each: len(each["topics"]) == 2)
        await cluster.stop_all()
    return cluster.store


async def test_the_page_recovers_what_has_arrived_and_reports_the_rest(
    tmp_path, metadata_dsn, s3_server, bucket
):
    store = await lost_store(tmp_path / "lost", metadata_dsn)
    files = {each for each in store.rglob("*") if each.is_file() and ".uploads" not in each.parts}
    late = sorted(store.glob("orders-*/0/*.log"))[1]
    never = {x for x in files if x.is_relative_to(store / "wal") and b"click-1" in x.read_bytes()}
    never |= {store / "_aquifer/store.json", store / "_aquifer/places.json"}

    def replicate(*paths):
        for each in paths:
            s3_server.client().fput_object(bucket, str(each.relative_to(store)), str(each))

    await asyncio.to_thread(replicate, *files - never - {late})
    shell = Shell(
        tmp_path,
        REPLICA_ENDPOINT=f"{'https' if s3_server.secure else 'http'}://{s3_server.endpoint}",
        REPLICA_BUCKET=bucket,
        BROKERS=1,
        AQUIFER_STORAGE_S3__ACCESS_KEY=s3_server.access_key,
        AQUIFER_STORAGE_S3__SECRET_KEY=s3_server.secret_key,
    )
    try:
        await shell.follow("Standalone", 0, 0, 1, 1, 0, 0, 1)
        status = json.loads(await shell.run("aquifer status --json", 1))
        missing = [
            each["cause"] for each in status["findings"] if each["code"] == "offsets_missing"
        ]
        assert sorted(each.split()[1:4:2] for each in missing) == [
            ["1-1", "clicks-0"],
            ["1-1", "orders-0"],
        ]

        await asyncio.to_thread(replicate, late)
        await shell.follow("Objects that arrive later", 1, 0)
        await shell.follow("Accept the rest", 0, 0, 0)

        orders = await shell.run("aquifer consume orders --offset 0 --count 3")
        assert orders.split() == ["order-0", "order-1", "order-2"]
        clicks = await shell.run("aquifer consume clicks --offset 0 --count 2")
        assert clicks.split() == ["click-0", "click-2"]
    finally:
        await shell.run("aquifer-standalone down --data recovered")
