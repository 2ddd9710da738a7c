"""Copies one partition from a link's source cluster, a segment at a time.

The *copy* is the partition in this cluster, and its *extent* is its range of offsets. *Decided*
records are those below the source's last stable offset. A *step* is one turn of work, which stores
at most one segment.

The copy is *confirmed* while the source is known to have the same history, and has *diverged* if
the source has lost or replaced copied records. It is *doubtful* if compaction at the source may
have removed a tombstone before it was copied. A *comparison*, or second reading, then reads both
sides again to find out whether the copy is *outdated* and must be made anew.
"""

import asyncio
import math
from contextlib import suppress
from dataclasses import replace
from itertools import islice
from typing import Final

import structlog
from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_core.cluster_metadata.read_replica import SourceRange
from aquifer_core.errors import (
    AquiferError,
    CorruptDataError,
    RemoteResourceNotFoundError,
    UnavailableError,
)
from aquifer_core.formats.batches.filler import MAX_FILLED
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_core.formats.log_dir.leader_epoch_checkpoint import parse_leader_epochs
from aquifer_core.formats.log_dir.producer_snapshot import decode_snapshot
from aquifer_core.ids import TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochCache
from aquifer_core.runtime.streams import closing
from aquifer_core.segment import IndexType, RemoteLogSegmentMetadata, RemoteLogSegmentMetadataUpdate
from aquifer_core.state import RemoteLogSegmentState
from aquifer_core.text.escaping import shell_arguments
from aquifer_rpc.convert import tip_to_pb

from aquifer_manager.adapters.links.failure import Failure
from aquifer_manager.adapters.links.parts import LinkContext
from aquifer_manager.adapters.links.reader import Fetched, SilentError, SourceReader
from aquifer_manager.adapters.links.second_reading import compare_further
from aquifer_manager.adapters.links.source import Source, SourceLog
from aquifer_manager.domain.links.checklist import conflict_remedy
from aquifer_manager.domain.links.completeness import Completeness
from aquifer_manager.domain.links.configs import LinkedConfigs
from aquifer_manager.domain.links.history import has_lost_end, is_comparable, lost_offset
from aquifer_manager.domain.links.next_segment import (
    CopyEnd,
    DivergedError,
    NextSegment,
    may_be_same_batch,
)
from aquifer_manager.domain.links.pacing import segment_bytes
from aquifer_manager.domain.links.tombstones import Comparison, may_have_missed
from aquifer_manager.domain.ports import segment_attributes, segment_log_fields

logger = structlog.get_logger(__name__)

SEGMENT_BYTES: Final = 32 << 20
"""With its last fetch, a segment takes the storage service one request, and its default budget has room for four."""

_FEW_OFFSETS: Final = 10_000
_INLINE_BYTES: Final = 16 << 10
"""Batches are added to a segment below this size without a thread, which would cost more."""
_RETRY_S: Final = 5.0
_COMPARISON_PAUSE_FACTOR: Final = 10
"""After a second reading, the next one waits this many times as long, unless a promotion needs it."""


class PartitionCopy:
    """The copy of a partition. Its segments are its only durable state, so every step begins by reading their bounds.

    Attributes:
        extent: The copy's bounds; None until they are read.
        seen: The source's log as it was last listed, at `seen_ms`; None until it is read.
        listing, copying: The latest failure to list the source's offsets, and to take a step.
        steps: The number of tasks that take its steps, or wait to.
        written_offset: The last offset of a producer's batch that this manager has copied; -1 if there is none.
        is_stale: The database may have other bounds or gaps than `extent`.
        is_held: A promotion wants no further segment.
        is_doubtful: The source may have removed a tombstone before it was copied.
        is_outdated: A comparison has shown that the copy lacks such a tombstone.
        has_diverged: The source was found to lack records of the copy, and has not shown them since.
    """

    def __init__(
        self, context: LinkContext, where: TopicIdPartition, earlier: pb.TopicProgress
    ) -> None:
        """`earlier` is what another manager has reported of the topic."""
        self.where: Final = where
        self.extent: SourceRange | None = None
        self.seen: SourceLog | None = None
        self.seen_ms = 0
        self.has_diverged = earlier.has_diverged
        self.expired_offsets = 0  # How many the source's retention deleted before they were copied.
        self.listing: Final = Failure()
        self.copying: Final = Failure()
        self.steps, self.written_offset = 0, -1
        self.is_stale = True
        self.is_held = self.is_doubtful = self.is_outdated = False
        self._context = context
        self._end: CopyEnd | None = None  # The cached epochs and open transactions at the end.
        # The source's leader epoch in which the copy was last confirmed. None asks for a check.
        self._checked_epoch: int | None = None
        self._first_start: int | None = None  # The source's log start when it was first seen.
        self._completeness = Completeness(earlier.complete_ms)
        # True until `observe` has decided whether an earlier manager left the copy doubtful.
        self._is_inherited = True
        # The copy is known to have missed no tombstone as of `_safe_ms`. A comparison last read
        # copied records at `_compared_ms`, and the next one may begin at `_comparison_due_ms`.
        self._safe_ms = self._compared_ms = self._comparison_due_ms = 0
        self._comparison: Comparison | None = None
        self._stepped_for: SourceLog | None = None  # The listing that the last step used.
        # When the last step began, and when a step last copied all decided records.
        self._stepped_s = self._caught_up_s = -math.inf

    @property
    def is_busy(self) -> bool:
        """Whether a step is running, or waits for a connection."""
        return bool(self.steps)

    @property
    def complete_ms(self) -> int:
        """The time at which the source had no record that the copy lacks; 0 if that is unknown.

        This time does not advance while the copy is doubtful. The next manager reads the old time
        from `TopicProgress`, and so doubts the copy too.
        """
        return self._completeness.complete_ms

    @property
    def lag(self) -> int:
        """The offsets that the source had when it was last seen, and the copy lacks."""
        if self.seen is None or self.extent is None:
            return 0
        return max(0, self.seen.end - max(self.seen.start, self.extent.end_offset))

    @property
    def has_all(self) -> bool:
        """Whether the copy is complete and free of doubt, as of the source's last listing.

        Such a copy is confirmed, has all decided records, and has no record that the source has
        deleted. Its last step did not fail (`copying.cause`), and it is known not to be doubtful.
        """
        seen, extent = self.seen, self.extent
        return (
            seen is not None
            and extent is not None
            and not (self.copying.cause or self._is_inherited or self.is_doubtful)
            and not self._needs_confirmation(seen, extent)
            and extent.start_offset >= seen.start
            and extent.end_offset >= seen.stable
        )

    @property
    def is_confirmed(self) -> bool:
        """Whether the source, as it was last seen, is known to have the copy's history."""
        seen, extent = self.seen, self.extent
        return (
            seen is not None and extent is not None and not self._needs_confirmation(seen, extent)
        )

    @property
    def has_open_transaction(self) -> bool:
        """Whether the copy is known to end inside a transaction."""
        return self._end is not None and bool(self._end.transactions)

    @property
    def _step_bytes(self) -> int:
        return segment_bytes(self._context.link.max_bytes_per_second, SEGMENT_BYTES)

    def observe(
        self, log: SourceLog | AquiferError, at_ms: int, configs: LinkedConfigs | None
    ) -> None:
        """Records the source's offsets, or the error of listing them. The listing began at `at_ms`.

        The first call that has the configs and the extent also decides whether the copy is
        doubtful. After a failed listing, the copy must be confirmed again.
        """
        if self._is_inherited and configs is not None and self.extent is not None:
            # The previous manager may have missed a tombstone after its last report. So the copy is
            # doubtful if the source could have removed one since the copy was last complete.
            has_records = self.extent.start_offset < self.extent.end_offset
            self.is_doubtful, self._is_inherited = (
                has_records and self._may_have_missed_tombstone(configs),
                False,
            )
        error = log if isinstance(log, AquiferError) else None
        if self.listing.cause and not error:  # The source is back, perhaps from a backup.
            self.doubt_history()
        self.listing.note(error, self._context.clock.monotonic_s())
        if isinstance(log, SourceLog):
            self.seen, self.seen_ms = log, at_ms
            self._completeness.saw(log.end, at_ms)
            if self._first_start is None:
                self._first_start = log.start
            self._note_progress()

    def doubt_history(self) -> None:
        """Makes the next step compare the copy's last batch with the source's again.

        A source that was away may be back from a backup, with the same leader epoch.
        """
        self._checked_epoch = None

    def adopt(self, extent: SourceRange) -> None:
        """Sets the copy's extent to the one that was read from the database."""
        if self.extent is not None and extent.end_offset != self.extent.end_offset:
            self._checked_epoch = None  # This manager has not written that end.
        self.extent = extent
        if not self.complete_ms and extent.start_offset == extent.end_offset:
            self._completeness.complete_ms = self._context.clock.now_ms()

    def is_due(self, delay_s: float, *, is_hurried: bool) -> bool:
        """Returns whether to take a step now.

        A step is due to retry after a failure, to follow the source's log start, to confirm the
        copy, to copy new records, or to compare a doubtful copy.

        `delay_s` is the shortest time between two segments. `is_hurried` means that a promotion is
        waiting. The delay is then ignored, and the call also ends the pause between comparisons.
        """
        if is_hurried:
            delay_s = self._comparison_due_ms = 0
        seen, extent, now_s = self.seen, self.extent, self._context.clock.monotonic_s()
        # A step needs both sides' offsets, a new listing since the last step, and something to do.
        if seen is None or extent is None or seen is self._stepped_for or self.has_all:
            return False
        # No step starts while one runs, while a promotion holds the copy, or before `observe` has
        # decided whether it is doubtful. An outdated copy, once confirmed, waits to be replaced.
        if (
            self.is_busy
            or self.is_held
            or self._is_inherited
            or (self.is_outdated and self.is_confirmed)
        ):
            return False
        if self.copying.cause:  # The last step failed.
            return now_s - self._stepped_s >= min(delay_s, _RETRY_S)
        source_has_changed = seen.start > extent.start_offset or self._needs_confirmation(
            seen, extent
        )
        # A comparison begins only when the copy has caught up, but continues after that.
        may_compare = self._comparison is not None or extent.end_offset >= seen.stable
        has_more = extent.end_offset < seen.stable and now_s - self._caught_up_s >= delay_s
        return source_has_changed or has_more or (may_compare and self._must_compare())

    def lacks_little(self, configs: LinkedConfigs) -> bool:
        """Whether the next step only has a few records to copy, which are probably on the leader's disk."""
        seen, extent = self.seen, self.extent
        if not (seen and extent and self.is_confirmed) or self.is_doubtful or self.copying.cause:
            return False
        # In a tiered topic, the records count as on disk only if the copy has caught up before.
        is_local = not configs.is_tiered or self._caught_up_s > -math.inf
        # The copy must end within the source's log, at most `_FEW_OFFSETS` before its stable end.
        return (
            is_local
            and max(seen.start, seen.stable - _FEW_OFFSETS) <= extent.end_offset < seen.stable
        )

    async def step(
        self, source: Source, configs: LinkedConfigs, fetched: Fetched | None = None
    ) -> bool:
        """Takes a step: follows the source's log start, and copies at most one segment.

        `fetched` has the missing records if a shared fetch has already read them. A failure is
        recorded in `copying`, and not raised. Returns whether another step is due at once.
        """
        clock, seen = self._context.clock, fetched.log if fetched else self.seen
        assert seen is not None
        self._stepped_for, self._stepped_s = seen, clock.monotonic_s()
        try:
            has_more = not self.is_held and await self._step(source, seen, configs, fetched)
        except (AquiferError, OSError) as error:
            cause: Exception = error
            if isinstance(error, DivergedError):
                cause = DivergedError(f"{error.message}; {conflict_remedy(self.where.topic)}")
            if str(cause) != self.copying.cause:
                logger.warning("link_copy_failed", partition=str(self.where), error=str(cause))
            self.copying.note(cause, clock.monotonic_s())
            return False
        if not self.is_held:
            self.copying.note(None, clock.monotonic_s())
        self._note_progress()
        return has_more

    async def reload(self) -> None:
        """Reads the copy's bounds, and the transactions that are open at its end."""
        self.adopt(extent := await self._context.extents.answer(self.where))
        await self._known_end(extent)

    async def cut_off(self) -> tuple[int, int]:
        """Ends the copy where it is, for a forced promotion.

        First, unfinished uploads beyond the copy's end are deleted. New records will get those
        offsets after the promotion, and a rebuild would prefer the uploads to the new records.
        Then a closing segment aborts the transactions that are open at the copy's end.

        Returns:
            The end of the copied offsets, and the number of aborted transactions.
        """
        parts, extents = self._context.parts, self._context.extents
        extent, unfinished, last_finished = await extents.answer(self.where), [], None
        async with closing(parts.metadata.list_remote_log_segments(self.where)) as listing:
            async for segment in listing:
                if segment.state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED:
                    last_finished = (
                        segment
                        if last_finished is None or segment.end_offset > last_finished.end_offset
                        else last_finished
                    )
                elif segment.end_offset >= extent.end_offset:
                    unfinished.append(segment)
        for segment in unfinished:
            await parts.deletion.roll_back(segment)
        # An upload may have finished before its rollback, which moves the copy's end.
        self.adopt(extent := await extents.answer(self.where))
        # `end` will have the open transactions, which the last segment normally records. If the
        # last offset lies in a gap of lost records, that segment is gone.
        is_end_lost = has_lost_end(extent)
        if not is_end_lost:
            end = await self._known_end(extent)
        elif last_finished is None or last_finished.end_offset < extent.start_offset:
            # No segment precedes the gap, so no transaction is open.
            end = CopyEnd(offset=extent.end_offset)
        else:
            # The transactions that were open before the gap stay open, as their markers are lost.
            end = replace(await self._end_of(last_finished), offset=extent.end_offset)
        if end.transactions or is_end_lost:
            with parts.scratch() as file:
                closing_segment = NextSegment(extent.start_offset, end, extent.last_epoch, file)
                closing_segment.abort_transactions(extent.leader_epoch, parts.clock.now_ms())
                if not closing_segment.size_bytes:
                    # The promoted log continues after its last segment. An empty batch after the
                    # gap keeps it from using the lost offsets again.
                    closing_segment.fill(extent.end_offset + 1, extent.leader_epoch)
                await self._store(closing_segment, extent)
        return extent.end_offset, len(end.transactions)

    def _needs_confirmation(self, seen: SourceLog, extent: SourceRange) -> bool:
        """Returns whether the copy's history must be checked against the source's.

        That is so after a divergence, if the source's log ends before the copy's, and if the copy
        has records that were not checked in the source's present leader epoch.
        """
        has_records = extent.start_offset < extent.end_offset
        is_other_leader = self._checked_epoch != seen.partition.leader_epoch
        may_have_diverged = self.has_diverged or seen.end < extent.end_offset
        return may_have_diverged or (has_records and is_other_leader)

    def _note_progress(self) -> None:
        if self.extent and self.is_confirmed and not (self._is_inherited or self.is_doubtful):
            self._completeness.reached(self.extent.end_offset)

    def _must_compare(self) -> bool:
        return self.is_doubtful and self._context.clock.now_ms() >= self._comparison_due_ms

    def _may_have_missed_tombstone(self, configs: LinkedConfigs) -> bool:
        safe_ms = max(self._safe_ms, self.complete_ms)
        return may_have_missed(configs.tombstone_ms, safe_ms, self._context.clock.now_ms())

    async def _step(
        self, source: Source, seen: SourceLog, configs: LinkedConfigs, fetched: Fetched | None
    ) -> bool:
        """Confirms the copy, follows the source's log start, and then copies or compares records.

        Returns whether another step is due at once.

        Raises:
            DivergedError: The source has lost or replaced records of the copy.
        """
        context = self._context
        self.adopt(extent := await context.extents.answer(self.where))
        if self._needs_confirmation(seen, extent):
            divergence = await self._divergence(source, seen, extent, configs)
            self.has_diverged = bool(divergence)
            if divergence:
                raise DivergedError(divergence)
        self._checked_epoch = seen.partition.leader_epoch
        if self.is_outdated:  # The copy is about to be replaced, so nothing is added to it.
            return False
        if seen.start > extent.start_offset:
            extent = await self._raise_start(seen.start, extent, configs)
        reader = SourceReader(context, source, seen, configs, fetched)
        # While a comparison runs, or if there is nothing to copy, a step can only compare.
        if self._comparison is not None or extent.end_offset >= seen.stable:
            return self._must_compare() and await self._compare(reader, seen, extent)
        return await self._copy(source, reader, seen, configs, extent)

    async def _copy(
        self,
        source: Source,
        reader: SourceReader,
        seen: SourceLog,
        configs: LinkedConfigs,
        extent: SourceRange,
    ) -> bool:
        """Reads and stores the next segment. Returns whether another step is due at once.

        Another step is due if the source has further decided records, or if this step has begun a
        comparison.
        """
        context = self._context
        if extent.start_offset == extent.end_offset:
            # An empty copy has no value whose tombstone it could miss.
            self._safe_ms, self.is_doubtful = context.clock.now_ms(), False
        end = await self._known_end(extent)
        with context.parts.scratch() as file:
            segment = NextSegment(extent.start_offset, end, extent.last_epoch, file)
            is_compacted = await self._read(source, reader, seen, segment)
            self.is_doubtful |= is_compacted and self._may_have_missed_tombstone(configs)
            if not segment.size_bytes:
                return False
            await self._store(segment, extent)
        if segment.end.offset < seen.stable:
            return True
        self._caught_up_s = context.clock.monotonic_s()
        # The copy has just caught up, so a due comparison begins at once. By the next listing, a
        # busy source would have new records again, and the comparison would never begin.
        if self._must_compare():
            self._comparison = Comparison(extent.start_offset, context.clock.now_ms())
        return self._comparison is not None

    async def _compare(self, reader: SourceReader, seen: SourceLog, extent: SourceRange) -> bool:
        """Starts or continues the comparison of a doubtful copy with the source.

        When the comparison ends, it sets `is_outdated` or clears the doubt. Returns whether another
        step is due at once.
        """
        parts = self._context.parts
        comparison = self._comparison = self._comparison or Comparison(0, parts.clock.now_ms())
        comparison.offset = max(comparison.offset, extent.start_offset)
        seen_ms, is_within_copy = self.seen_ms, comparison.offset < extent.end_offset
        has_ended = await compare_further(
            parts,
            self.where,
            reader,
            comparison,
            copy_end=extent.end_offset,
            source_end=seen.stable,
            max_bytes=self._step_bytes,
        )
        if is_within_copy:
            self._compared_ms = parts.clock.now_ms()
        if not has_ended:
            return True
        if comparison.has_doubt and seen_ms <= self._compared_ms:
            # The source lacks a value that the copy has. That is harmless if a newer record has
            # replaced it, but such a record may lie beyond the end that was listed at `seen_ms`.
            # So the result waits for a listing that is newer than the compared records.
            return False
        now_ms, self._comparison = parts.clock.now_ms(), None
        self.is_outdated = self.is_doubtful = comparison.is_outdated(extent.start_offset)
        self._safe_ms = comparison.began_ms
        self._comparison_due_ms = now_ms + _COMPARISON_PAUSE_FACTOR * (now_ms - comparison.began_ms)
        return False

    async def _divergence(
        self, source: Source, seen: SourceLog, extent: SourceRange, configs: LinkedConfigs
    ) -> str:
        """Returns how the source's log differs from the copy at the copy's last record, or "".

        The check uses the leader epoch of `seen`. The step's fetches name the same epoch, so they
        cannot return another history than the one that was checked.
        """
        leader_epoch = seen.partition.leader_epoch
        # Whether the source should still have the copy's last record, so that it can be compared.
        has_last = is_comparable(extent, seen.start) and extent.last_epoch <= leader_epoch
        epoch_end = await source.epoch_end(seen.partition, extent.last_epoch) if has_last else None
        offsets = range(seen.start, seen.end)
        lost = lost_offset(extent, offsets, leader_epoch, epoch_end, had_diverged=self.has_diverged)
        if lost is not None:
            return (
                f"the source has lost records that were copied, at offset {lost} or before, as in "
                "an unclean election"
            )
        if has_last and not await self._has_last_batch(source, seen, extent, configs):
            return (
                f"the source has other records at offset {extent.end_offset - 1} than were "
                "copied, as after a restore from a backup"
            )
        return ""

    async def _has_last_batch(
        self, source: Source, seen: SourceLog, extent: SourceRange, configs: LinkedConfigs
    ) -> bool:
        """Returns whether the source's batch at the copy's last offset may be the copied one.

        Comparing leader epochs is not enough, because a restored cluster uses its epochs again.
        """
        context, offset = self._context, extent.end_offset - 1
        reader = SourceReader(context, source, seen, configs)
        while (source_data := await reader.read(offset, extent.last_epoch)) is None:
            continue  # The fetch has waited for the source's quota.
        read = context.parts.storage.fetch_records(await self._last_segment(extent), offset, 1)
        async with closing(read) as pieces:
            copied_data = b"".join([piece async for piece in pieces])
        # Only the first batch of each side is compared. If a side has none, the result is True.
        return all(
            map(
                may_be_same_batch,
                islice(iter_batches(copied_data), 1),
                iter_batches(source_data),
                strict=False,
            )
        )

    async def _raise_start(
        self, offset: int, extent: SourceRange, configs: LinkedConfigs
    ) -> SourceRange:
        """Raises the copy's log start to `offset`, the source's, and returns the new extent.

        Offsets that the source's retention deleted before they were copied are added to
        `expired_offsets`.
        """
        await self._context.service.extend_linked_log(
            run=self._context.run, topic_id_partition=tip_to_pb(self.where), log_start_offset=offset
        )
        # If nothing is copied yet, count from the source's log start as it was first seen, because
        # offsets that were gone before the link began do not count as expired.
        reached = extent.end_offset or self._first_start or 0
        if configs.expires and offset > reached:
            self.expired_offsets += offset - reached
        self.extent = extent._replace(
            start_offset=offset, end_offset=max(offset, extent.end_offset)
        )
        return self.extent

    async def _last_segment(self, extent: SourceRange) -> RemoteLogSegmentMetadata:
        metadata, end = self._context.parts.metadata, extent.end_offset
        last = await metadata.remote_log_segment_metadata(self.where, extent.last_epoch, end - 1)
        if last is None or last.end_offset != end - 1:
            raise self._damaged(f"no segment of the copy ends at offset {end - 1}")
        return last

    def _damaged(self, cause: str) -> UnavailableError:
        return UnavailableError(f"{cause}; see `aquifer scrub {shell_arguments(self.where.topic)}`")

    async def _known_end(self, extent: SourceRange) -> CopyEnd:
        """Returns the leader epochs and open transactions at the copy's end.

        They are read from the last segment, unless this manager already has them for that offset.
        """
        if self._end is None or self._end.offset != extent.end_offset:
            self._end = None
            self._end = (
                CopyEnd(offset=extent.end_offset)
                if extent.start_offset == extent.end_offset
                else await self._end_of(await self._last_segment(extent))
            )
        return self._end

    async def _end_of(self, segment: RemoteLogSegmentMetadata) -> CopyEnd:
        """Reads the leader epochs and open transactions at a segment's end from its indexes."""
        storage = self._context.parts.storage
        try:
            epochs = await storage.fetch_index(segment, IndexType.LEADER_EPOCH)
            snapshot = await storage.fetch_index(segment, IndexType.PRODUCER_SNAPSHOT)
        except (RemoteResourceNotFoundError, CorruptDataError) as error:
            raise self._damaged(
                f"the copy's last segment cannot be read ({error.message})"
            ) from error
        return CopyEnd(
            offset=segment.end_offset + 1,
            lineage=LeaderEpochCache(parse_leader_epochs(epochs)),
            transactions={entry.producer_id: entry for entry in decode_snapshot(snapshot)},
        )

    async def _read(
        self, source: Source, reader: SourceReader, seen: SourceLog, segment: NextSegment
    ) -> bool:
        """Adds the source's batches to `segment` until it is full or has all decided records.

        The source may have no batch for the next offsets, as after compaction. If the segment is
        still empty then, a batch without records covers those offsets, so that the copy advances.

        Returns whether compaction has removed a record from the segment's range.
        """
        is_compacted = False
        while (
            (offset := segment.end.offset) < seen.stable
            and segment.size_bytes < self._step_bytes
            and not self.is_held
        ):
            latest = segment.end.lineage.latest
            lowest_epoch = latest.epoch if latest else 0
            try:
                data = await reader.read(offset, lowest_epoch)
            except SilentError:
                # The source returned no batch, but may have one. Keep what was read, if anything.
                if segment.size_bytes:
                    break
                raise
            # For a small segment, a thread would cost more than the work itself.
            if data and segment.size_bytes + len(data) < _INLINE_BYTES:
                is_compacted |= segment.add(data, seen.stable)
            elif data:
                is_compacted |= await asyncio.to_thread(segment.add, data, seen.stable)
            # The segment ends if the source has no further batch (empty `data`), or if its next
            # batch, at offset `segment.beyond`, does not fit. If the source has throttled the link,
            # `data` is None, and the loop reads again.
            if data == b"" or segment.beyond is not None:
                if not segment.size_bytes:
                    until = min(segment.beyond or seen.stable, offset + MAX_FILLED)
                    epoch, _ = await source.epoch_at(seen.partition, until - 1, lowest_epoch)
                    segment.fill(until, epoch)
                    return True
                break
        return is_compacted

    async def _store(self, segment: NextSegment, extent: SourceRange) -> None:
        """Uploads a segment, and appends it to the copy.

        After any failure the segment is rolled back, which the metadata service refuses if the
        segment was finished after all.
        """
        parts = self._context.parts
        metadata, data = segment.finish(self.where, parts.clock.now_ms())
        await parts.require_store()
        with parts.telemetry.span("copy linked segment", self.where, segment_attributes(metadata)):
            try:
                # The epoch keeps a manager that has missed the promotion from uploading offsets
                # that have other records by now.
                await parts.metadata.add_remote_log_segment_metadata(
                    metadata, leader_epoch=extent.leader_epoch
                )
                async with self._context.uploads:
                    result = await parts.storage.copy_log_segment_data(metadata, data)
                update = RemoteLogSegmentMetadataUpdate(
                    segment_id=metadata.segment_id,
                    event_timestamp_ms=parts.clock.now_ms(),
                    state=RemoteLogSegmentState.COPY_SEGMENT_FINISHED,
                    broker_id=metadata.broker_id,
                    custom_metadata=result.custom_metadata,
                    reason="copied by a link",
                )
                await self._context.finishes.answer(update)
            except AquiferError:
                with suppress(AquiferError):  # Expiration finds what is left.
                    await parts.deletion.roll_back(metadata)
                raise
        self._end = segment.end
        self.written_offset = max(self.written_offset, segment.written_offset)
        self.extent = extent._replace(
            end_offset=segment.end.offset, last_epoch=max(metadata.segment_leader_epochs)
        )
        logger.info(
            "linked_segment_copied",
            **segment_log_fields(metadata),
            start_offset=metadata.start_offset,
            end_offset=metadata.end_offset,
        )
