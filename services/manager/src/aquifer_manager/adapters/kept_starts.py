"""Asks the metadata service which deleted records the trash still owes."""

from aquifer.metadata.v1 import trash_service_pb2 as pb
from aquifer.metadata.v1.trash_service_pb2_grpc import TrashServiceStub
from aquifer_core.errors import AquiferError
from aquifer_core.ids import TopicIdPartition
from aquifer_rpc.channel import Channel
from aquifer_rpc.client.calls import call_unary
from aquifer_rpc.convert import tip_to_pb
from aquifer_rpc.errors import is_unimplemented


async def find_kept_start(
    channel: Channel, partition: TopicIdPartition, log_start_offset: int
) -> int:
    """Implements `FindKeptStart`. A service of 0.5.0 or earlier cannot say, so nothing is dropped until it is upgraded."""
    request = pb.GetKeptStartRequest(
        partition=tip_to_pb(partition), log_start_offset=log_start_offset
    )
    try:
        return (await call_unary(TrashServiceStub(channel).GetKeptStart, request)).kept_start_offset
    except AquiferError as error:
        if is_unimplemented(error):
            return 0
        raise
