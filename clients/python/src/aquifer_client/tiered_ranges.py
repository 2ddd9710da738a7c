"""Reads the offsets that a cluster's segments hold, and which of them have changed."""

from collections.abc import Collection, Sequence

from aquifer_core.cluster_metadata.read_replica import SourceRange
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_rpc.channel import Channel

from aquifer_client.services.metadata import MetadataServiceClient


class TieredRanges:
    """The bounds of logs that have only segments.

    Methods raise `AquiferError` if the metadata service does not respond.
    """

    def __init__(self, metadata: Channel) -> None:
        self._metadata = MetadataServiceClient(metadata)
        self._cursor = 0

    async def of(
        self, partitions: Collection[TopicIdPartition]
    ) -> dict[TopicIdPartition, SourceRange]:
        """Reads the present ranges."""
        return dict(zip(partitions, await self._metadata.source_ranges(partitions), strict=True))

    async def changed(self) -> Sequence[tuple[KafkaUuid, int]] | None:
        """Returns the topic id and number of each partition whose range may have changed since the last call.

        None means that any partition may have changed.
        """
        self._cursor, changed = await self._metadata.source_changes(self._cursor)
        return changed
