"""`ClusterMetadata`: the in-memory one, and the metadata service on PostgreSQL."""

import pytest
from aquifer_broker.cluster.metadata_client import GrpcClusterMetadata
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_metadata.app import running_server
from aquifer_rpc.channel import connect
from fixtures.broker.cluster_metadata import InMemoryClusterMetadata
from fixtures.metadata.metadata_service import metadata_settings


@pytest.fixture(params=["memory", "service"])
def metadata(request, lease_ms):
    return request.getfixturevalue(f"{request.param}_metadata")


@pytest.fixture
def lease_ms():
    """Longer than a test can take."""
    return 600_000


@pytest.fixture
def memory_metadata(lease_ms):
    return InMemoryClusterMetadata(lease_ms, watch_heartbeat_s=0.05)


@pytest.fixture
async def service_metadata(metadata_dsn, lease_ms):
    async with (
        running_server(metadata_settings(metadata_dsn, broker_lease_ms=lease_ms)) as server,
        connect(f"127.0.0.1:{server.port}") as channel,
    ):
        # Coordinated topics are refused until a coordinator has run.
        await GrpcJournalStore(channel).claim("coordinator", "127.0.0.1:1")
        yield GrpcClusterMetadata(channel)
