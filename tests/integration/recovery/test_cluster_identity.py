"""Services refuse the processes of another database, and an empty database starts no cluster in a used store."""

import shutil

import pytest
from aquifer.broker.v1.broker_log_service_pb2 import ListProducersBehindRequest
from aquifer.broker.v1.broker_log_service_pb2_grpc import BrokerLogServiceStub
from aquifer.coordinator.v1.batch_coordinator_service_pb2 import SyncLogsRequest
from aquifer.coordinator.v1.batch_coordinator_service_pb2_grpc import BatchCoordinatorServiceStub
from aquifer.manager.v1.audit_report_service_pb2 import GetAuditReportRequest
from aquifer.manager.v1.audit_report_service_pb2_grpc import AuditReportServiceStub
from aquifer.metadata.v1.database_service_pb2 import DescribeDatabaseRequest
from aquifer.metadata.v1.database_service_pb2_grpc import DatabaseServiceStub
from aquifer.metadata.v1.remote_store_service_pb2 import DescribeOwnerRequest
from aquifer.metadata.v1.remote_store_service_pb2_grpc import RemoteStoreServiceStub
from aquifer.storage.v1.remote_storage_service_pb2 import GetCapabilitiesRequest
from aquifer.storage.v1.remote_storage_service_pb2_grpc import RemoteStorageServiceStub
from aquifer_client.journal.mirror import GrpcJournalMirror
from aquifer_core.cluster_metadata.database_position import cluster_digest
from aquifer_core.cluster_metadata.identity import identity_of
from aquifer_core.errors import ErrorReason, InvalidConfigurationError, UnavailableError
from aquifer_rpc.channel import connect
from aquifer_rpc.client.identity import ClusterIdentity
from fixtures.stack.recoverable_cluster import ClusterWithCoordinator

pytestmark = pytest.mark.wide

CREATE = "aquifer topics create t --diskless-mode coordinator"
REBUILD = "aquifer metadata rebuild --apply"


@pytest.fixture
async def cluster(tmp_path, metadata_dsn):
    async with ClusterWithCoordinator(tmp_path, metadata_dsn, linked=True) as made:
        await made.start_coordinator()
        await made.start_stateless()
        await made.json(CREATE)
        await made.produce("t", [b"old"])
        await made.wait_for_manifest(lambda each: each["topics"])
        yield made


async def test_every_service_refuses_another_cluster_and_another_rebuild_but_no_released_client(
    cluster,
):
    [broker] = (await cluster.snapshot()).brokers
    calls = {
        cluster.address("metadata"): lambda channel: RemoteStoreServiceStub(channel).DescribeOwner(
            DescribeOwnerRequest()
        ),
        cluster.address("storage"): lambda channel: RemoteStorageServiceStub(
            channel
        ).GetCapabilities(GetCapabilitiesRequest()),
        cluster.address("manager"): lambda channel: AuditReportServiceStub(channel).GetAuditReport(
            GetAuditReportRequest()
        ),
        cluster.coordinator_address: lambda channel: BatchCoordinatorServiceStub(channel).SyncLogs(
            SyncLogsRequest()
        ),
        broker.broker_log_address: lambda channel: BrokerLogServiceStub(
            channel
        ).ListProducersBehind(ListProducersBehindRequest()),
    }
    own, identity = cluster_digest(cluster.nodes[0].view.cluster_id), ClusterIdentity()
    for address, call in calls.items():
        async with connect(address, identity=identity) as channel:
            for identity.text in ("", identity_of(own, 0)):
                await call(channel)
            for identity.text, cause in (
                (identity_of(own, 1), "another database"),
                (identity_of(cluster_digest("other"), 0), "another cluster"),
            ):
                with pytest.raises(UnavailableError, match=cause) as refusal:
                    await call(channel)
                assert refusal.value.reason is ErrorReason.CLUSTER_MISMATCH


@pytest.mark.parametrize("remedy", ["rebuild", "share"])
async def test_an_empty_database_beside_a_used_store_waits_for_the_operator(cluster, remedy):
    await cluster.stop_all()
    await cluster.lose_database()
    shutil.rmtree(cluster.root / "manager")
    # A real loss would end the service's connections. Until it compares again, it hands out the old position.
    await DatabaseServiceStub(cluster.channel).DescribeDatabase(DescribeDatabaseRequest())

    with pytest.raises(
        InvalidConfigurationError, match=r"aquifer metadata rebuild.*aquifer store share"
    ):
        await cluster.start_stateless()
    await cluster.until_errors("database_outdated")

    await cluster.json(REBUILD if remedy == "rebuild" else "aquifer store share")
    await cluster.start_coordinator()
    await cluster.start_stateless()
    if remedy == "share":
        await cluster.json(CREATE)
    assert await cluster.produce("t", [b"new"]) == [int(remedy == "rebuild")]
    await cluster.until_errors()


async def test_a_repeated_rebuild_awaits_no_stateless_broker(cluster, monkeypatch):
    await cluster.stop("manager", 0, "coordinator")
    await cluster.lose_database()
    planned = await cluster.json("aquifer metadata rebuild")

    async def interrupt(*_):
        raise UnavailableError("interrupted")

    with monkeypatch.context() as patch, pytest.raises(UnavailableError):  # noqa: PT012
        patch.setattr(GrpcJournalMirror, "get", interrupt)
        await cluster.json(REBUILD)
    repeated = await cluster.json(REBUILD)

    assert repeated["cluster"]["brokers"] == []
    assert repeated["journal"]["partitions"] == planned["journal"]["partitions"]
