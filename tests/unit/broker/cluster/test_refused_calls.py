"""A call that the metadata service does not serve fails, and is not taken for an empty answer."""

import grpc
import pytest
from aquifer_broker.app.deleted_topics import ask_fates
from aquifer_broker.cluster.group_lag_client import GrpcGroupLag
from aquifer_broker.cluster.metadata_client import GrpcClusterMetadata
from aquifer_broker.read_replica.clients import SourceClient
from aquifer_core.cluster_metadata.lag import LagKind
from aquifer_core.errors import AquiferError
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.channel import connect

CALLS = {
    "fates of deleted topics": lambda channel: ask_fates(channel, [KafkaUuid.random()]),
    "quotas": lambda channel: GrpcClusterMetadata(channel).access.sync_quotas(None),
    "lag": lambda channel: GrpcGroupLag(channel).summarize(LagKind.CONSUMER, 1, {}, 10),
    "group ids": lambda channel: GrpcClusterMetadata(channel).group_states.group_ids(),
    "group": lambda channel: GrpcClusterMetadata(channel).group_states.get("g"),
    "claim of an id": lambda channel: GrpcClusterMetadata(channel).claim_broker_id(1, "i", "lock"),
    "changes of a source": lambda channel: SourceClient(channel, []).changes(0),
}


@pytest.mark.parametrize("call", CALLS)
async def test_the_call_fails(call):
    server = grpc.aio.server()
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with connect(f"127.0.0.1:{port}") as channel:
            with pytest.raises(AquiferError) as failed:
                await CALLS[call](channel)
    finally:
        await server.stop(None)
    assert failed.value.__cause__.code() is grpc.StatusCode.UNIMPLEMENTED
