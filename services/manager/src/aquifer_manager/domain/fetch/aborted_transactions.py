"""Finds the aborted transactions in a range of remote records, as Kafka's RemoteLogManager does.

The *lineage* is the leader's epochs with their start offsets. It *leaves* a segment at the offset
from which the segment has records that an unclean election gave up.
"""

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
        """Returns the distinct aborted transactions in up to `max_bytes` of a segment, from `fetch_offset`.

        It reads the transaction index of this segment, and then those of later segments, until all
        transactions of the range have ended. Segments without such an index are skipped. The result
        may include transactions after the range, which consumers ignore.

        An unclean election may have given up the end of a segment, and the markers there are
        ignored. `last_offset` is the first segment's last valid offset, if the caller knows it.

        If the index of a later segment is lost, the producer snapshots are used instead, provided
        that they have the outcome of every open transaction.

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
        found: dict[AbortedTransaction, None] = {}
        current: RemoteLogSegmentMetadata | None = segment
        while current is not None:
            if not current.txn_index_empty:
                try:
                    data = await self._indexes.index(current, IndexType.TRANSACTION)
                except RemoteResourceNotFoundError, CorruptDataError:
                    open_transactions = (
                        None if current is segment else await self._open_before(search, current)
                    )
                    # With an unknown outcome, the read must fail. Ending it before that transaction
                    # would not be safe, because after a compaction gap even the first batch may
                    # belong to the transaction.
                    if open_transactions is None or open_transactions.undecided:
                        raise
                    found.update(dict.fromkeys(open_transactions.aborted))
                    break
                entries = [
                    entry for entry in decode_entries(data) if entry.last_offset <= last_offset
                ]
                aborted, complete = collect_aborted(
                    entries, fetch_offset, await self._upper_bound(search)
                )
                found.update(dict.fromkeys(aborted))
                if complete:
                    break
            offset = last_offset + 1
            current = await self._next_with_index(search, offset)
            if current is not None:
                last_offset = readable_until(
                    current, lineage.entries, max(offset, current.start_offset)
                )
        return tuple(distinct_transactions(found))

    async def _open_before(
        self, search: _Search, lost: RemoteLogSegmentMetadata
    ) -> OpenAtEnd | None:
        """Returns the searched segment's transactions that may end in the `lost` segment or later.

        `lost` is a later segment whose transaction index cannot be read, so producer snapshots are
        used in its place. The searched segment's snapshot lists the transactions that are open at
        that segment's end. Those without a recorded outcome are `undecided`. The snapshot just
        before `lost` then shows which of them have ended in between, and these are left out.

        Returns None if the searched segment has no valid snapshot.
        """
        segment = search.segment
        last_offset = readable_until(segment, search.lineage.entries, search.fetch_offset)
        if last_offset < segment.end_offset:
            return None  # The snapshot counts markers that an unclean election gave up.
        open_at_own_end = await self._open_at_end(segment)
        offset_before_lost = lost.start_offset - 1
        epoch = search.lineage.epoch_for_offset(offset_before_lost)
        # A second snapshot helps only if something is undecided, and segments lie in between.
        if (
            open_at_own_end is None
            or not open_at_own_end.undecided
            or offset_before_lost <= segment.end_offset
            or epoch is None
        ):
            return open_at_own_end
        previous = await self._finder.at(segment.topic_id_partition, epoch, offset_before_lost)
        with suppress(RemoteResourceNotFoundError, CorruptDataError):
            # A transaction that is not open just before the lost segment has its marker in a
            # segment whose index the search has already read.
            if (
                previous is not None
                and previous.end_offset == offset_before_lost
                and (open_before_lost := await self._open_at_end(previous)) is not None
            ):
                still_open_offsets = {
                    entry.first_offset
                    for entry in (*open_before_lost.aborted, *open_before_lost.undecided)
                }
                undecided = (
                    entry
                    for entry in open_at_own_end.undecided
                    if entry.first_offset in still_open_offsets
                )
                return OpenAtEnd(open_at_own_end.aborted, tuple(undecided))
        return open_at_own_end

    async def _open_at_end(self, segment: RemoteLogSegmentMetadata) -> OpenAtEnd | None:
        snapshot = await self._indexes.index(segment, IndexType.PRODUCER_SNAPSHOT)
        return open_at_end(bytes(snapshot), segment.end_offset) if snapshot else None

    async def _upper_bound(self, search: _Search) -> int:
        """Returns the exclusive upper bound of the offsets that the read may return, and caches it."""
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
        """Returns the first segment at or after `offset` that may have a transaction index, or None.

        Results are not cached. A cached None would go stale once a new segment is copied and
        deleted locally, and that segment's aborted transactions would then be missed. Other results
        are too rare to be worth caching. `FetchService` hides the latency by running the search
        alongside the read.
        """
        return await self._finder.next_with_transactions(
            search.segment.topic_id_partition,
            search.lineage.entries,
            offset,
            local_log_start_offset=search.local_log_start_offset,
        )


def upper_bound_offset(index: OffsetIndex, fetch_offset: int, max_bytes: int) -> int | None:
    """Returns an exclusive bound on the offsets in a read of `max_bytes`; None for the segment's end.

    The bytes are counted from the first index entry at or after `fetch_offset`. The read starts at
    or before that entry, so the bound may be too high but is never too low. Index entries lie on
    batch boundaries, so the bound also covers a first batch that is larger than `max_bytes`.
    """
    slot = bisect_left(index, fetch_offset, key=lambda entry: entry.offset)
    if slot == len(index):
        return None
    return index.fetch_upper_bound_offset(index[slot].position, max_bytes)
