"""A streaming standby of the cluster's PostgreSQL server."""

import os
import shutil
import signal
from contextlib import asynccontextmanager
from pathlib import Path

import psycopg
from aquifer_standalone.life import launcher_argv
from aquifer_standalone.ports import hold_port
from aquifer_standalone.process import ChildProcess
from aquifer_standalone.programs import run_program
from aquifer_standalone.servers.postgres import EmbeddedPostgres
from fixtures.polling import eventually
from history.cluster import RECOVERY_S
from psycopg.conninfo import make_conninfo


class Standby:
    """It replicates through `cluster.standby_link`; cutting that link makes it lag."""

    def __init__(self, cluster, server, process):
        self._cluster = cluster
        self._server = server
        self._process = process

    async def until_state(self, sync_state):
        query = "SELECT 1 FROM pg_stat_replication WHERE state = 'streaming' AND sync_state = %s"

        async def streams():
            return await _execute(self._cluster.postgres, query, sync_state)

        await eventually(streams, timeout_s=RECOVERY_S, interval_s=0.1)

    async def take_over(self):
        """Crashes the primary, promotes the standby and moves it to the primary's address."""
        primary = self._cluster.supervisor.child("postgres")
        primary.signal(signal.SIGQUIT)
        await primary.stop()
        promoted = await _execute(self._server, "SELECT pg_promote(true, %s)", RECOVERY_S)
        assert promoted == [(True,)], "the standby was not promoted"
        await self._process.stop()
        shutil.rmtree(_data_dir(self._cluster.postgres))
        _data_dir(self._server).rename(_data_dir(self._cluster.postgres))
        await primary.start()


@asynccontextmanager
async def streaming_standby(cluster):
    """Yields an asynchronous standby that has caught up."""
    root = cluster.postgres.root / "standby"
    root.mkdir()
    shutil.copy(cluster.postgres.root / "postgres.password", root)
    try:
        with hold_port() as port:
            programs = Path(cluster.postgres.spec().argv[0]).parent
            server = EmbeddedPostgres(root, port, fsync=False, name="standby", programs=programs)
            await _base_backup(cluster, server)
            async with ChildProcess(server.spec(), log_dir=cluster.logs) as process:
                standby = Standby(cluster, server, process)
                await standby.until_state("async")
                yield standby
    finally:
        cluster.standby_link.resume()
        shutil.rmtree(root)


async def _base_backup(cluster, server):
    spec, folder = server.spec(), _data_dir(server)
    folder.mkdir(mode=0o700)
    if spec.run_as is not None:
        os.chown(folder, spec.run_as.uid, spec.run_as.gid)
    port = cluster.standby_link.address.rpartition(":")[2]
    command = [
        str(Path(spec.argv[0]).with_name("pg_basebackup")),
        f"--dbname={make_conninfo(cluster.postgres.dsn, port=port)}",
        f"--pgdata={folder}",
        *("--write-recovery-conf", "--checkpoint=fast", "--no-sync", "--no-manifest"),
    ]
    ended = await run_program(launcher_argv(command, spec.run_as), timeout_s=RECOVERY_S)
    assert ended.exit_code == 0, ended.tail


def _data_dir(server):
    return server.root / "postgres"


async def _execute(server, statement, *parameters):
    async with await psycopg.AsyncConnection.connect(
        server.dsn, autocommit=True, connect_timeout=30
    ) as connection:
        cursor = await connection.execute(statement, parameters or None)
        return await cursor.fetchall() if cursor.description else None
