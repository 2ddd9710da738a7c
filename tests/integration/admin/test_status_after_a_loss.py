"""`aquifer status` names what a lost database still needs."""

from contextlib import AsyncExitStack, asynccontextmanager

import builders
import psycopg
import pytest
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_client import GrpcRemoteLogMetadataManager, GrpcRemoteStorageManager
from aquifer_core.cluster_metadata.links import ENFORCED_ACLS_FEATURE
from aquifer_metadata.app import running_server as running_metadata
from aquifer_rpc.client.calls import call_unary
from aquifer_rpc.convert.cluster import broker_to_pb
from aquifer_storage.app import running_server as running_storage
from aquifer_storage.settings import StorageSettings
from fixtures.broker.cluster_steps import new_process
from fixtures.metadata.metadata_service import metadata_settings
from fixtures.stack.admin_command import AdminCommand

pytestmark = pytest.mark.wide


def execute(dsn, statement):
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute(statement)


async def codes(admin):
    return [each["code"] for each in (await admin.run("status", "--json")).document["findings"]]


@asynccontextmanager
async def services(dsn, folder):
    """Yields the command for the two services that Apache Kafka needs."""
    async with running_metadata(metadata_settings(dsn)) as metadata:
        address = f"127.0.0.1:{metadata.port}"
        settings = StorageSettings(
            backend="filesystem", filesystem={"root": folder}, metadata={"endpoints": address}
        )
        async with running_storage(settings) as storage:
            yield AdminCommand(metadata=address, storage=f"127.0.0.1:{storage.port}")


async def copy_a_segment(admin):
    metadata, storage = GrpcRemoteLogMetadataManager(), GrpcRemoteStorageManager()
    async with AsyncExitStack() as closing:
        for manager, address in ((metadata, admin.metadata), (storage, admin.storage)):
            await manager.configure({"endpoints": address})
            closing.push_async_callback(manager.close)
        built = builders.segment()
        await metadata.add_remote_log_segment_metadata(built.metadata)
        await storage.copy_log_segment_data(built.metadata, built.data)


async def test_an_emptied_database_beside_apache_kafka_fails_until_it_is_rebuilt(
    metadata_dsn, tmp_path
):
    async with services(metadata_dsn, tmp_path) as admin:
        await copy_a_segment(admin)
        assert "database_outdated" not in await codes(admin)

        execute(metadata_dsn, "DROP SCHEMA public CASCADE; CREATE SCHEMA public")
        shown = await admin.run("status")
        text = " ".join(shown.out.split())
        assert (shown.code, "Down:" in text, "docs/operate/recovery.md" in text) == (1, False, True)

    async with services(metadata_dsn, tmp_path) as admin:
        assert "database_outdated" in await codes(admin)
        await admin.json("metadata", "rebuild", "--segments-only", "--apply")
        assert "database_outdated" not in await codes(admin)


async def test_suspended_access_is_reported_where_brokers_enforce_it(
    metadata_server, metadata_dsn, cluster_stub
):
    admin = AdminCommand(metadata=f"127.0.0.1:{metadata_server.port}")
    execute(metadata_dsn, "UPDATE cluster SET access_suspended = true")
    assert "access_suspended" not in await codes(admin)

    broker = broker_to_pb(new_process(1, features=(ENFORCED_ACLS_FEATURE,)))
    await call_unary(cluster_stub.RegisterBroker, pb.RegisterBrokerRequest(broker=broker))
    assert "access_suspended" in await codes(admin)

    await admin.json("access", "confirm", "--apply")
    assert "access_suspended" not in await codes(admin)
