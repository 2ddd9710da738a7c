"""Keeps aborted records hidden, even if the later segment with their abort marker is lost.

A segment's producer snapshot lists the transactions that are open at its end, with their outcome if
that was known. A *gap* is a range of offsets whose records are lost.
"""

from collections.abc import Sequence
from itertools import chain
from typing import Final

from aquifer_core.concurrency.loading_cache import LoadingCache
from aquifer_core.errors import CorruptIndexError
from aquifer_core.formats.indexes.transaction_index import AbortedTransaction
from aquifer_core.ids import KafkaUuid
from aquifer_core.ports import RemoteLogMetadataManager, RemoteStorageManager
from aquifer_core.producers.outcomes import OpenAtEnd, open_at_end
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_broker.log.base import Log
from aquifer_broker.tiering.restore.remote_part import fetch_producer_snapshot

_SEGMENTS: Final = 4096


class SegmentOutcomes:
    """Reads the producer snapshot of each segment with transactional records once. The owner closes it."""

    def __init__(self, metadata: RemoteLogMetadataManager, storage: RemoteStorageManager) -> None:
        self._metadata = metadata
        self._storage = storage
        self._snapshots: LoadingCache[KafkaUuid, OpenAtEnd] = LoadingCache(_SEGMENTS)

    async def close(self) -> None:
        """Cancels the reads in flight."""
        await self._snapshots.close()

    async def hidden(
        self, log: Log, segment: RemoteLogSegmentMetadata
    ) -> Sequence[AbortedTransaction]:
        """Returns the transactions that are open at a segment's end, and must be treated as aborted.

        These are the transactions known to abort, and those of unknown outcome that are still open
        where the next gap begins, since their markers may be lost in it.

        Raises:
            AquiferError: The segment is damaged, or a service is unavailable.
        """
        aborted, undecided = await self._open_at_end(segment)
        later_gap_starts = (
            gap.start_offset for gap in log.losses.gaps() if gap.start_offset > segment.end_offset
        )
        if not undecided or (gap_start := min(later_gap_starts, default=None)) is None:
            return aborted
        # The segment that ends right before the gap lists the transactions that are open there.
        epoch = log.leader_epochs.epoch_for_offset(gap_start - 1)
        before_gap = (
            None
            if epoch is None
            else await self._metadata.remote_log_segment_metadata(
                log.topic_id_partition, epoch, gap_start - 1
            )
        )
        if before_gap is None or before_gap.end_offset >= gap_start:
            return aborted  # No segment ends where the gap begins, so no segment is lost there.
        aborted_at_gap, undecided_at_gap = await self._open_at_end(before_gap)
        open_at_gap = {
            transaction.first_offset for transaction in chain(aborted_at_gap, undecided_at_gap)
        }
        return [
            *aborted,
            *(transaction for transaction in undecided if transaction.first_offset in open_at_gap),
        ]

    async def _open_at_end(self, segment: RemoteLogSegmentMetadata) -> OpenAtEnd:
        """Returns a segment's open transactions. Their read outlives a fetch that expires, and serves the next."""
        return await self._snapshots.get(segment.segment_id.id, lambda: self._read(segment))

    async def _read(self, segment: RemoteLogSegmentMetadata) -> OpenAtEnd:
        """Reads the transactions that are open at a segment's end from its producer snapshot.

        Without a valid snapshot the result is empty, and the transaction indexes of later segments
        alone decide what is aborted.
        """
        snapshot = await fetch_producer_snapshot(self._storage, segment)
        try:
            return open_at_end(snapshot or b"", segment.end_offset)
        except CorruptIndexError:
            return OpenAtEnd()
