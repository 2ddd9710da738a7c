"""The probe of a broker that is still registered at this broker's address."""

from aquifer_broker.cluster import predecessor
from aquifer_core.cluster_metadata.topology import Endpoint


async def test_nothing_listens_at_a_malformed_host_name():
    """Encoding the name fails, so no resolver is asked."""
    assert not await predecessor._is_open(Endpoint(listener="PEER", host="a..b", port=9093))
