"""Reads the lineage and the open transactions at the end of a source's tiered records."""

import asyncio

from aquifer_core.cluster_metadata.read_replica import SourceRange
from aquifer_core.errors import CorruptIndexError, UnavailableError
from aquifer_core.formats.log_dir.producer_snapshot import decode_snapshot
from aquifer_core.ids import TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochCache, LeaderEpochEntry
from aquifer_core.ports import RemoteLogMetadataManager, RemoteStorageManager
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_broker.log.tail.remote_only import TieredEnd
from aquifer_broker.tiering.restore.remote_part import fetch_lineage, fetch_producer_snapshot


class TieredEnds:
    """Reads the state at a partition's tiered end. That usually costs one lookup, and two indexes of the last segment."""

    def __init__(self, metadata: RemoteLogMetadataManager, storage: RemoteStorageManager) -> None:
        self._metadata = metadata
        self._storage = storage

    async def read(self, tip: TopicIdPartition, extent: SourceRange) -> TieredEnd:
        """Returns the tiered end. Raises `AquiferError` if a service is unavailable, or the last segment is gone or damaged."""
        start, end = extent.start_offset, extent.end_offset
        following = [LeaderEpochEntry(extent.next_epoch, end)] if extent.next_epoch >= 0 else []
        if end <= start:
            return TieredEnd(end, end, following)
        last = await self._metadata.remote_log_segment_metadata(tip, extent.last_epoch, end - 1)
        if last is None:
            raise UnavailableError(f"the source has no segment with offset {end - 1} of {tip}")
        epochs, stable_offset = await asyncio.gather(
            fetch_lineage(self._metadata, self._storage, last, start),
            self._stable_offset(last, end),
        )
        tiered = (entry for entry in epochs if entry.start_offset < end)
        lineage = LeaderEpochCache([*tiered, *following])
        while stable_offset is None:
            # The snapshot of an earlier segment gives a lower bound.
            before = last.start_offset - 1
            epoch = lineage.epoch_for_offset(before) if before >= start else None
            if epoch is None or not (
                last := await self._metadata.remote_log_segment_metadata(tip, epoch, before)
            ):
                stable_offset = start
            else:
                stable_offset = await self._stable_offset(last, before + 1)
        return TieredEnd(end, stable_offset, lineage.entries)

    async def _stable_offset(self, segment: RemoteLogSegmentMetadata, end: int) -> int | None:
        """The last stable offset of a log that ends at `end`; None unless the segment ends there, and has a valid snapshot."""
        if segment.end_offset + 1 != end:
            return None
        try:
            producers = decode_snapshot(
                await fetch_producer_snapshot(self._storage, segment) or b""
            )
        except CorruptIndexError:
            return None
        begun = (producer.current_txn_first_offset for producer in producers)
        return min((offset for offset in begun if offset >= 0), default=end)
