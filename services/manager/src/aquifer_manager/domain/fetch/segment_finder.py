"""Finds remote segments in metadata, or in the *local index* of them on this manager's disk.

The index is safe to use: a leader epoch and an offset identify the records, a deleted segment is
simply missing from the store, and `RemoteIndexes` drops the entries of replaced segments. It can
only lack data past its end. A *run*, the consecutive segments for a sequential reader, therefore
comes from the index when everything past its end is on the broker's disk. Other lookups use
metadata, and the index only while metadata is unavailable.

A lookup has two forms: `ask_metadata`, and `search_index`, which raises `_NotIndexedError` if the
index cannot answer.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import islice
from typing import Final

from aquifer_core.capabilities.segment_run import MAX_RUN_SEGMENTS, SegmentRun, trimmed_run
from aquifer_core.ids import TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochEntry
from aquifer_core.ports import Clock, RemoteLogMetadataManager
from aquifer_core.remote_log.lineage import first_difference, valid_until
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_manager.domain.backoff import RETRIABLE
from aquifer_manager.domain.fetch.plan import FetchRequest
from aquifer_manager.domain.ports import Telemetry
from aquifer_manager.domain.remote_index.indexes import RemoteIndexes
from aquifer_manager.domain.remote_index.ports import CoveredSegment, RemoteIndex

_METADATA_WAIT_S: Final = 2.0
_ASK_AGAIN_S: Final = 1.0


class _NotIndexedError(Exception):
    """The local index does not cover the lookup."""


class SegmentFinder:
    """Finds segments for readers. With a local index, it waits only briefly for metadata.

    `metadata_wait_s` is how long a lookup waits for metadata before it falls back to a local index.
    """

    def __init__(
        self,
        metadata: RemoteLogMetadataManager,
        indexes: RemoteIndexes,
        *,
        clock: Clock,
        telemetry: Telemetry,
        metadata_wait_s: float = _METADATA_WAIT_S,
    ) -> None:
        self._metadata = metadata
        self._indexes = indexes
        self._clock = clock
        self._telemetry = telemetry
        self._metadata_wait_s = metadata_wait_s
        self._metadata_down_until_s = float("-inf")

    async def at(
        self,
        tip: TopicIdPartition,
        leader_epoch: int,
        offset: int,
        *,
        local_log_start_offset: int | None = None,
        only_metadata: bool = False,
    ) -> RemoteLogSegmentMetadata | None:
        """Returns the finished segment that holds an offset for a leader epoch, or None.

        Args:
            leader_epoch: the offset's epoch in the caller's lineage.
            local_log_start_offset: offsets from here on need not be remote.
            only_metadata: skip the index, because an earlier result was stale.
        """

        def ask_metadata() -> Awaitable[RemoteLogSegmentMetadata | None]:
            return self._metadata.remote_log_segment_metadata(tip, leader_epoch, offset)

        def search_index(index: RemoteIndex) -> RemoteLogSegmentMetadata | None:
            """Returns the indexed segment, or None for an offset that is only on the broker."""
            covered = index.find_by_offset(offset)
            is_local = local_log_start_offset is not None and offset >= local_log_start_offset
            if covered is None and is_local:
                return None
            # The indexed segment counts only if it has the offset in the requested leader epoch.
            lineage = (LeaderEpochEntry(leader_epoch, offset),)
            if covered is None or valid_until(covered.metadata, lineage, offset) is None:
                raise _NotIndexedError
            return covered.metadata

        if only_metadata:
            self._indexes.mark_stale(tip, offset)
            return await ask_metadata()
        return await self._answer(tip, ask_metadata, search_index)

    async def run(self, request: FetchRequest) -> SegmentRun | None:
        """Finds a sequential reader's next segments in the local index, or else in metadata.

        Nothing is cached. A run also says whether any later segment has aborted transactions, and
        that can change with each copy.

        Returns:
            None if metadata does not respond but the index has entries. The caller can then plan a
                single read from the index.
        """
        if (run := await self._indexed_run(request)) is not None:
            return run
        tip = request.topic_id_partition

        def ask_metadata() -> Awaitable[SegmentRun]:
            return self._metadata.segment_run(
                tip, request.leader_epoch, request.fetch_offset, request.reach_bytes
            )

        def search_index(index: RemoteIndex) -> None:
            """Answers None if the index has entries. `_indexed_run` has found no run in them."""
            if index.start_offset is None:
                raise _NotIndexedError

        return await self._answer(tip, ask_metadata, search_index)

    async def _indexed_run(self, request: FetchRequest) -> SegmentRun | None:
        """Finds a run in the local index; None if metadata must be queried."""
        tip = request.topic_id_partition
        if request.fresh:
            self._indexes.mark_stale(tip, request.fetch_offset)
            return None
        if not self._indexes.is_ready(tip):
            return None
        try:
            return await self._indexes.read(tip, partial(_run, request))
        except _NotIndexedError:
            return None

    async def for_timestamp(
        self,
        tip: TopicIdPartition,
        lineage: dict[int, int],
        timestamp_ms: int,
        min_offset: int,
        *,
        local_log_start_offset: int,
    ) -> RemoteLogSegmentMetadata | None:
        """Returns the lineage's first finished segment that reaches `timestamp_ms` and `min_offset`.

        Returns None if no remote segment has such records. `lineage` maps leader epochs to their
        start offsets.
        """

        def ask_metadata() -> Awaitable[RemoteLogSegmentMetadata | None]:
            return self._metadata.find_segment_for_timestamp(tip, lineage, timestamp_ms, min_offset)

        def search_index(index: RemoteIndex) -> RemoteLogSegmentMetadata | None:
            entries = [LeaderEpochEntry(*entry) for entry in lineage.items()]
            _check_covers(index, entries, min_offset)
            covered = index.find_by_timestamp(timestamp_ms, min_offset)
            return _whole_segment(index, covered, local_log_start_offset)

        return await self._answer(tip, ask_metadata, search_index)

    async def next_with_transactions(
        self,
        tip: TopicIdPartition,
        lineage: Sequence[LeaderEpochEntry],
        offset: int,
        *,
        local_log_start_offset: int | None,
    ) -> RemoteLogSegmentMetadata | None:
        """Returns the lineage's first finished segment from `offset` on that may have aborted transactions.

        Returns None if there is none.
        """

        def search_index(index: RemoteIndex) -> RemoteLogSegmentMetadata | None:
            _check_covers(index, lineage, offset)
            return _whole_segment(
                index, index.next_with_transactions(offset), local_log_start_offset
            )

        return await self._answer(
            tip,
            lambda: self._next_with_transactions_in_metadata(tip, lineage, offset),
            search_index,
        )

    async def _next_with_transactions_in_metadata(
        self, tip: TopicIdPartition, lineage: Sequence[LeaderEpochEntry], offset: int
    ) -> RemoteLogSegmentMetadata | None:
        """Asks metadata for the next segment with a transaction index, epoch by epoch from that of the offset."""
        next_starts = [entry.start_offset for entry in lineage[1:]]
        for number, entry in enumerate(lineage):
            # An epoch ends where the next one starts. The last epoch has no end.
            epoch_end = next_starts[number] if number < len(next_starts) else None
            if epoch_end is not None and epoch_end <= offset:
                continue
            segment = await self._metadata.next_segment_with_txn_index(
                tip, entry.epoch, max(offset, entry.start_offset)
            )
            # A segment beyond the epoch's end has records that an unclean election gave up.
            if segment is not None and (epoch_end is None or segment.start_offset < epoch_end):
                return segment
        return None

    async def _answer[T](
        self,
        tip: TopicIdPartition,
        ask_metadata: Callable[[], Awaitable[T]],
        search_index: Callable[[RemoteIndex], T],
    ) -> T:
        """Answers a lookup from metadata, or from the index if metadata fails or is slow.

        After such a failure, the index is tried first for `_ASK_AGAIN_S`.

        Raises:
            UnavailableError, DeadlineExceededError: Neither source is available.
        """
        if not self._indexes.has(tip):
            return await ask_metadata()
        if self._clock.monotonic_s() < self._metadata_down_until_s:
            try:
                return await self._search_index(tip, search_index)
            except _NotIndexedError:
                return await ask_metadata()
        try:
            async with asyncio.timeout(self._metadata_wait_s):
                return await ask_metadata()
        except (TimeoutError, *RETRIABLE) as error:
            self._metadata_down_until_s = self._clock.monotonic_s() + _ASK_AGAIN_S
            try:
                return await self._search_index(tip, search_index)
            except _NotIndexedError:
                if isinstance(error, RETRIABLE):
                    raise error from None
        # Metadata was only slow, and there is no other source.
        return await ask_metadata()

    async def _search_index[T](self, tip: TopicIdPartition, look: Callable[[RemoteIndex], T]) -> T:
        # The list tells an answer of None from the None of an unreadable index.
        answers = await self._indexes.read(tip, lambda index: [look(index)])
        if not answers:
            raise _NotIndexedError
        self._telemetry.count("index.answers", 1, tip.topic)
        return answers[0]


def _run(request: FetchRequest, index: RemoteIndex) -> SegmentRun:
    """Returns the run that begins at the request's offset, from the index.

    Raises:
        _NotIndexedError: The index may lack some of the lineage's remote data from that offset on,
            or has no whole segment with the offset in the request's leader epoch.
    """
    offset, local_start = request.fetch_offset, request.local_log_start_offset
    _check_covers(index, request.lineage, offset)
    if local_start is None or index.end_offset + 1 < local_start:
        raise _NotIndexedError  # There may be segments between the index's end and the local log.
    # Each entry has a segment's first and last offset in the leader epoch, and the segment.
    chain: list[tuple[int, int, RemoteLogSegmentMetadata]] = []
    for covered in islice(index.segments_from(offset), MAX_RUN_SEGMENTS):
        bounds = covered.metadata.epoch_ranges().get(request.leader_epoch)
        if bounds is None or not covered.is_whole:
            break
        chain.append((*bounds, covered.metadata))
    if not chain:
        raise _NotIndexedError
    first_offset, last_offset, segment = chain[0]
    if not first_offset <= offset <= last_offset:
        raise _NotIndexedError
    return SegmentRun(
        segments=tuple(trimmed_run(chain, offset, request.reach_bytes)),
        may_have_transactions=index.last_transactional_offset >= segment.start_offset,
    )


def _check_covers(index: RemoteIndex, lineage: Sequence[LeaderEpochEntry], offset: int) -> None:
    """Rejects an index that has another lineage or starts after the offset."""
    start = index.start_offset
    if start is None or start > offset:
        raise _NotIndexedError
    if first_difference(index.lineage, lineage, offset, index.end_offset) is not None:
        raise _NotIndexedError


def _whole_segment(
    index: RemoteIndex, covered: CoveredSegment | None, local_log_start_offset: int | None
) -> RemoteLogSegmentMetadata | None:
    """Returns the segment that a search of the index has found, or None if there is certainly none.

    Raises:
        _NotIndexedError: The index serves only part of that segment, or it has found nothing but
            may end before the local log starts.
    """
    if covered is not None and covered.is_whole:
        return covered.metadata
    if (
        covered is None
        and local_log_start_offset is not None
        and index.end_offset + 1 >= local_log_start_offset
    ):
        return None
    raise _NotIndexedError
