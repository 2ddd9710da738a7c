"""Compaction of one log: when a round is due, and running it."""

import asyncio
import os
import time
from collections.abc import Callable, Generator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Annotated, Final

import structlog
from aquifer_core.config.definitions import INT_MAX, LONG_MAX
from aquifer_core.errors import AquiferError, CorruptIndexError, CorruptRecordError
from aquifer_core.formats.batches.record_batch import RecordBatch, validate_crc
from aquifer_core.formats.compaction.batch_filter import BatchFilter
from aquifer_core.formats.indexes.transaction_index import encode_entry
from aquifer_core.runtime.checked_clock import expiry_time_ms
from aquifer_core.runtime.limits import TokenBucket

from aquifer_broker.log.append.flush import flush_log
from aquifer_broker.log.append.roll import roll_log
from aquifer_broker.log.atomic_file import fsync_directory, fsync_path
from aquifer_broker.log.compaction.checkpoint import CleanerCheckpoint
from aquifer_broker.log.compaction.swap import STAGING_NAME, discard_staging, swap_segments
from aquifer_broker.log.dirs.guard import LogGuard
from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.resources import LogResources
from aquifer_broker.log.segments.batch_scan import next_batch, read_batch
from aquifer_broker.log.segments.log_file import LogFile
from aquifer_broker.log.segments.segment import LogSegment
from aquifer_broker.log.segments.transaction_index_file import TransactionIndexFile
from aquifer_broker.log.state import LogState
from aquifer_broker.log.values import AppendedBatch

logger = structlog.get_logger(__name__)

_THROTTLE_STEP_S: Final = 0.05
# Bounds the renames that one swap performs on the event loop.
_MAX_GROUP_SEGMENTS: Final = 64


@dataclass(frozen=True, slots=True, kw_only=True)
class CleanerSettings:
    """The broker's `log.cleaner.*` properties."""

    enable: Annotated[bool, "log.cleaner.enable"] = True
    backoff_ms: Annotated[int, "log.cleaner.backoff.ms"] = 15_000
    dedupe_buffer_size: Annotated[int, "log.cleaner.dedupe.buffer.size"] = 128 << 20
    io_max_bytes_per_second: Annotated[float | None, "log.cleaner.io.max.bytes.per.second"] = None


class _RoundAbortedError(Exception):
    """The log changed in a way that invalidates the round."""


class LogCompactor:
    """Compacts one log, one *round* (one pass over its rolled segments) at a time.

    As in Kafka, a segment is *dirty* if it has records that no round has covered yet, and *clean*
    otherwise. A round's `BatchFilter` learns the latest offset of each key, and then decides what
    stays.

    A worker thread reads and writes through its own descriptors, without a lock. The log's lock is
    held only to swap a finished segment in, after checking that the segments it replaces are
    unchanged.
    """

    def __init__(
        self,
        state: LogState,
        guard: LogGuard,
        lock: asyncio.Lock,
        resources: Callable[[], LogResources],
    ) -> None:
        self._state = state
        self._guard = guard
        self._lock = lock
        self._resources = resources
        # Set once a round has met corruption, which stops all further rounds.
        self._corrupt = False
        # The rest describes the current round. A truncation below `_round_end`, a move of the log
        # out of `_directory`, or the cancellation of `_task` aborts the round.
        # The lowest offset to which the log was truncated during the round.
        self._truncated_at = LONG_MAX
        # The offset after the last segment of the round.
        self._round_end = 0
        self._directory = state.directory
        self._task: asyncio.Task[object] | None = None
        self._throttle = TokenBucket(None)

    async def before_truncation(self, offset: int) -> None:
        """Prepares for a truncation of the log to `offset`. The caller holds the lock.

        A running round that extends beyond `offset` is aborted. If the checkpoint is beyond
        `offset`, it is reset.
        """
        state = self._state
        self._truncated_at = min(self._truncated_at, offset)
        if offset < state.cleaned.first_dirty_offset:
            state.cleaned = await on_disk(CleanerCheckpoint().save, state.directory)

    async def compact(self, settings: CleanerSettings) -> bool:
        """Runs a round if one is due, and returns whether one completed.

        A failure is logged. After corruption, the log is not compacted again while it stays open.
        """
        state = self._state
        if not self._enabled():
            return False
        self._truncated_at, self._directory = LONG_MAX, state.directory
        self._task = asyncio.current_task()
        self._throttle.set_rate(settings.io_max_bytes_per_second)
        segments: list[LogSegment] = []
        try:
            segments = await self._due_segments()
            if segments:
                await self._run(segments, settings)
        except _RoundAbortedError, FileNotFoundError:
            logger.info("compaction_interrupted", partition=str(state.topic_id_partition))
            return False
        except (AquiferError, OSError) as error:
            # If the round is aborted anyway, as by a truncation, the error may just be an effect of
            # that, and is ignored.
            if self._round_may_continue():
                self._corrupt = isinstance(error, CorruptRecordError | CorruptIndexError)
                logger.error(
                    "compaction_failed",
                    partition=str(state.topic_id_partition),
                    error=str(error),
                    will_retry=not self._corrupt,
                )
            return False
        finally:
            if segments:
                await on_disk(discard_staging, self._directory)
        return bool(segments)

    def _enabled(self) -> bool:
        """Whether the log may be compacted.

        A conversion compares the log with remote storage, and the log must not change afterwards.
        """
        config = self._state.config
        return (
            config.compact
            and self._guard.online
            and not (config.aquifer_expiration_paused or config.is_converting or self._corrupt)
        )

    def _round_may_continue(self) -> bool:
        """Whether compaction is still allowed, with no truncation, move or cancellation in the way."""
        return (
            self._enabled()
            and self._truncated_at >= self._round_end
            and self._directory is self._state.directory
            and not (self._task and self._task.cancelling())
        )

    def _check_round(self) -> None:
        if not self._round_may_continue():
            raise _RoundAbortedError

    def _first_dirty_offset(self) -> int:
        return max(self._state.cleaned.first_dirty_offset, self._state.log_start_offset)

    def _is_overdue(self, segment: LogSegment, now_ms: int) -> bool:
        """Whether a segment has waited for compaction for longer than `max.compaction.lag.ms`."""
        lag_ms = self._state.config.max_compaction_lag_ms
        # A lag that reaches back before 1970, as the default does, means no limit. An empty segment
        # has no first batch.
        if lag_ms >= now_ms or (first := next_batch(segment.log_file, 0)) is None:
            return False
        return (
            segment.last_modified_ms < now_ms - lag_ms
            or 0 <= first.max_timestamp_ms < now_ms - lag_ms
        )

    async def _due_segments(self) -> list[LogSegment]:
        """Returns the segments to compact, from the log's first one on, or none if no round is due.

        It first rolls the active segment if that has exceeded `max.compaction.lag.ms`, and flushes
        the rolled segments.

        A round is due if the dirty share reaches `min.cleanable.dirty.ratio`, if the first dirty
        segment has exceeded `max.compaction.lag.ms`, or if a tombstone has expired.
        """
        state, now_ms = self._state, expiry_time_ms(self._resources().clock)
        with self._guard:
            if not self._lock.locked() and self._is_overdue(state.segments.active, now_ms):
                roll_log(state, self._resources(), state.log_end_offset)
            await flush_log(state, state.segments.active.base_offset)
        # A record may replace an older one only if it is committed and survives a power failure.
        async with self._lock:
            cleanable_end = min(state.last_stable_offset, state.checkpointed_recovery_point)
        min_lag_ms = state.config.min_compaction_lag_ms
        segments, dirty = [], []
        # Collect rolled segments up to the first one that is not cleanable yet, or that is dirty
        # and younger than `min.compaction.lag.ms`.
        for segment in list(state.segments)[:-1]:
            if state.end_of(segment) > cleanable_end:
                break
            if state.end_of(segment) > self._first_dirty_offset():
                if min_lag_ms and segment.largest_timestamp_ms > now_ms - min_lag_ms:
                    break
                dirty.append(segment)
            segments.append(segment)
        is_due = (
            _size(dirty) >= max(1, _size(segments) * state.config.min_cleanable_dirty_ratio)
            or any(self._is_overdue(segment, now_ms) for segment in dirty[:1])
            or state.cleaned.next_horizon_ms <= now_ms
        )
        # After a restart the high watermark, and so `cleanable_end`, can be below the checkpoint
        # for a while. No round runs until it has passed the checkpoint again.
        return segments if is_due and cleanable_end >= state.cleaned.first_dirty_offset else []

    async def _run(self, segments: Sequence[LogSegment], settings: CleanerSettings) -> None:
        """Runs one round over `segments`.

        It indexes the keys of the dirty segments, rewrites the segments group by group, swaps each
        result in, and finally saves the checkpoint.
        """
        state, first_dirty_offset, started_s = (
            self._state,
            self._first_dirty_offset(),
            time.monotonic(),
        )
        self._round_end = state.end_of(segments[-1])
        high_watermark, stable_offset = state.high_watermark, state.last_stable_offset
        if high_watermark > self._round_end:
            # The round may drop its own last batch, because later batches exist. Those must be
            # durable first. If a power failure lost them, the log would end in offsets without a
            # batch, and no consumer or follower could reach the log end.
            with self._guard:
                await flush_log(state, high_watermark)
        clock = self._resources().clock
        now_ms = expiry_time_ms(clock)
        batch_filter = BatchFilter(
            end_offset=self._round_end,
            high_watermark=high_watermark,
            aborted=(
                entry for segment in state.segments for entry in segment.transaction_index.entries
            ),
            producers={
                producer.producer_id: (producer.producer_epoch, producer.last_offset)
                for producer in state.producers.summaries()
            },
            now_ms=now_ms,
            # `now_ms`, the time for expiry, can trail the wall clock. Adding the difference makes a
            # new tombstone's retention count from the later of the two.
            delete_retention_ms=state.config.delete_retention_ms + max(0, clock.now_ms() - now_ms),
        )

        # Step 1: learn the latest offset of each key in the dirty segments.
        dirty = [segment for segment in segments if state.end_of(segment) > first_dirty_offset]
        await on_disk(
            batch_filter.index,
            self._read(dirty, self._round_end),
            first_dirty_offset,
            settings.dedupe_buffer_size,
        )

        # Step 2: find the log's last committed record, which the filter keeps even if it is an
        # expired tombstone. It may lie after the round's segments, or in one of the clean segments,
        # which come before the dirty ones.
        if stable_offset > self._round_end:
            later_segments = [
                segment for segment in state.segments if segment.base_offset >= self._round_end
            ]
            await on_disk(self._note_next_records, later_segments, stable_offset, batch_filter)
        await on_disk(self._note_last_records, segments[: len(segments) - len(dirty)], batch_filter)

        # Step 3: rewrite the segments below the filter's `end_offset`, up to which the keys are
        # indexed, and swap the results in.
        removed_bytes = 0
        # Oldest first, so that a value is gone before its tombstone, and data before its marker.
        for group in self._groups(
            [segment for segment in segments if segment.base_offset < batch_filter.end_offset]
        ):
            staged = await on_disk(self._rewrite, group, batch_filter)
            async with self._lock:
                self._check_round()
                # Retention may have deleted a segment of the group during the rewrite.
                if any(state.segments.get(segment.base_offset) is not segment for segment in group):
                    raise _RoundAbortedError
                if staged is not None:
                    with self._guard:
                        await on_disk(state.note_compacted)
                        await swap_segments(state, self._resources(), group, staged)
                    removed_bytes += _size(group) - staged.size_bytes

        # Step 4: save the checkpoint.
        async with self._lock:
            self._check_round()
            state.cleaned = CleanerCheckpoint(batch_filter.end_offset, batch_filter.next_horizon_ms)
            await on_disk(state.cleaned.save, state.directory)
            state.was_compacted = True
        logger.info(
            "log_compacted",
            partition=str(state.topic_id_partition),
            end_offset=batch_filter.end_offset,
            removed_bytes=removed_bytes,
            duration_s=round(time.monotonic() - started_s, 3),
        )

    def _note_next_records(
        self, later: Sequence[LogSegment], stable_offset: int, batch_filter: BatchFilter
    ) -> None:
        """Tells the filter whether the `later` segments, after the round, have committed records.

        The filter keeps the log's last committed record, so it must know if that record lies beyond
        the round. The scan ends at `stable_offset`, or when `note_records` returns True for a batch
        with committed records. Runs in the worker thread.
        """
        # These segments can be truncated meanwhile. Real damage is reported by the round that covers it.
        with (
            suppress(CorruptRecordError),
            closing(self._read(later, LONG_MAX)) as following,
        ):
            for batch in following:
                if (
                    batch.base_offset >= stable_offset
                    or batch_filter.note_records(batch)
                    # The next batch may be half written.
                    or batch.next_offset >= stable_offset
                ):
                    return

    def _note_last_records(self, clean: Sequence[LogSegment], batch_filter: BatchFilter) -> None:
        """Searches the `clean` segments, newest first, for the log's last committed record.

        The filter keeps that record, so it must know where the record is. Nothing is read if the
        filter has seen committed records already. Runs in the worker thread.
        """
        for segment in reversed(clean):
            if batch_filter.last_batch_offset >= 0:  # It has seen a batch with committed records.
                return
            for batch in self._read([segment], self._round_end):
                batch_filter.note_records(batch)

    def _groups(self, segments: Sequence[LogSegment]) -> list[list[LogSegment]]:
        """Splits the segments into consecutive groups that each fit in one segment.

        A group has at most `_MAX_GROUP_SEGMENTS` segments and `segment.bytes` bytes. Its offsets
        must also fit in an index, which stores them in 32 bits, relative to the base offset.
        """
        groups: list[list[LogSegment]] = []
        for segment in segments:
            group = groups[-1] if groups else []
            if (
                0 < len(group) < _MAX_GROUP_SEGMENTS
                and _size(group) + segment.size_bytes <= self._state.config.segment_bytes
                and self._state.end_of(segment) - group[0].base_offset <= INT_MAX
            ):
                group.append(segment)
            else:
                groups.append([segment])
        return groups

    def _read(self, segments: Sequence[LogSegment], end_offset: int) -> Generator[RecordBatch]:
        """Yields the batches of `segments` after verifying them. Runs in the worker thread.

        Reading is throttled. A batch that starts at or beyond `end_offset` counts as corrupt.
        """
        for segment in segments:
            with closing(LogFile(segment.log_file.path)) as file:
                position, next_offset = 0, segment.base_offset
                while position < file.size_bytes:
                    while self._round_may_continue() and (delay_s := self._throttle.delay_s()):
                        time.sleep(min(delay_s, _THROTTLE_STEP_S))
                    self._check_round()
                    location = next_batch(file, position)
                    # The checksum does not cover the base offset, so its range is checked here.
                    if location is None or not next_offset <= location.base_offset < end_offset:
                        raise CorruptRecordError(f"{file.path}: no valid batch at {position}")
                    batch = read_batch(file, location)
                    validate_crc(batch)
                    self._throttle.take(batch.size_bytes)
                    position, next_offset = location.end_position, batch.next_offset
                    yield batch

    def _rewrite(self, group: Sequence[LogSegment], batch_filter: BatchFilter) -> LogSegment | None:
        """Compacts a group of segments into one durable segment in the staging directory.

        Returns the new segment, or None if the group is one segment that the filter left unchanged.
        Runs in the worker thread.
        """
        discard_staging(self._directory)
        staging = self._directory / STAGING_NAME
        staging.mkdir()
        staged = LogSegment(
            staging,
            group[0].base_offset,
            self._state.config,
            now_ms=group[0].created_ms,
            create=True,
        )
        aborts_by_marker_offset = {
            entry.last_offset: entry
            for segment in group
            for entry in segment.transaction_index.entries
        }
        changed = len(group) > 1
        with closing(staged.log_file):
            for batch in self._read(group, self._round_end):
                # The filter returns the batch itself, a copy with fewer records, or None.
                kept = batch_filter.filter(batch)
                changed = changed or kept is not batch
                if kept is None:
                    # If this was an abort marker, its entry in the transaction index goes with it.
                    aborts_by_marker_offset.pop(batch.base_offset, None)
                else:
                    staged.append([kept.data], [AppendedBatch.of(kept)], kept.size_bytes)
                    self._throttle.take(kept.size_bytes)
        if not changed:
            return None
        staged.finish()
        if aborts_by_marker_offset:
            staged.transaction_index.path.write_bytes(
                b"".join(map(encode_entry, aborts_by_marker_offset.values()))
            )
            staged.transaction_index = TransactionIndexFile(staged.transaction_index.path)
        # Retention falls back on the modification time, so the copy inherits the original's.
        os.utime(staged.log_file.path, (group[-1].last_modified_ms / 1000,) * 2)
        for path in staged.files():
            fsync_path(path)
        fsync_directory(staging)
        return staged


def _size(segments: Sequence[LogSegment]) -> int:
    return sum(segment.size_bytes for segment in segments)
