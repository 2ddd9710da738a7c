"""Copies one partition of a link, a segment at a time."""

import asyncio
import math
from contextlib import suppress
from itertools import islice
from typing import Final

import structlog
from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_core.cluster_metadata.read_replica import SourceRange
from aquifer_core.errors import (
    AquiferError,
    ConcurrentUpdateError,
    DeadlineExceededError,
    QuotaExceededError,
    StaleLeaderEpochError,
    UnavailableError,
)
from aquifer_core.formats.batches.filler import MAX_FILLED
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_core.formats.log_dir.leader_epoch_checkpoint import parse_leader_epochs
from aquifer_core.formats.log_dir.producer_snapshot import decode_snapshot
from aquifer_core.ids import TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochCache
from aquifer_core.runtime._streams import closing
from aquifer_core.segment import IndexType, RemoteLogSegmentMetadata, RemoteLogSegmentMetadataUpdate
from aquifer_core.state import RemoteLogSegmentState
from aquifer_core.text.escaping import shell_arguments
from aquifer_rpc.client.calls import call_unary
from aquifer_rpc.convert import segment_update_to_pb, tip_to_pb

from aquifer_manager.adapters.links.parts import PATIENCE_S, LinkContext
from aquifer_manager.adapters.links.reader import SourceReader
from aquifer_manager.adapters.links.source import Source, SourceLog
from aquifer_manager.domain.links.configs import LinkedConfigs
from aquifer_manager.domain.links.next_segment import (
    CopyEnd,
    DivergedError,
    NextSegment,
    may_be_same_batch,
)
from aquifer_manager.domain.links.pacing import segment_bytes
from aquifer_manager.domain.ports import segment_attributes, segment_log_fields

logger = structlog.get_logger(__name__)

SEGMENT_BYTES: Final = 32 << 20
"""With its last fetch, a segment takes the storage service one request, and its default budget has room for four."""

_EMPTY_FETCHES: Final = 3
_RETRY_S: Final = 5.0
_FIRST_PASS_MS: Final = 60_000
"""The time that a copy from the start may always take. With a tiny `delete.retention.ms`, none could end otherwise."""
_PASSING: Final = (
    UnavailableError,
    DeadlineExceededError,
    ConcurrentUpdateError,
    QuotaExceededError,
    StaleLeaderEpochError,
)


class Failure:
    """The latest failure of something that is repeated."""

    def __init__(self) -> None:
        self.cause = ""
        self._reported_s = math.inf

    def note(self, error: Exception | None, now_s: float) -> None:
        """Records the outcome of an attempt."""
        if error is None:
            self.cause, self._reported_s = "", math.inf
        else:
            self.cause = str(error) or type(error).__name__
            due_s = now_s + (PATIENCE_S if isinstance(error, _PASSING) else 0)
            self._reported_s = min(self._reported_s, due_s)

    def lasting(self, now_s: float) -> str:
        """The cause, unless it may still pass by itself."""
        return self.cause if now_s >= self._reported_s else ""


class PartitionCopy:
    """The copy of a partition. Its segments are its only durable state, so every step begins by reading their bounds.

    Attributes:
        extent: The copy's bounds; None until they are read.
        seen: The source's log; None until it is read.
        complete_ms: See `TopicProgress`.
        is_busy: A step is running, or waits for a connection.
        is_held: A promotion wants no further segment.
        is_outdated: The source may have removed a tombstone before it was copied.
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
        self.complete_ms = earlier.complete_ms
        self.has_diverged = earlier.has_diverged
        self.expired_offsets = 0
        self.listing: Final = Failure()
        self.copying: Final = Failure()
        self.is_busy = self.is_held = self.is_outdated = False
        self._context = context
        self._end: CopyEnd | None = None
        self._checked_epoch: int | None = None
        self._first_start: int | None = None
        self._is_first_pass = False
        self._stepped_for: SourceLog | None = None
        self._stepped_s = self._copied_s = -math.inf

    @property
    def lag(self) -> int:
        """The offsets that the source had when it was last seen, and the copy lacks."""
        if self.seen is None or self.extent is None:
            return 0
        return max(0, self.seen.end - max(self.seen.start, self.extent.end_offset))

    @property
    def has_all(self) -> bool:
        """Whether the copy has the decided records of `seen`, no deleted ones, and the same history."""
        seen, extent = self.seen, self.extent
        return (
            seen is not None
            and extent is not None
            and not (self.copying.cause or self.is_outdated or self._is_unchecked(seen, extent))
            and extent.start_offset >= seen.start
            and extent.end_offset >= seen.stable
        )

    @property
    def is_confirmed(self) -> bool:
        """Whether the source, as it was last seen, is known to have the copy's history."""
        seen, extent = self.seen, self.extent
        return seen is not None and extent is not None and not self._is_unchecked(seen, extent)

    @property
    def has_open_transaction(self) -> bool:
        """Whether the copy is known to end inside a transaction."""
        return self._end is not None and bool(self._end.transactions)

    def observe(self, log: SourceLog | AquiferError, at_ms: int) -> None:
        """Takes what the source has said after a time."""
        error = log if isinstance(log, AquiferError) else None
        self.listing.note(error, self._context.clock.monotonic_s())
        if isinstance(log, SourceLog):
            self.seen, self.seen_ms = log, at_ms
            if self._first_start is None:
                self._first_start = log.start
            self._note_progress()

    def adopt(self, extent: SourceRange) -> None:
        """Takes the copy's bounds."""
        if self.extent is not None and extent.end_offset != self.extent.end_offset:
            self._checked_epoch = None  # This manager has not written that end.
        self.extent = extent
        if not self.complete_ms and extent.start_offset == extent.end_offset:
            self.complete_ms = self._context.clock.now_ms()

    def is_due(self, delay_s: float) -> bool:
        """Whether to take a step now. `delay_s` is the shortest time between two segments."""
        seen, extent, now_s = self.seen, self.extent, self._context.clock.monotonic_s()
        if seen is None or extent is None or seen is self._stepped_for or self.has_all:
            return False
        if self.is_busy or self.is_held or (self.is_outdated and self.is_confirmed):
            return False
        if self.copying.cause:
            return now_s - self._stepped_s >= min(delay_s, _RETRY_S)
        has_moved = seen.start > extent.start_offset or self._is_unchecked(seen, extent)
        return has_moved or now_s - self._copied_s >= delay_s

    async def step(self, source: Source, configs: LinkedConfigs) -> bool:
        """Follows the source's log start, and copies at most one segment. Returns whether another is due at once."""
        clock, seen = self._context.clock, self.seen
        assert seen is not None
        self._stepped_for, self._stepped_s = seen, clock.monotonic_s()
        try:
            has_more = not self.is_held and await self._step(source, seen, self.seen_ms, configs)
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

    async def reload(self) -> SourceRange:
        """Reads the copy's bounds, and the transactions that are open at its end."""
        self.adopt(extent := (await self._context.ranges.of([self.where]))[self.where])
        if self._end is None or self._end.offset != extent.end_offset:
            self._end = None
            self._end = await self._stored_end(extent)
        return extent

    async def cut_off(self) -> tuple[int, int]:
        """Prepares a forced promotion. Returns the end of the copied offsets, and how many transactions it has aborted there.

        Uploads beyond that end are deleted, because a rebuild would prefer them to the records that get their offsets.
        """
        parts, extent = self._context.parts, await self.reload()
        async with closing(parts.metadata.list_remote_log_segments(self.where)) as listing:
            beyond = [
                segment
                async for segment in listing
                if segment.end_offset >= extent.end_offset
                and segment.state is not RemoteLogSegmentState.COPY_SEGMENT_FINISHED
            ]
        for segment in beyond:
            await parts.deletion.roll_back(segment)
        # One of them may have been finished instead.
        extent, end = await self.reload(), self._end
        assert end is not None
        if end.transactions:
            with parts.scratch() as file:
                markers = NextSegment(extent.start_offset, end, extent.last_epoch, file)
                markers.abort_transactions(extent.leader_epoch, parts.clock.now_ms())
                await self._store(markers, extent)
        return extent.end_offset, len(end.transactions)

    def _is_unchecked(self, seen: SourceLog, extent: SourceRange) -> bool:
        has_records = extent.start_offset < extent.end_offset
        is_other_leader = self._checked_epoch != seen.partition.leader_epoch
        is_doubtful = self.has_diverged or seen.end < extent.end_offset
        return is_doubtful or (has_records and is_other_leader)

    def _note_progress(self) -> None:
        if self.has_all:
            self.complete_ms, self._is_first_pass = self.seen_ms, False

    async def _step(
        self, source: Source, seen: SourceLog, seen_ms: int, configs: LinkedConfigs
    ) -> bool:
        context = self._context
        self.adopt(extent := (await context.ranges.of([self.where]))[self.where])
        if self._is_unchecked(seen, extent):
            divergence = await self._divergence(source, seen, extent, configs)
            self.has_diverged = bool(divergence)
            if divergence:
                raise DivergedError(divergence)
        self._checked_epoch = seen.partition.leader_epoch
        if self.is_outdated:
            return False
        if seen.start > extent.start_offset:
            extent = await self._raise_start(seen.start, extent, configs)
        if extent.end_offset >= seen.stable:
            return False
        if extent.start_offset == extent.end_offset:
            self.complete_ms, self._is_first_pass = context.clock.now_ms(), True
        if self._end is None or self._end.offset != extent.end_offset:
            self._end = None
            self._end = await self._stored_end(extent)
        with context.parts.scratch() as file:
            segment = NextSegment(extent.start_offset, self._end, extent.last_epoch, file)
            await self._read(source, seen, configs, segment, extent)
            if self.is_outdated or not segment.size_bytes:
                return False
            await self._store(segment, extent)
        if segment.end.offset < seen.stable:
            return True
        self.complete_ms, self._is_first_pass = max(self.complete_ms, seen_ms), False
        self._copied_s = context.clock.monotonic_s()
        return False

    async def _divergence(
        self, source: Source, seen: SourceLog, extent: SourceRange, configs: LinkedConfigs
    ) -> str:
        """Says how the source's log differs from the copy at its last record, or returns an empty text.

        Fetches name the same leader epoch, so the result holds for them.
        """
        epoch, end = extent.last_epoch, seen.end
        has_records = extent.start_offset < extent.end_offset
        is_comparable = has_records and seen.start < extent.end_offset
        if epoch > seen.partition.leader_epoch or (
            # A source that has deleted these offsets can no longer refute an earlier finding.
            self.has_diverged and has_records and not is_comparable
        ):
            end = -1
        elif is_comparable:
            known, known_end = await source.epoch_end(seen.partition, epoch)
            if known_end >= 0:
                end = known_end if known == epoch else min(known_end, extent.end_offset - 1)
        if end < extent.end_offset:
            offset = extent.end_offset - 1 if end < 0 else end
            return f"the source has lost records that were copied, at offset {offset} or before, as in an unclean election"
        if is_comparable and not await self._has_last_batch(source, seen, extent, configs):
            return f"the source has other records at offset {extent.end_offset - 1} than were copied, as after a restore from a backup"
        return ""

    async def _has_last_batch(
        self, source: Source, seen: SourceLog, extent: SourceRange, configs: LinkedConfigs
    ) -> bool:
        """Compares the copy's last batch with the source's, because a cluster that was restored uses its leader epochs again."""
        context, offset = self._context, extent.end_offset - 1
        reader = SourceReader(context, source, seen.partition, is_tiered=configs.is_tiered)
        while (theirs := await reader.read(offset, extent.last_epoch)) is None:
            continue  # The fetch has waited for the source's quota.
        read = context.parts.storage.fetch_records(await self._last_segment(extent), offset, 1)
        async with closing(read) as pieces:
            ours = b"".join([piece async for piece in pieces])
        return all(map(may_be_same_batch, islice(iter_batches(ours), 1), iter_batches(theirs)))

    async def _raise_start(
        self, offset: int, extent: SourceRange, configs: LinkedConfigs
    ) -> SourceRange:
        await self._extend(log_start_offset=offset)
        # What was gone before the link began does not count.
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
            remedy = f"see `aquifer scrub {shell_arguments(self.where.topic)}`"
            raise UnavailableError(f"no segment of the copy ends at offset {end - 1}; {remedy}")
        return last

    async def _stored_end(self, extent: SourceRange) -> CopyEnd:
        parts, end = self._context.parts, extent.end_offset
        if extent.start_offset == end:
            return CopyEnd(offset=end)
        last = await self._last_segment(extent)
        epochs = await parts.storage.fetch_index(last, IndexType.LEADER_EPOCH)
        snapshot = await parts.storage.fetch_index(last, IndexType.PRODUCER_SNAPSHOT)
        return CopyEnd(
            offset=end,
            lineage=LeaderEpochCache(parse_leader_epochs(epochs)),
            transactions={entry.producer_id: entry for entry in decode_snapshot(snapshot)},
        )

    async def _read(
        self,
        source: Source,
        seen: SourceLog,
        configs: LinkedConfigs,
        segment: NextSegment,
        extent: SourceRange,
    ) -> None:
        """Fills a segment until it is full or has the decided records."""
        reader = SourceReader(self._context, source, seen.partition, is_tiered=configs.is_tiered)
        empty_fetches = 0
        max_bytes = segment_bytes(self._context.link.max_bytes_per_second, SEGMENT_BYTES)
        while (offset := segment.end.offset) < seen.stable and segment.size_bytes < max_bytes:
            if self.is_held:
                return
            latest = segment.end.lineage.latest
            lowest_epoch = latest.epoch if latest else 0
            data, is_compacted = await reader.read(offset, lowest_epoch), False
            if data:
                is_compacted = await asyncio.to_thread(segment.add, data, seen.stable)
            if data is not None:
                empty_fetches = empty_fetches + 1 if segment.end.offset == offset else 0
            if is_stuck := segment.beyond is not None or empty_fetches == _EMPTY_FETCHES:
                if segment.size_bytes and segment.end.offset == offset:
                    return
                if not segment.size_bytes:
                    until = min(self._gap_end(seen, configs, segment), offset + MAX_FILLED)
                    epoch, _ = await source.epoch_at(seen.partition, until - 1, lowest_epoch)
                    segment.fill(until, epoch)
                    is_compacted = True
            if is_compacted and offset > extent.start_offset and self._is_too_late(configs):
                self.is_outdated = True
                return
            if is_stuck:
                return

    def _gap_end(self, seen: SourceLog, configs: LinkedConfigs, segment: NextSegment) -> int:
        """The offset up to which the source is known to have no batch. Raises `UnavailableError` if it may only be slow."""
        if segment.beyond is not None and segment.beyond > segment.end.offset:
            return segment.beyond
        if segment.beyond is None and configs.reads_at_once and configs.tombstone_ms is not None:
            return seen.stable
        raise UnavailableError(f"the source returns no batch for offset {segment.end.offset}")

    def _is_too_late(self, configs: LinkedConfigs) -> bool:
        """Whether a record that compaction has removed may be the tombstone of a value that was copied."""
        if (limit_ms := configs.tombstone_ms) is None:
            return False
        limit_ms = max(limit_ms, _FIRST_PASS_MS if self._is_first_pass else 0)
        return self._context.clock.now_ms() - self.complete_ms >= limit_ms

    async def _store(self, segment: NextSegment, extent: SourceRange) -> None:
        """Uploads a segment and makes it the log's last. After any failure it is rolled back, which metadata refuses if it was finished."""
        parts = self._context.parts
        metadata, data = segment.finish(self.where, parts.clock.now_ms())
        await parts.require_store()
        with parts.telemetry.span("copy linked segment", self.where, segment_attributes(metadata)):
            try:
                # The epoch keeps a manager that has missed the promotion from uploading offsets that have other records by now.
                await parts.metadata.add_remote_log_segment_metadata(
                    metadata, leader_epoch=extent.leader_epoch
                )
                result = await parts.storage.copy_log_segment_data(metadata, data)
                update = RemoteLogSegmentMetadataUpdate(
                    segment_id=metadata.segment_id,
                    event_timestamp_ms=parts.clock.now_ms(),
                    state=RemoteLogSegmentState.COPY_SEGMENT_FINISHED,
                    broker_id=metadata.broker_id,
                    custom_metadata=result.custom_metadata,
                    reason="copied by a link",
                )
                await self._extend(finished=update)
            except AquiferError:
                with suppress(AquiferError):  # Expiration finds what is left.
                    await parts.deletion.roll_back(metadata)
                raise
        self._end = segment.end
        self.extent = extent._replace(
            end_offset=segment.end.offset, last_epoch=max(metadata.segment_leader_epochs)
        )
        logger.info(
            "linked_segment_copied",
            **segment_log_fields(metadata),
            start_offset=metadata.start_offset,
            end_offset=metadata.end_offset,
        )

    async def _extend(
        self, *, log_start_offset: int = 0, finished: RemoteLogSegmentMetadataUpdate | None = None
    ) -> None:
        request = pb.ExtendLinkedLogRequest(
            run=self._context.run,
            topic_id_partition=tip_to_pb(self.where),
            log_start_offset=log_start_offset,
            finished=None if finished is None else segment_update_to_pb(finished),
        )
        await call_unary(self._context.service.ExtendLinkedLog, request)


def conflict_remedy(topic: str) -> str:
    """What to do about a copy that its source does not continue."""
    return f"to copy it again, run `aquifer topics delete {shell_arguments(topic)}`; to keep the copy, promote it with --force"
