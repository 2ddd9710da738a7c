"""Follows the manual's steps for a switchover by logical replication."""

import re
from contextlib import asynccontextmanager
from pathlib import Path

import builders
import pytest
from aquifer_client import GrpcRemoteLogMetadataManager
from aquifer_metadata.app import running_server
from aquifer_rpc.client.witness import DatabaseWitness
from aquifer_standalone.ports import hold_port
from aquifer_standalone.programs import run_program
from aquifer_standalone.servers.postgres import EmbeddedPostgres
from aquifer_standalone.servers.postgres_programs import wheel_programs
from aquifer_standalone.supervisor import Supervisor
from contract.remote_log_metadata.steps import brought_to, found
from fixtures.metadata.metadata_service import metadata_settings
from fixtures.metadata.standbys import sql
from fixtures.polling import eventually

pytestmark = pytest.mark.wide

PAGE = Path(__file__).parents[4] / "docs/install/postgresql.md"
[ADVANCE_SEQUENCE] = re.findall(r"SELECT setval.*;", PAGE.read_text())


@pytest.fixture
async def old_dsn(tmp_path):
    server = EmbeddedPostgres(tmp_path / "old", hold_port())
    async with Supervisor([server.spec()], data_dir=server.root) as supervisor:
        await sql(server.dsn, "ALTER SYSTEM SET wal_level = logical")
        await supervisor.child("postgres").stop()
        await supervisor.child("postgres").start()
        yield server.dsn


@asynccontextmanager
async def service(dsn, witness):
    async with running_server(metadata_settings(dsn)) as server:
        rlmm = GrpcRemoteLogMetadataManager()
        with witness.for_plugins():
            await rlmm.configure({"endpoints": f"127.0.0.1:{server.port}"})
        try:
            yield rlmm
        finally:
            await rlmm.close()


async def test_the_new_server_is_accepted_and_has_every_segment(old_dsn, replicated, tmp_path):
    new_dsn, schema, witness = replicated.primary.dsn, tmp_path / "schema.sql", DatabaseWitness([])
    partition = builders.topic_id_partition()
    segments = [builders.remote_segment(partition, at, at + 9) for at in (0, 10, 20)]
    async with service(old_dsn, witness) as rlmm:
        await brought_to(rlmm, segments[0])
        for program, *arguments in (("pg_dump", "--schema-only", old_dsn), ("psql", new_dsn)):
            command = [str(wheel_programs() / program), f"--file={schema}", *arguments]
            ended = await run_program(command, timeout_s=60)
            assert ended.exit_code == 0, ended.output
        await sql(old_dsn, "CREATE PUBLICATION move FOR ALL TABLES")
        await sql(new_dsn, f"CREATE SUBSCRIPTION move CONNECTION '{old_dsn}' PUBLICATION move")
        copied = "SELECT 1 FROM pg_subscription_rel HAVING bool_and(srsubstate = 'r')"
        await eventually(lambda: sql(new_dsn, copied), timeout_s=120)
        await brought_to(rlmm, segments[1])
    [(end,)] = await sql(old_dsn, "SELECT pg_current_wal_lsn()")
    caught_up = f"SELECT 1 FROM pg_replication_slots WHERE confirmed_flush_lsn >= '{end}'"
    await eventually(lambda: sql(old_dsn, caught_up))
    await sql(new_dsn, "DROP SUBSCRIPTION move", ADVANCE_SEQUENCE)

    assert len(await sql(new_dsn, "SELECT 1 FROM pg_sequences")) == 1
    assert witness.position is not None
    async with service(new_dsn, witness) as rlmm:
        await brought_to(rlmm, segments[2])
        for segment in segments:
            assert await found(rlmm, partition, 0, segment.start_offset) == segment.segment_id
