"""The in-process plugin refuses a database that has lost commits."""

from contextlib import asynccontextmanager

import builders
import pytest
from aquifer_core.errors import ErrorReason, RemoteStorageUnavailableError
from aquifer_metadata.adapters.managers import SqlRemoteLogMetadataManager
from aquifer_rpc.client.witness import DatabaseWitness
from contract.remote_log_metadata.steps import brought_to, found
from fixtures.metadata.standbys import sql

LOSE_COMMITS = "DELETE FROM remote_log_partition", "DELETE FROM service_position"


@asynccontextmanager
async def process(dsn, *folders):
    plugin = SqlRemoteLogMetadataManager()
    async with DatabaseWitness(folders) as witness:
        with witness.for_plugins():
            await plugin.configure({"dsn": dsn})
        try:
            yield plugin
        finally:
            await plugin.close()


async def assert_refuses(plugin, segment):
    for call in (brought_to(plugin, segment), found(plugin, segment.topic_id_partition, 0, 0)):
        with pytest.raises(RemoteStorageUnavailableError) as refused:
            await call
        assert refused.value.reason is ErrorReason.DATABASE_OUTDATED


async def test_a_loss_during_a_restart_stops_every_process(metadata_dsn, tmp_path):
    segment = builders.remote_segment(builders.topic_id_partition(), 0, 9)
    async with process(metadata_dsn, tmp_path) as plugin:
        await brought_to(plugin, segment)
    await sql(metadata_dsn, *LOSE_COMMITS)
    for folders in ([tmp_path], []):
        async with process(metadata_dsn, *folders) as plugin:
            await assert_refuses(plugin, segment)


@pytest.mark.wide
async def test_a_running_process_notices_a_loss(metadata_dsn):
    segment = builders.remote_segment(builders.topic_id_partition(), 0, 9)
    async with process(metadata_dsn) as plugin:
        await brought_to(plugin, segment)
        await sql(metadata_dsn, *LOSE_COMMITS)
        await assert_refuses(plugin, segment)
