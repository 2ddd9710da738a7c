"""What is left of a stateless broker after its lease has expired."""

import pytest
from aquifer.metadata.v1.cluster_recovery_service_pb2 import ExportManifestRequest
from aquifer.metadata.v1.cluster_recovery_service_pb2_grpc import ClusterRecoveryServiceStub
from aquifer_broker.cluster.metadata_client import GrpcClusterMetadata
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_core.cluster_metadata.topology import NewTopic
from aquifer_metadata.adapters.postgres.recovery import manifest
from aquifer_metadata.app import running_server
from aquifer_metadata.settings import ClusterSettings
from aquifer_rpc.channel import connect
from aquifer_rpc.client.calls import call_stream
from fixtures.broker.cluster_steps import (
    HOME_FEATURES,
    STATELESS_FEATURES,
    broker_epochs,
    new_process,
    register_stateless,
    snapshot,
)
from fixtures.metadata.metadata_service import metadata_settings, set_lease_ends
from fixtures.polling import eventually


async def test_expired_brokers_are_removed_and_the_manifest_is_still_exported(
    metadata_dsn, metadata_channel
):
    metadata = GrpcClusterMetadata(metadata_channel)
    for _ in range(2):
        await register_stateless(metadata)
    await GrpcJournalStore(metadata_channel).claim("coordinator", "127.0.0.1:1")
    await metadata.create_topics([NewTopic(name="t")])

    async def all_removed():
        return not await broker_epochs(metadata)

    # Only this second replica expires leases.
    async with running_server(metadata_settings(metadata_dsn, broker_lease_ms=1_000)):
        await set_lease_ends(metadata_dsn, in_s=-1)
        await eventually(all_removed, timeout_s=60)

    request = ExportManifestRequest(cluster_id=(await snapshot(metadata)).cluster_id)
    parts = call_stream(ClusterRecoveryServiceStub(metadata_channel).ExportManifest, request)
    exported = manifest.decode(b"".join([each.data async for each in parts]))
    assert [each.name for each in exported.topics] == ["t"]


@pytest.mark.parametrize(
    ("given", "lengths"), [({}, [9_000, 7_000]), ({"broker_lease_ms": 20_000}, [20_000] * 2)]
)
async def test_a_stateless_broker_has_a_shorter_lease_unless_one_is_set(
    metadata_dsn, given, lengths
):
    cluster = ClusterSettings(lease_check_interval_s=3_600, **given)
    settings = metadata_settings(metadata_dsn).model_copy(update={"cluster": cluster})
    async with running_server(settings) as server, connect(f"127.0.0.1:{server.port}") as channel:
        metadata = GrpcClusterMetadata(channel)
        for broker_id, features in enumerate((HOME_FEATURES, STATELESS_FEATURES)):
            lease = await metadata.register_broker(new_process(broker_id, features=features))
            renewed_ms = await metadata.heartbeat(broker_id, lease.broker_epoch)
            assert lease.lease_ms == renewed_ms == lengths[broker_id]
