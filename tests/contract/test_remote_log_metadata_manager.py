"""The contract of the RemoteLogMetadataManager, in process and through gRPC."""

from collections.abc import AsyncIterator

import pytest
import pytest_asyncio
from aquifer.metadata.v1.remote_log_metadata_service_pb2_grpc import (
    add_RemoteLogMetadataServiceServicer_to_server,
)
from aquifer_client import GrpcRemoteLogMetadataManager
from aquifer_core.fakes.remote_log_metadata import InMemoryRemoteLogMetadataManager
from aquifer_core.ports import RemoteLogMetadataManager
from aquifer_core.runtime.clock import SystemClock
from aquifer_metadata.adapters.managers import SqlRemoteLogMetadataManager
from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from aquifer_metadata.adapters.postgres.remote_log.manager import PostgresRemoteLogMetadataManager
from aquifer_metadata.app import running_server
from aquifer_metadata.servicer.remote_log_metadata_servicer import RemoteLogMetadataServicer
from aquifer_rpc.server.lifecycle import GrpcServer
from aquifer_rpc.settings import GrpcServerSettings
from contract.remote_log_metadata_manager import PluginContract, RemoteLogMetadataManagerContract
from fixtures.metadata.metadata_service import forget_remote_logs, metadata_settings
from fixtures.metadata.plain_plugin import plain_plugin
from fixtures.metadata.postgres import new_database

# The tests of a class share a database and, where they can, a pool or a service.
pytestmark = pytest.mark.asyncio(loop_scope="module")
per_test = pytest_asyncio.fixture(loop_scope="module")
per_class = pytest_asyncio.fixture(scope="class", loop_scope="module")


@pytest.fixture(scope="class")
def shared_dsn(postgres_dsn, metadata_template):
    with new_database(postgres_dsn, metadata_template) as dsn:
        yield dsn


@pytest.fixture
def metadata_dsn(shared_dsn):
    forget_remote_logs(shared_dsn)
    return shared_dsn


@per_class
async def database(shared_dsn):
    async with Database(DatabaseOptions(dsn=shared_dsn, pool_size=6)) as database:
        yield database


@per_class
async def service(shared_dsn):
    async with running_server(metadata_settings(shared_dsn)) as server:
        yield server


class TestInMemory(RemoteLogMetadataManagerContract):
    @per_test
    async def rlmm(self) -> RemoteLogMetadataManager:
        manager = InMemoryRemoteLogMetadataManager()
        await manager.configure({})
        return manager


class TestPlainPlugin(PluginContract):
    """A plugin that has only the abstract methods, and so every default."""

    @per_test
    async def rlmm(self) -> RemoteLogMetadataManager:
        return plain_plugin(InMemoryRemoteLogMetadataManager())


class TestSql(RemoteLogMetadataManagerContract):
    @per_test
    async def rlmm(self, metadata_dsn: str) -> AsyncIterator[RemoteLogMetadataManager]:
        manager = SqlRemoteLogMetadataManager()
        await manager.configure({"dsn": metadata_dsn, "pool.size": "6", "broker.id": "1"})
        yield manager
        await manager.close()


@pytest.mark.wide
class TestSqlThroughPgBouncer(TestSql):
    @pytest.fixture
    def metadata_dsn(self, metadata_dsn, through_pgbouncer):
        return through_pgbouncer(metadata_dsn)


class TestSqlInSmallSteps(RemoteLogMetadataManagerContract):
    """Pages and batches of a few rows, so that every boundary is crossed."""

    @per_test
    async def rlmm(
        self, database: Database, metadata_dsn: str
    ) -> AsyncIterator[RemoteLogMetadataManager]:
        async with ChangeSignal(database) as signal:
            yield PostgresRemoteLogMetadataManager(
                database,
                signal,
                clock=SystemClock(),
                trace_id=lambda: "",
                page_size=3,
                watch_poll_s=0.2,
                forget_batch=1,
            )


class TestGrpcOverSql(RemoteLogMetadataManagerContract):
    @per_test
    async def rlmm(
        self, service: GrpcServer, metadata_dsn: str
    ) -> AsyncIterator[RemoteLogMetadataManager]:
        manager = GrpcRemoteLogMetadataManager()
        await manager.configure({"endpoints": f"127.0.0.1:{service.port}"})
        yield manager
        await manager.close()


class TestGrpcOverMemory(RemoteLogMetadataManagerContract):
    """The servicer alone, over the fake."""

    @per_test
    async def rlmm(self) -> AsyncIterator[RemoteLogMetadataManager]:
        server = GrpcServer(
            GrpcServerSettings(drain_grace_s=0.1),
            name="metadata",
            endless_methods=["/aquifer.metadata.v1.RemoteLogMetadataService/WatchPartition"],
        )
        metadata = InMemoryRemoteLogMetadataManager()
        server.add(
            add_RemoteLogMetadataServiceServicer_to_server,
            RemoteLogMetadataServicer(metadata, summaries=metadata, pauses=metadata),
        )
        async with server:
            manager = GrpcRemoteLogMetadataManager()
            await manager.configure({"endpoints": f"127.0.0.1:{server.port}"})
            yield manager
            await manager.close()
