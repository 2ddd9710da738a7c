"""Offline and under-replicated partitions in `aquifer status` and in metrics."""

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer_metadata.adapters.postgres.cluster.health import PartitionHealth
from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from aquifer_rpc.channel import connect
from aquifer_rpc.client.calls import call_unary
from fixtures.metadata.cluster_calls import create, register
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader


async def test_status_and_metrics_report_the_partitions_of_a_stopped_broker(
    admin_suite, metadata_dsn
):
    async with connect(admin_suite.admin.metadata) as channel:
        stub = ClusterMetadataServiceStub(channel)
        leases = {each: await register(stub, each, endpoints=[]) for each in (7, 8)}
        for name, replicas in {"both": [7, 8], "growing": [7], "single": [8]}.items():
            await create(stub, name, assignments=[pb.ReplicaAssignment(replicas=replicas)])
        growing = pb.PartitionReassignment(topic="growing", replicas=[7, 8])
        await call_unary(
            stub.ReassignPartitions, pb.ReassignPartitionsRequest(reassignments=[growing])
        )
        await call_unary(
            stub.UnregisterBroker,
            pb.UnregisterBrokerRequest(broker_id=8, broker_epoch=leases[8].broker_epoch),
        )

    rows = (await admin_suite.admin.run("status", "--json")).document["unhealthy_partitions"]
    assert [(row["topic"], row["state"], row["waiting_for"]) for row in rows] == [
        ("single", "offline", [8]),
        ("both", "under-replicated", [8]),
    ]

    reader = InMemoryMetricReader()
    meter = MeterProvider(metric_readers=[reader], shutdown_on_exit=False).get_meter("test")
    async with Database(DatabaseOptions(dsn=metadata_dsn)) as database:
        await PartitionHealth(database, meter).record()
    metrics = reader.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics
    assert {each.name: each.data.data_points[0].value for each in metrics} == {
        "aquifer.cluster.partitions.offline": 1,
        "aquifer.cluster.partitions.under_replicated": 1,
    }


async def test_status_counts_a_recovering_leader(admin_suite):
    async with connect(admin_suite.admin.metadata) as channel:
        stub = ClusterMetadataServiceStub(channel)
        lease = await register(stub, 7, endpoints=[])
        await create(stub, "on-7", assignments=[pb.ReplicaAssignment(replicas=[7])])
        stop = pb.UnregisterBrokerRequest(broker_id=7, broker_epoch=lease.broker_epoch)
        await call_unary(stub.UnregisterBroker, stop)
        await register(stub, 7, endpoints=[])

    status = (await admin_suite.admin.run("status", "--json")).document
    rows = status["unhealthy_partitions"]
    assert [(row["topic"], row["state"], row["waiting_for"]) for row in rows] == [
        ("on-7", "recovering", [7])
    ]
    assert status["partitions"]["leaderless_partitions"] == 1
