"""The local log of one partition (Kafka's UnifiedLog): offsets, reads, appends, truncation and retention."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path

from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.formats.batches.filler import filler
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.formats.indexes.transaction_index import AbortedTransaction
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochEntry
from aquifer_core.remote_log.local_log import RetentionPreview, RolledSegment
from aquifer_core.runtime.checked_clock import expiry_time_ms
from aquifer_core.segment import LogSegmentData

from aquifer_broker.log.append.appender import append_records
from aquifer_broker.log.append.flush import flush_log, save_leader_epochs
from aquifer_broker.log.append.roll import roll_log
from aquifer_broker.log.atomic_file import fsync_directory
from aquifer_broker.log.base import Log, admit_always
from aquifer_broker.log.compaction.compactor import CleanerSettings, LogCompactor
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.dirs.guard import LogGuard
from aquifer_broker.log.dirs.log_copy import LogCopy
from aquifer_broker.log.dirs.log_dir import LogDir
from aquifer_broker.log.dirs.move_completion import install_copy
from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.diskless.log import DisklessLog
from aquifer_broker.log.producers.snapshots import write_snapshot
from aquifer_broker.log.reader import local_aborted_transactions, read_log, size_between
from aquifer_broker.log.recovery.epoch_rebuild import add_older_entries
from aquifer_broker.log.recovery.loader import LogCheckpoints, load_log
from aquifer_broker.log.recovery.remote_check import remove_check
from aquifer_broker.log.recovery.truncation import batch_start, restart_log, truncate_log
from aquifer_broker.log.resources import LogResources
from aquifer_broker.log.retention.enforcement import (
    delete_expired_segments,
    preview_retention,
    start_after_retention,
)
from aquifer_broker.log.retention.policy import RetentionReason
from aquifer_broker.log.segments.export import describe_rolled_segments, export_segment
from aquifer_broker.log.segments.open_files import needs_free_file
from aquifer_broker.log.segments.timestamp_lookup import find_by_timestamp, find_max_timestamp
from aquifer_broker.log.state import LogState
from aquifer_broker.log.usage import LogUsage
from aquifer_broker.log.values import (
    AppendInfo,
    AppendOrigin,
    FetchIsolation,
    LogRead,
    TimestampAndOffset,
)


class PartitionLog(Log):
    """The local log of one partition. Created by `LogManager`.

    An append is one vectored write to the page cache in the event loop; whatever may wait for the
    disk runs in a thread. Every method that touches the disk does so inside `_guard`, and raises
    `LogStorageError` when the log dir is offline.

    A change may have to wait for another one that is *restructuring* the log, such as a truncation.
    The change's `admit` callback runs after that wait, immediately before the change begins, and
    raises to prevent it. That is where leadership is checked.

    Attributes:
        checked_epoch: The leader epoch for which the log was last found fit to lead, or -1 if it
            has not been checked since it was opened.
    """

    _state: LogState
    diskless: DisklessLog

    def __init__(self, state: LogState, resources: LogResources) -> None:
        """Wraps a loaded log; use `open`."""
        self._guard = LogGuard(resources.guard, str(state.topic_id_partition))
        super().__init__(state, resources.clock, DisklessLog(state, self._guard), LogUsage(state))
        self.checked_epoch = -1
        self._resources = resources
        self._replicated = True
        self._flushed_ms = resources.clock.now_ms()  # When the last complete `flush` began.
        # Held while the log is truncated or flushed by force; an append waits for it, but never takes it.
        self._restructuring = asyncio.Lock()
        self._compactor = LogCompactor(
            state, self._guard, self._restructuring, lambda: self._resources
        )
        if not state.config.presence.has_clients:
            # A topic without clients is in the trash. Its log closes its files after each use.
            self._guard.on_idle = self._release
            self._release()

    @classmethod
    async def open(
        cls,
        directory: Path,
        topic_id_partition: TopicIdPartition,
        config: LogConfig,
        resources: LogResources,
        checkpoints: LogCheckpoints | None = None,
    ) -> PartitionLog:
        """Loads or creates the log in a directory, recovering it unless it was closed cleanly.

        It counts as replicated until `set_replicated` says otherwise.

        Raises:
            TooManyOpenFilesError: Loading can be retried when a descriptor is free.
            LogStorageError: The log dir failed.
        """
        with resources.guard, needs_free_file(directory):
            state = await on_disk(
                load_log,
                directory,
                topic_id_partition,
                config,
                checkpoints or LogCheckpoints(),
                resources.clock.now_ms(),
            )
        return cls(state, resources)

    @property
    def directory(self) -> Path:
        return self._state.directory

    @property
    def log_dir(self) -> Path:
        """The entry of `log.dirs` that holds it."""
        return self._state.directory.parent

    @property
    def directory_id(self) -> KafkaUuid:
        """The id of its log dir."""
        return self._resources.log_dir_id

    @property
    def recovery_point(self) -> int:
        """All records below this offset are flushed."""
        return self._state.recovery_point

    @property
    def checkpointed_recovery_point(self) -> int:
        """The recovery point to write to the checkpoint file."""
        return self._state.checkpointed_recovery_point

    @property
    def size_bytes(self) -> int:
        return self._state.segments.size_bytes

    @property
    def logical_bytes(self) -> int:
        return self._state.segments.logical_bytes

    @property
    def local_only_bytes(self) -> int:
        highest = self._state.highest_offset_in_remote_storage
        return sum(
            self._state.segments.logical_bytes_of(segment)
            for segment in self._state.segments.from_offset(highest + 1)
            if segment.base_offset > highest
        )

    @property
    def segment_count(self) -> int:
        return len(self._state.segments)

    @property
    def active_base_offset(self) -> int:
        return self._state.segments.active.base_offset

    @property
    def may_lack_records(self) -> bool:
        """Whether the log may have to be restored from remote storage before it is served."""
        return self._state.may_lack_records and self._state.config.tiered

    @property
    def lacks_leader_epochs(self) -> bool:
        """Whether the leader epochs do not cover the remote part, as after a lost checkpoint.

        It is false if there is no remote part, or once remote storage has been asked for epochs.
        """
        state = self._state
        if state.epochs_completed or state.log_start_offset >= state.local_log_start_offset:
            return False
        earliest = state.leader_epochs.earliest
        return earliest is None or earliest.start_offset > state.log_start_offset

    @property
    def is_online(self) -> bool:
        return self._guard.online

    @property
    def is_restructuring(self) -> bool:
        """Whether a truncation, restart or move is in progress, so that the end offset cannot be relied on."""
        return self._restructuring.locked()

    def size_between(self, start_offset: int, end_offset: int) -> int:
        with self._guard:
            return size_between(self._state, start_offset, end_offset)

    def rolled_between(self, start_offset: int, end_offset: int) -> bool:
        last = self._state.segments.floor(end_offset - 1)
        return last is not None and last.base_offset >= start_offset

    async def read(
        self,
        fetch_offset: int,
        max_bytes: int,
        *,
        min_one_batch: bool = True,
        isolation: FetchIsolation = FetchIsolation.HIGH_WATERMARK,
    ) -> LogRead:
        """Reads from WAL files if a consumer asks for diskless records, or else from the disk."""
        with self._guard:
            if (located := self.diskless.locate(fetch_offset, isolation)) is not None:
                return await self.diskless.read(
                    located, max_bytes, min_one_batch=min_one_batch, isolation=isolation
                )
            return await read_log(
                self._state,
                fetch_offset,
                max_bytes,
                min_one_batch=min_one_batch,
                isolation=isolation,
            )

    def read_now(self, offset: int, max_bytes: int, isolation: FetchIsolation) -> bytes | None:
        """Returns all readable batches from `offset` on if they are in memory and fit, or else None.

        A consumer of a diskless log gets them from cached WAL files. Every other reader gets them
        from the leader's recent appends.
        """
        state = self._state
        if not self._guard.online or offset < state.local_log_start_offset:
            return None
        is_consumer = isolation is not FetchIsolation.LOG_END
        if is_consumer and state.segments.active in state.segments.diskless:
            return self.diskless.read_now(offset, max_bytes, isolation)
        return state.recent.read(offset, state.upper_bound(isolation), max_bytes)

    async def offset_for_timestamp(self, timestamp_ms: int) -> TimestampAndOffset | None:
        with self._guard:
            return await find_by_timestamp(self._state, self.diskless, timestamp_ms)

    async def max_timestamp(self) -> TimestampAndOffset | None:
        with self._guard:
            return await find_max_timestamp(self._state, self.diskless)

    def rolled_segments(
        self, from_offset: int = 0, limit: int | None = None
    ) -> Sequence[RolledSegment]:
        with self._guard:
            return describe_rolled_segments(self._state, from_offset, limit)

    @property
    def copyable_below(self) -> int:
        return min(self.active_base_offset, self._state.recovery_point)

    def copyable_segments(
        self, from_offset: int = 0, limit: int | None = None
    ) -> Sequence[RolledSegment]:
        """Returns the rolled segments that are flushed, which may be copied to remote storage.

        An unflushed segment can be lost in a power cut, and the log would then give its offsets to
        other records.
        """
        durable_end = self._state.recovery_point
        rolled = self.rolled_segments(from_offset, limit)
        return [segment for segment in rolled if segment.end_offset < durable_end]

    def aborted_transactions(
        self, fetch_offset: int, upper_bound: int
    ) -> Sequence[AbortedTransaction]:
        with self._guard:
            return local_aborted_transactions(self._state, fetch_offset, upper_bound)

    def segment_data(self, base_offset: int) -> AbstractAsyncContextManager[LogSegmentData]:
        return export_segment(self._state, base_offset, self._guard, self.diskless)

    async def append(
        self,
        records: Buffer | RecordBatch,
        *,
        leader_epoch: int,
        origin: AppendOrigin = AppendOrigin.CLIENT,
        admit: Callable[[], None] = admit_always,
    ) -> AppendInfo:
        """Checks and appends record batches, and returns their offsets.

        The batches get their offsets and `leader_epoch` here, except with the origin REPLICATION.
        The call does not wait for the disk unless `flush.messages` requires it. `records` is
        neither modified nor kept. A client's batch that is in the log already is not appended
        again, and gets the result of its first append.

        Raises:
            CorruptRecordError: The CRC, magic or structure is wrong (CORRUPT_MESSAGE).
            StaleLeaderEpochError: `leader_epoch` is below the log's.
            RecordTooLargeError, RecordListTooLargeError, InvalidRecordError, InvalidTimestampError,
            OutOfOrderSequenceError, InvalidProducerEpochError, InvalidTxnStateError,
            TransactionCoordinatorFencedError, OffsetsOutOfOrderError: See `log.errors`; each has a
                `kafka_error_code`.
        """
        self._guard.check()
        if self._restructuring.locked():
            await self.wait_restructured()
        admit()
        with self._guard:
            info = append_records(self._state, self._resources, records, leader_epoch, origin)
        self._moved()
        state = self._state
        if state.log_end_offset - state.recovery_point >= state.config.flush_messages:
            await self.flush()
        return info

    async def skip_to(self, offset: int, *, leader_epoch: int, admit: Callable[[], None]) -> None:
        """Durably fills the log up to `offset` with batches that have no records. Idempotent.

        No record can then get one of the skipped offsets.
        """
        while self.log_end_offset < offset:
            batch = filler(range(self.log_end_offset, offset), leader_epoch)
            origin = AppendOrigin.REPLICATION
            await self.append(batch, leader_epoch=leader_epoch, origin=origin, admit=admit)
        await self.flush()

    async def wait_restructured(self) -> None:
        """Returns when `is_restructuring` is false."""
        while self._restructuring.locked():
            async with self._restructuring:
                pass

    def set_replicated(self, replicated: bool) -> None:
        """Sets whether replication advances the high watermark, or it follows the end offset."""
        self._replicated = replicated
        if not replicated:
            self._moved()

    def set_high_watermark(self, offset: int) -> int:
        """Moves the high watermark, kept between log start and log end; returns the result."""
        state = self._state
        clamped = max(state.log_start_offset, min(offset, state.log_end_offset))
        if clamped != state.high_watermark:
            state.high_watermark = clamped
            state.producers.on_high_watermark(clamped)
            self.waiters.wake()
        return clamped

    async def truncate_to(self, offset: int, *, admit: Callable[[], None] = admit_always) -> bool:
        """Durably drops the batch that holds `offset` and all later ones. Returns whether any went.

        If `offset` is below the first segment, the log is emptied and restarts there.
        """
        async with self._restructuring:
            admit()
            with self._guard:
                state = self._state
                state.recent.appends.clear()
                offset = batch_start(state, offset)
                await self._compactor.before_truncation(offset)
                new_log_start = min(state.log_start_offset, offset)
                if offset < state.segments.first.base_offset:
                    await self._restart(offset, new_log_start)
                    dropped = True
                else:
                    state.log_start_offset = new_log_start
                    state.first_local_offset = min(state.first_local_offset, offset)
                    dropped = await truncate_log(state, offset)
        self.waiters.wake()
        return dropped

    async def truncate_fully_and_start_at(
        self,
        offset: int,
        *,
        log_start_offset: int | None = None,
        admit: Callable[[], None] = admit_always,
    ) -> None:
        """Empties the log; the next record gets `offset`.

        `log_start_offset` may be lower (tiered bootstrap, Kafka's TierStateMachine).
        """
        async with self._restructuring:
            admit()
            with self._guard:
                await self._restart(
                    offset, offset if log_start_offset is None else log_start_offset
                )
        self.waiters.wake()

    async def restart_from_remote(
        self,
        offset: int,
        *,
        log_start_offset: int,
        epochs: Iterable[LeaderEpochEntry],
        producer_snapshot: bytes | None,
        admit: Callable[[], None] = admit_always,
    ) -> None:
        """Empties the log, and continues at `offset` with state from remote storage."""
        async with self._restructuring:
            admit()
            with self._guard:
                await self._restart(offset, log_start_offset, epochs, producer_snapshot)
        self.waiters.wake()

    async def confirm_records(self) -> None:
        """Marks the log as checked against, or restored from, remote storage. Idempotent."""
        if not self._state.may_lack_records:
            return
        async with self._restructuring:
            with self._guard:
                await on_disk(remove_check, self._state.directory)
            self._state.may_lack_records = False

    async def complete_leader_epochs(self, older: Iterable[LeaderEpochEntry]) -> None:
        """Inserts `older` leader epochs before those that the log has, and saves them. Idempotent.

        The older epochs come from remote storage, and must be of the same lineage as the log.
        """
        state = self._state
        if add_older_entries(state.leader_epochs, older):
            state.leader_epochs.truncate_from_start(state.log_start_offset)
            state.epochs_saved = False
        state.epochs_completed = True
        with self._guard:
            await save_leader_epochs(state)

    async def save_leader_epochs(self) -> None:
        """Writes the leader epoch checkpoint if it is outdated."""
        if not self._state.epochs_saved:
            with self._guard:
                await save_leader_epochs(self._state)

    async def roll_active(self) -> int:
        async with self._restructuring:
            with self._guard:
                if self._state.segments.active.size_bytes:
                    roll_log(self._state, self._resources, self._state.log_end_offset)
            return self.active_base_offset

    def preview_retention(self) -> RetentionPreview:
        return preview_retention(self._state, expiry_time_ms(self._resources.clock))

    async def apply_local_retention(self) -> int:
        """Runs one retention pass, and returns the number of deleted segments.

        If the pass will raise the log start, the new start is first declared to the audit. The
        audit then knows that the records below it were deleted on purpose, and not lost.
        """
        segments = self._state.segments
        if len(segments) == 1 and not segments.size_bytes:
            return 0
        with self._guard:
            new_log_start = start_after_retention(
                self._state, expiry_time_ms(self._resources.clock)
            )
        if new_log_start > self.log_start_offset:
            await self._resources.declare_starts([(self.topic_id_partition, new_log_start)])
        async with self._restructuring:
            with self._guard:
                deleted = sum(
                    self._apply_retention_rule(reason, new_log_start) for reason in RetentionReason
                )
        if deleted:
            self.waiters.wake()
        return deleted

    async def compact(self, settings: CleanerSettings) -> bool:
        """Runs a round of compaction if one is due; returns whether one completed."""
        return await self._compactor.compact(settings)

    @property
    def may_be_compacted(self) -> bool:
        """Whether compaction may have removed records that another replica has, under the present
        policy or an earlier one.
        """
        return self.config.compact or self._state.was_compacted

    async def flush(self) -> None:
        """Flushes the log up to its end, and moves the recovery point there."""
        now_ms = self._resources.clock.now_ms()
        with self._guard:
            await flush_log(self._state, self._state.log_end_offset)
        self._flushed_ms = now_ms

    async def flush_if_due(self) -> None:
        """Flushes the log if the last flush was at least `flush.ms` ago."""
        if self._resources.clock.now_ms() - self._flushed_ms >= self.config.flush_ms:
            await self.flush()

    async def flush_rolled(self) -> None:
        """Flushes the rolled segments, and moves the recovery point to the active segment."""
        with self._guard:
            await flush_log(self._state, self.active_base_offset)

    def forget_remote_copies(self) -> None:
        """Stops local retention until the manager reports the highest remote offset again, as after a restart."""
        if not self.config.diskless_enable:  # Diskless topics cannot leave tiering.
            self._state.highest_offset_in_remote_storage = -1
            self.waiters.note_change()

    def update_config(self, config: LogConfig) -> None:
        """Applies a changed configuration at once. When tiering ends, the log keeps only its local part (KIP-405)."""
        state = self._state
        if state.config.tiered and not config.tiered:
            state.log_start_offset = state.local_log_start_offset
            state.highest_offset_in_remote_storage = -1
        state.config = config
        state.segments.active.update_config(config)
        self.waiters.note_change()

    async def close(self) -> None:
        """Flushes, takes a producer snapshot and releases every descriptor.

        Nothing may be called afterwards.
        """
        state = self._state
        try:
            if self._guard.online:
                with self._guard:
                    state.producers.map_end_offset = state.log_end_offset
                    write_snapshot(state.directory, state.producers)
                    # If finishing wrote index entries, the flush must cover them.
                    if state.segments.active.finish():
                        state.finished.append(state.segments.active)
                    await self.flush()
                state.closed = True
        finally:
            self._guard.retired = True
            self._release()

    def start_copy(self, target: Path) -> LogCopy:
        """Begins to copy the log's files to an empty directory of another log dir."""
        return LogCopy(self._state, self._guard, target, self._resources.log_dir_id)

    async def switch_to(
        self, final: Path, log_dir: LogDir, copy: LogCopy, resources: LogResources
    ) -> None:
        """Completes a move to another log dir: finishes `copy`, and switches the log to its files.

        Appends wait meanwhile. Callers keep using this same `PartitionLog` object afterwards.

        Args:
            final: The directory in which the log continues.
            log_dir: The target log dir, which gets the log's checkpoints.
            copy: The result of `start_copy`.
            resources: The resources of the target log dir.

        Raises:
            LogStorageError: The log could not be read; it stays where it is.
            OSError: The new log dir failed; the log stays where it is.
        """
        async with self._restructuring:
            self._guard.check()
            async with self._state.flushing:
                await copy.finish()
                installed = await install_copy(
                    self._state,
                    copy,
                    guard=self._guard,
                    final=final,
                    log_dir=log_dir,
                    resources=resources,
                )
                old_segments = self._state.segments
                # Operations waiting for a lock or a thread continue with the new files and the new disk.
                self._state.switch_to_files_of(installed)
                self._guard.move_to(resources.guard)
                self._resources = resources
            for segment in old_segments:
                segment.release()

    async def retire(self) -> None:
        """Closes a log that is being deleted, without flushing: waits for file operations, then rejects all calls."""
        self._guard.retired = True
        async with self._restructuring, self._state.flushing:
            self._release()

    def _epochs_changed(self) -> None:
        self._state.epochs_saved = False

    def _apply_retention_rule(self, reason: RetentionReason, declared_start: int) -> int:
        """Deletes the segments that breach one retention rule, and returns their number.

        The log start rises too, unless segments are copied to remote storage. The log start never
        passes `declared_start`, which is the new start that the audit has been told to expect.
        """
        state = self._state
        deleted = delete_expired_segments(state, self._resources, reason, declared_start)
        if deleted:
            first_base_offset = state.segments.first.base_offset
            state.first_local_offset = max(state.first_local_offset, first_base_offset)
            if not state.config.copied_to_remote and first_base_offset > state.log_start_offset:
                self._advance_log_start(first_base_offset)
        return deleted

    async def _restart(
        self,
        offset: int,
        log_start_offset: int,
        epochs: Iterable[LeaderEpochEntry] = (),
        producer_snapshot: bytes | None = None,
    ) -> None:
        """Empties the log durably, so that the next record gets `offset`. The caller holds the lock."""
        state = self._state
        state.recent.appends.clear()
        await self._compactor.before_truncation(0)
        await restart_log(
            state, self._resources, offset, epochs=epochs, producer_snapshot=producer_snapshot
        )
        state.log_start_offset = log_start_offset
        state.first_local_offset = offset
        await on_disk(fsync_directory, state.directory)

    def _release(self) -> None:
        for segment in self._state.segments:
            segment.release()

    def _moved(self) -> None:
        """Wakes the waiters. Without replication, it first raises the high watermark to the log end."""
        state = self._state
        if not self._replicated and state.high_watermark != state.log_end_offset:
            state.high_watermark = state.log_end_offset
            state.producers.on_high_watermark(state.high_watermark)
        self.waiters.wake()
