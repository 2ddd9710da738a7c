"""Tells the metadata service when a rebuild of segments is complete."""

from aquifer.metadata.v1 import database_service_pb2 as pb
from aquifer.metadata.v1.database_service_pb2_grpc import DatabaseServiceStub
from aquifer_core.errors import AquiferError, ErrorReason, PreconditionError
from aquifer_rpc.errors import is_unimplemented

from aquifer_admin.services.connection import Peer


async def complete_segment_rebuild(peer: Peer) -> None:
    """Lets Apache Kafka use the database again.

    Raises:
        PreconditionError: The database is out of date and belongs to broker nodes.
    """
    method = DatabaseServiceStub(peer.channel).CompleteSegmentRebuild
    try:
        response = await peer.ask(method, pb.CompleteSegmentRebuildRequest())
    except AquiferError as error:
        if isinstance(error.__cause__, AquiferError) and is_unimplemented(error.__cause__):
            return
        raise
    if response.outdated:
        raise PreconditionError(
            "the segments were added, but the topics and settings in the database are out of date too;"
            " stop all brokers and repeat without --segments-only",
            reason=ErrorReason.DATABASE_OUTDATED,
        )
