"""Aborted transactions of a range of remote records (Kafka's RemoteLogManager)."""

from bisect import bisect_left
from contextlib import suppress
from dataclasses import dataclass

from aquifer_core.errors import CorruptDataError, RemoteResourceNotFoundError
from aquifer_core.formats.indexes.offset_index import OffsetIndex
from aquifer_core.formats.indexes.transaction_index import (
    AbortedTransaction,
    collect_aborted,
    decode_entries,
)
from aquifer_core.leader_epoch import LeaderEpochCache
from aquifer_core.producers.outcomes import OpenAtEnd, distinct_transactions, open_at_end
from aquifer_core.remote_log.lineage import readable_until
from aquifer_core.segment import IndexType, RemoteLogSegmentMetadata

from aquifer_manager.domain.fetch.segment_finder import SegmentFinder
from aquifer_manager.domain.ports import IndexSource


@dataclass(slots=True, kw_only=True)
class _Search:
    """A range of a segment; `upper_bound` is computed only when an index needs it."""

    segment: RemoteLogSegmentMetadata
    lineage: LeaderEpochCache
    fetch_offset: int
    max_bytes: int
    local_log_start_offset: int | None
    upper_bound: int | None = None


class AbortedTransactions:
    """Collects the aborted transactions of a READ_COMMITTED response from remote transaction indexes.

    A transaction's entry is in the segment with its abort marker, possibly far after the range read. The
    search visits segments that may have an index until an entry's last stable offset reaches the end of the
    range. The broker adds entries from the local log.
    """

    def __init__(self, finder: SegmentFinder, indexes: IndexSource) -> None:
        self._finder = finder
        self._indexes = indexes

    async def collect(
        self,
        segment: RemoteLogSegmentMetadata,
        lineage: LeaderEpochCache,
        fetch_offset: int,
        max_bytes: int,
        *,
        local_log_start_offset: int | None = None,
        last_offset: int | None = None,
    ) -> tuple[AbortedTransaction, ...]:
        """Distinct aborted transactions in up to `max_bytes` of a segment, from an offset.

        The result may include transactions after the range, which consumers ignore. No index is
        read when no segment from this one on has a transaction index. Markers after the lineage
        left a segment decide nothing; `last_offset` is that point in the first segment, if the
        caller knows it.

        Raises:
            RemoteResourceNotFoundError, CorruptDataError: An index is lost, and may have decided a
                transaction of this segment.
        """
        if last_offset is None:
            last_offset = readable_until(segment, lineage.entries, fetch_offset)
        search = _Search(
            segment=segment,
            lineage=lineage,
            fetch_offset=fetch_offset,
            max_bytes=max_bytes,
            local_log_start_offset=local_log_start_offset,
        )
        chosen: dict[AbortedTransaction, None] = {}
        current: RemoteLogSegmentMetadata | None = segment
        while current is not None:
            if not current.txn_index_empty:
                try:
                    data = await self._indexes.index(current, IndexType.TRANSACTION)
                except RemoteResourceNotFoundError, CorruptDataError:
                    known = None if current is segment else await self._open_before(search, current)
                    # No size keeps a read below an undecided transaction: after a compaction gap,
                    # the first batch may be part of it.
                    if known is None or known.undecided:
                        raise
                    chosen.update(dict.fromkeys(known.aborted))
                    break
                entries = [
                    entry for entry in decode_entries(data) if entry.last_offset <= last_offset
                ]
                aborted, complete = collect_aborted(
                    entries, fetch_offset, await self._upper_bound(search)
                )
                chosen.update(dict.fromkeys(aborted))
                if complete:
                    break
            offset = last_offset + 1
            current = await self._next_with_index(search, offset)
            if current is not None:
                last_offset = readable_until(
                    current, lineage.entries, max(offset, current.start_offset)
                )
        return tuple(distinct_transactions(chosen))

    async def _open_before(
        self, search: _Search, lost: RemoteLogSegmentMetadata
    ) -> OpenAtEnd | None:
        """Returns the transactions of the searched segment that may end in a lost one or later;
        None without a valid snapshot.

        They keep the segment readable when a later segment's transaction index is lost.
        """
        segment = search.segment
        last_offset = readable_until(segment, search.lineage.entries, search.fetch_offset)
        if last_offset < segment.end_offset:
            return None  # The snapshot counts markers that an unclean election gave up.
        own = await self._open_at_end(segment)
        before = lost.start_offset - 1
        epoch = search.lineage.epoch_for_offset(before)
        if own is None or not own.undecided or before <= segment.end_offset or epoch is None:
            return own
        previous = await self._finder.at(segment.topic_id_partition, epoch, before)
        with suppress(RemoteResourceNotFoundError, CorruptDataError):
            # The search has passed the markers of those that are not open there any more.
            if (
                previous is not None
                and previous.end_offset == before
                and (later := await self._open_at_end(previous)) is not None
            ):
                starts = {entry.first_offset for entry in (*later.aborted, *later.undecided)}
                undecided = (entry for entry in own.undecided if entry.first_offset in starts)
                return OpenAtEnd(own.aborted, tuple(undecided))
        return own

    async def _open_at_end(self, segment: RemoteLogSegmentMetadata) -> OpenAtEnd | None:
        snapshot = await self._indexes.index(segment, IndexType.PRODUCER_SNAPSHOT)
        return open_at_end(bytes(snapshot), segment.end_offset) if snapshot else None

    async def _upper_bound(self, search: _Search) -> int:
        """Exclusive upper bound of the offsets that the read may return."""
        if search.upper_bound is None:
            segment = search.segment
            index = OffsetIndex(
                await self._indexes.index(segment, IndexType.OFFSET), segment.start_offset
            )
            bound = upper_bound_offset(index, search.fetch_offset, search.max_bytes)
            search.upper_bound = segment.end_offset + 1 if bound is None else bound
        return search.upper_bound

    async def _next_with_index(
        self, search: _Search, offset: int
    ) -> RemoteLogSegmentMetadata | None:
        """The first segment at or after an offset, epoch by epoch, that may have a transaction index.

        Results are not cached. A negative result covers only what was remote at the time, so caching it would
        miss transactions of a segment that was since copied and deleted locally. Positive results are rare.
        `FetchService` hides the latency instead.
        """
        return await self._finder.next_with_transactions(
            search.segment.topic_id_partition,
            search.lineage.entries,
            offset,
            local_log_start_offset=search.local_log_start_offset,
        )


def upper_bound_offset(index: OffsetIndex, fetch_offset: int, max_bytes: int) -> int | None:
    """Exclusive upper offset bound of a read of `max_bytes`; None for the segment's end.

    The batch that holds the offset starts at or before the first entry at or after the offset. Reckoning from
    that entry covers a first batch larger than `max_bytes` as well: positions of entries are boundaries of
    batches.
    """
    slot = bisect_left(index, fetch_offset, key=lambda entry: entry.offset)
    if slot == len(index):
        return None
    return index.fetch_upper_bound_offset(index[slot].position, max_bytes)
