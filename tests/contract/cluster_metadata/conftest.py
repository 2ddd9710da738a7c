"""`ClusterMetadata`, as the broker's client and the metadata service on PostgreSQL implement it."""

import pytest
from fixtures.metadata.cluster_port import running_cluster_port


@pytest.fixture
def lease_ms():
    """Longer than a test can take."""
    return 600_000


@pytest.fixture
async def metadata(shared_dsn, lease_ms):
    async with running_cluster_port(
        shared_dsn, broker_lease_ms=lease_ms, lease_check_interval_s=min(0.5, lease_ms / 4000)
    ) as port:
        await port.allow_coordinated_topics()
        yield port
