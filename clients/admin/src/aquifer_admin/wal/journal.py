"""Reads the shards of the journal, and what it keeps in the WAL."""

from collections import defaultdict
from collections.abc import Collection
from contextlib import aclosing
from typing import Final

from aquifer.metadata.v1 import journal_service_pb2 as journal_pb2
from aquifer.metadata.v1 import wal_metadata_service_pb2 as pb
from aquifer.metadata.v1.journal_service_pb2_grpc import JournalServiceStub
from aquifer.metadata.v1.wal_metadata_service_pb2_grpc import WalMetadataServiceStub
from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.errors import AquiferError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.store import Shards
from aquifer_rpc.errors import is_unimplemented
from aquifer_rpc.journal_convert import shards_from_pb

from aquifer_admin.services.connection import Role, Session

LISTING_TIMEOUT_S: Final = 600.0


async def read_shards(session: Session) -> Shards | None:
    """None if the metadata service is of a release without coordinators."""
    peer = session.peer(Role.METADATA)
    stub = JournalServiceStub(peer.channel)
    try:
        response = await peer.ask(stub.DescribeShards, journal_pb2.DescribeShardsRequest())
    except AquiferError as error:
        if isinstance(error.__cause__, AquiferError) and is_unimplemented(error.__cause__):
            return None
        raise
    return shards_from_pb(response.shards)


async def read_pins(session: Session, topic_id: str = "") -> list[pb.ListJournalPinsResponse]:
    """The partitions that keep WAL epochs, of one topic or of all."""
    peer = session.peer(Role.METADATA)
    stub = WalMetadataServiceStub(peer.channel)
    request = pb.ListJournalPinsRequest(topic_id=topic_id)
    responses = peer.read(stub.ListJournalPins, request, timeout_s=LISTING_TIMEOUT_S)
    async with aclosing(responses):
        return [each async for each in responses]


async def needed_files(
    session: Session, partitions: Collection[TopicIdPartition]
) -> dict[WalFileId, set[TopicIdPartition]]:
    """The files that hold the untiered records of partitions."""
    peer = session.peer(Role.METADATA)
    stub = WalMetadataServiceStub(peer.channel)
    wanted = {(each.topic_id, each.partition): each for each in partitions}
    files: defaultdict[str, set[TopicIdPartition]] = defaultdict(set)
    for topic_id in {each.topic_id for each in partitions}:
        request = pb.ListJournalFilesRequest(topic_id=str(topic_id))
        responses = peer.read(stub.ListJournalFiles, request, timeout_s=LISTING_TIMEOUT_S)
        async with aclosing(responses):
            async for response in responses:
                if partition := wanted.get((topic_id, response.partition)):
                    for name in response.names:
                        files[name].add(partition)
    return {WalFileId.parse(name): users for name, users in files.items()}
