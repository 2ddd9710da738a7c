"""Reads which WAL epochs and files the journal still needs."""

from collections import defaultdict
from collections.abc import Collection
from typing import Final

from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.ids import TopicIdPartition

from aquifer_admin.services.connection import Session

LISTING_TIMEOUT_S: Final = 600.0


async def needed_files(
    session: Session, partitions: Collection[TopicIdPartition]
) -> dict[WalFileId, set[TopicIdPartition]]:
    """Maps each WAL file with untiered records of `partitions` to the partitions that need it."""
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
