"""Reads the shards of the journal, and what it keeps in the WAL."""

from collections import defaultdict
from collections.abc import Collection
from typing import Final

from aquifer.metadata.v1 import wal_metadata_service_pb2 as pb
from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.errors import AquiferError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.store import Shards
from aquifer_rpc.convert.journal import shards_from_pb

from aquifer_admin.services.connection import Session
from aquifer_admin.services.peer import is_unsupported

LISTING_TIMEOUT_S: Final = 600.0


async def read_shards(session: Session) -> Shards | None:
    """None if the metadata service is of a release without coordinators."""
    try:
        response = await session.metadata.describe_shards()
    except AquiferError as error:
        if is_unsupported(error):
            return None
        raise
    return shards_from_pb(response.shards)


async def read_pins(session: Session, topic_id: str = "") -> list[pb.ListJournalPinsResponse]:
    """The partitions that keep WAL epochs, of one topic or of all."""
    return await session.metadata.list_journal_pins.within(LISTING_TIMEOUT_S)(topic_id=topic_id)


async def needed_files(
    session: Session, partitions: Collection[TopicIdPartition]
) -> dict[WalFileId, set[TopicIdPartition]]:
    """The files that hold the untiered records of partitions."""
    listing = session.metadata.list_journal_files.within(LISTING_TIMEOUT_S)
    wanted = {(partition.topic_id, partition.partition): partition for partition in partitions}
    files: defaultdict[str, set[TopicIdPartition]] = defaultdict(set)
    for topic_id in {partition.topic_id for partition in partitions}:
        async with listing.open(topic_id=str(topic_id)) as responses:
            async for response in responses:
                if partition := wanted.get((topic_id, response.partition)):
                    for name in response.names:
                        files[name].add(partition)
    return {WalFileId.parse(name): users for name, users in files.items()}
