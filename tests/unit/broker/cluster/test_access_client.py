"""A metadata service that predates client quotas."""

import grpc
import pytest
from aquifer_broker.cluster.access_client import GrpcAccessStore
from aquifer_core.cluster_metadata.quotas import QuotaKey
from aquifer_core.errors import InvalidRequestError
from aquifer_rpc.channel import connect


async def test_it_reports_no_change_and_refuses_quotas():
    server = grpc.aio.server()
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with connect(f"127.0.0.1:{port}") as channel:
            store = GrpcAccessStore(channel)
            assert await store.sync_quotas(None) is None
            with pytest.raises(InvalidRequestError, match="upgrade it first"):
                await store.alter_quotas({QuotaKey("producer_byte_rate", "alice", None): 1.0})
    finally:
        await server.stop(None)
