"""The log of a coordinated partition on one broker.

The journal is the durable log, so files would add nothing but a write and index updates for every
batch. Entries are still applied to the producer state, which DescribeProducers, the last stable
offset and a segment's producer snapshot need.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from typing import Final, Protocol

import structlog
from aquifer_core.errors import (
    CorruptDataError,
    NotLeaderError,
    RemoteResourceNotFoundError,
    UnavailableError,
)
from aquifer_core.formats.indexes.transaction_index import AbortedTransaction
from aquifer_core.formats.log_dir.leader_epoch_checkpoint import format_leader_epochs
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.entries import offset_of
from aquifer_core.leader_epoch import LeaderEpochCache, LeaderEpochEntry
from aquifer_core.ports import Clock
from aquifer_core.producers.state import ProducerState
from aquifer_core.remote_log.local_log import RetentionPreview, RolledSegment
from aquifer_core.runtime.checked_clock import expiry_time_ms
from aquifer_core.segment import LogSegmentData

from aquifer_broker.log.base import Log, admit_always
from aquifer_broker.log.base_state import BaseState
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.diskless.batches import WalBatches
from aquifer_broker.log.diskless.export import describe_from, materialised_data
from aquifer_broker.log.diskless.search import find_newest, search_batches
from aquifer_broker.log.producers.outcomes import with_outcomes
from aquifer_broker.log.retention.policy import (
    RetentionReason,
    SegmentSummary,
    decide_local_retention,
    local_policy,
)
from aquifer_broker.log.tail.entries import EntryWriter, OnStored
from aquifer_broker.log.tail.segments import TailSegment, TailSegments
from aquifer_broker.log.tail.usage import TailUsage
from aquifer_broker.log.values import FetchIsolation, LogRead, TimestampAndOffset

logger = structlog.get_logger(__name__)

_KEPT_SNAPSHOT_BYTES: Final = 1024


class Journal(Protocol):
    """A tail's link to the coordinator that orders its batches.

    A method that cannot complete raises `UnavailableError`.
    """

    async def await_acknowledged(self) -> None:
        """Waits, but only briefly, for all of this broker's tails in the same shard to reach their
        present `acknowledged_end`.
        """

    async def catch_up(self) -> None:
        """Returns once the tail has every record that was acknowledged before the call."""

    async def await_mirror(self) -> None:
        """Returns once a rebuild would give the tail's records the same offsets. Only then may they be tiered."""

    async def raise_start(self, offset: int) -> None:
        """Returns once the journal and the tail have this log start, or a higher one.

        It must not exceed the tail's end.
        """

    async def entries(self, offsets: range) -> bytes:
        """The entries with these offsets, without those that are released."""


class Tail(Log):
    """The log of a coordinated partition: an in-memory list of the batches that are not tiered.

    Its records and its log start come only from the journal. Records are *released* once they are
    tiered or deleted, so that they need no WAL file. A rolled segment can be *folded* to save
    memory: its list of batches is dropped, and is read from the journal again when it is needed. A
    segment's `files` has one item for each batch.

    Attributes:
        journal: Set if this broker can reach batch coordinators.
        journal_released_offset: The offset below which the journal knows records to be released.
            New tails start there. The broker that tiers the partition can be ahead of it.
    """

    diskless: TailSegments

    def __init__(
        self,
        topic_id_partition: TopicIdPartition,
        config: LogConfig,
        clock: Clock,
        on_rolled: Callable[[TopicIdPartition], None],
    ) -> None:
        state = _empty_state(topic_id_partition, config, 0)
        segments = TailSegments(state, TailSegment(0, clock.now_ms(), config), self._unfolded)
        super().__init__(state, clock, segments, TailUsage(state, segments))
        self.journal: Journal | None = None
        self.journal_released_offset = 0
        self._on_rolled = on_rolled
        self._segments = segments.all
        self._writer = EntryWriter(state, self._segments, clock, self._roll)
        self._unfolding = asyncio.Lock()
        self._is_online = True

    @property
    def is_online(self) -> bool:
        return self._is_online

    @property
    def last_entry(self) -> bytes:
        """The journal entry that was added last; empty if there was none since the tail was emptied."""
        return self._writer.last_entry

    @property
    def size_bytes(self) -> int:
        return 0

    @property
    def logical_bytes(self) -> int:
        return sum(segment.logical_bytes for segment in self._segments)

    @property
    def local_only_bytes(self) -> int:
        highest = self._state.highest_offset_in_remote_storage
        return sum(
            segment.logical_bytes for segment in self._segments if segment.base_offset > highest
        )

    @property
    def segment_count(self) -> int:
        return len(self._segments)

    @property
    def active_base_offset(self) -> int:
        return self._segments[-1].base_offset

    @property
    def rewritable_below(self) -> int:
        return self.journal_released_offset

    def extend(self, entries: bytes, on_stored: OnStored | None = None) -> None:
        """Adds journal entries that begin at the log end, and wakes the waiters.

        `on_stored` receives the WAL file, position and size of each added batch.

        Raises:
            CorruptDataError: An entry is damaged. Those before it are added.
        """
        try:
            self._writer.add(entries, on_stored)
        finally:
            self.waiters.wake()

    def update_config(self, config: LogConfig) -> None:
        super().update_config(config)
        self.hide_compactable()

    def hide_compactable(self) -> None:
        """If the topic is compacted, stops serving the released records from this tail.

        They are then read from remote storage, where compaction runs. Otherwise a consumer could
        read an old value from the tail, and then miss a tombstone that compaction has removed.
        """
        if self.config.compact:
            self.serve_remotely_below(self.journal_released_offset)

    def close(self) -> None:
        """Marks the tail as no longer on this broker, which fails later reads."""
        self._is_online = False

    def is_older_than(self, segment: WalBatches, wal_epoch: int, time_ms: int) -> bool:
        """Whether a segment was begun, or its first batch was written, by `time_ms` or `wal_epoch`.

        On a new home the segment is young, but its batches need not be.
        """
        return segment.started_ms <= time_ms or segment.predates(wal_epoch, time_ms)

    async def limit_rolled_batches(self, max_batches: int, in_use_since_ms: int) -> int:
        """Frees memory, so that the rolled segments list about `max_batches` batches at most.

        Returns how many batches they still list. The newest segments are preferred, and one that
        was begun after `in_use_since_ms` is left alone. Tiering normally keeps the rolled segments
        few.
        """
        kept_batches = 0
        rolled_newest_first = self.diskless.all[-2::-1]
        for segment in rolled_newest_first:
            # Fillers cover gaps in the offsets. They could not be reloaded from the journal.
            must_stay = (
                segment.has_fillers or segment.is_folded or segment.started_ms > in_use_since_ms
            )
            if must_stay or kept_batches + len(segment.files) <= max_batches:
                kept_batches += len(segment.files)
            elif segment.end_offset > self.diskless.released_offset:
                self.fold(segment)
            else:
                # This segment and all older ones are released, so the tail can drop them.
                self.serve_remotely_below(segment.end_offset)
                await self.apply_local_retention()
                break
        return kept_batches

    @property
    def max_timestamp_start_offset(self) -> int:
        """Where ListOffsets begins to look for the largest timestamp: at the log start.

        A new tail begins after the tiered records, and must give the same answer as an old one.
        """
        return self.log_start_offset

    async def catch_up(self) -> None:
        await self._journal.catch_up()

    async def await_acknowledged(self) -> None:
        await self._journal.await_acknowledged()

    def size_between(self, start_offset: int, end_offset: int) -> int:
        return sum(
            segment.size_of(range(segment.number_of(start_offset), segment.number_of(end_offset)))
            for segment in self.diskless.from_offset(start_offset)
        )

    def rolled_between(self, start_offset: int, end_offset: int) -> bool:
        last = self._segments[self.diskless.index_of(end_offset - 1)]
        return start_offset <= last.base_offset < end_offset

    async def read(
        self,
        fetch_offset: int,
        max_bytes: int,
        *,
        min_one_batch: bool = True,
        isolation: FetchIsolation = FetchIsolation.HIGH_WATERMARK,
    ) -> LogRead:
        """Reads batches from WAL files, after reloading their segment if it is folded."""
        if self.config.is_linked:
            # A consumer that comes from the link's source may ask for an offset that has yet
            # to be copied. It gets an empty read instead of an error.
            fetch_offset = min(fetch_offset, self.log_end_offset)
        if self._state.local_log_start_offset <= fetch_offset:
            await self._unfolded(fetch_offset)
        if not self._is_online:
            raise NotLeaderError(f"{self.topic_id_partition} is no longer on this broker")
        self._state.check_local(fetch_offset, isolation)
        if (located := self.diskless.locate(fetch_offset, isolation)) is None:
            no_aborted_transactions = () if isolation is FetchIsolation.TXN_COMMITTED else None
            return LogRead(b"", self._state.offsets(), no_aborted_transactions)
        return await self.diskless.read(
            located, max_bytes, min_one_batch=min_one_batch, isolation=isolation
        )

    async def offset_for_timestamp(self, timestamp_ms: int) -> TimestampAndOffset | None:
        for candidate in self.diskless.from_offset(self._state.local_log_start_offset):
            if candidate.max_timestamp_ms >= timestamp_ms:
                segment = await self._unfolded(candidate.end_offset - 1)
                if record := await search_batches(
                    self._state, self.diskless, segment, timestamp_ms
                ):
                    return record
        return None

    async def max_timestamp(self) -> TimestampAndOffset | None:
        await self._unfolded(self._state.local_log_start_offset)
        return await find_newest(self._state, self._segments, self.offset_for_timestamp)

    def aborted_transactions(
        self, fetch_offset: int, upper_bound: int
    ) -> Sequence[AbortedTransaction]:
        return self.diskless.aborted_between(fetch_offset, upper_bound)

    def rolled_segments(
        self, from_offset: int = 0, limit: int | None = None
    ) -> Sequence[RolledSegment]:
        """Describes at most `limit` rolled segments, from the batch that holds `from_offset` on.

        A segment without timestamps reports the time of its roll.
        """
        # Start no lower than the first offset whose records this broker can still supply.
        from_offset = max(from_offset, self._state.held_start_offset)
        rolled = self.diskless.from_offset(from_offset)[:-1]
        return [
            describe_from(
                segment,
                from_offset,
                segment.aborted,
                segment.max_timestamp_ms if segment.max_timestamp_ms >= 0 else segment.rolled_ms,
            )
            for segment in rolled[:limit]
        ]

    @asynccontextmanager
    async def segment_data(self, base_offset: int) -> AsyncIterator[LogSegmentData]:
        """Yields the log and indexes of a rolled segment, from the batch that begins at `base_offset`.

        It first waits for the journal's mirror, so that a rebuild would give the records the same
        offsets.

        Raises:
            RemoteResourceNotFoundError: No batch of a rolled segment begins there, or the segment's
                producer snapshot was dropped.
        """
        state, segment = self._state, await self._unfolded(base_offset)
        if (
            base_offset >= self.active_base_offset
            or not segment.snapshot
            or segment.offsets[segment.number_of(base_offset)] != base_offset
        ):
            raise RemoteResourceNotFoundError(
                f"{state.topic_id_partition} has no rolled segment with base offset {base_offset}"
            )
        end = segment.end_offset
        epochs = format_leader_epochs(state.leader_epochs.entries_in_range(-1, end))
        snapshot = with_outcomes(state, end, segment.snapshot, self.aborted_transactions)
        await self.await_mirror()
        yield await materialised_data(
            self.diskless,
            segment,
            base_offset,
            aborted=segment.aborted,
            interval_bytes=state.config.index_interval_bytes,
            leader_epochs=epochs,
            producer_snapshot=snapshot,
        )

    async def await_mirror(self) -> None:
        await self._journal.await_mirror()

    async def increase_log_start_offset(self, offset: int, *, reason: str = "") -> bool:
        """Raises the log start in the journal and then here, and returns whether it moved.

        The segments below `offset` are deleted after this call. The journal must have the new start
        before that, or a tail that is created later would look for the deleted segments.

        Raises:
            UnavailableError: The journal does not have the new start yet.
        """
        before = self._state.log_start_offset
        if offset > before:
            await self._journal.raise_start(min(offset, self._state.high_watermark))
        # The journal's update may have moved the start already during the wait.
        return self.move_log_start(offset, reason) or self._state.log_start_offset > before

    def restart_at(self, offset: int, log_start_offset: int) -> None:
        """Empties the tail; the next record gets `offset`."""
        self._restart(offset, log_start_offset, ProducerState(offset), ())

    async def restart_from_remote(
        self,
        offset: int,
        *,
        log_start_offset: int,
        epochs: Iterable[LeaderEpochEntry],
        producer_snapshot: bytes | None,
        admit: Callable[[], None] = admit_always,
    ) -> None:
        """Empties the tail, and continues at `offset` with state from remote storage.

        `admit` runs just before the change, and may raise to prevent it.
        """
        producers = ProducerState(offset)
        if producer_snapshot is not None:
            # The snapshot loads in steps, so that a large one does not block the event loop.
            for _ in producers.load(producer_snapshot):
                await asyncio.sleep(0)
        admit()
        self._restart(offset, log_start_offset, producers, epochs)

    async def roll_active(self) -> int:
        self._roll()
        return self.active_base_offset

    def preview_retention(self) -> RetentionPreview:
        """Previews no deletion, because only tiered records leave a tail."""
        config = self._state.config
        return RetentionPreview(config.retention_ms, config.retention_bytes, 0, 0, -1)

    async def apply_local_retention(self) -> int:
        deleted = sum(map(self._apply_rule, RetentionReason)) if self._segments[0].files else 0
        if deleted:
            self.waiters.wake()
        return deleted

    def fold(self, segment: TailSegment) -> None:
        """Frees the memory of a rolled segment. Its entries are read from the journal again when they are needed."""
        self.diskless.swap(segment, segment.folded())

    @property
    def _journal(self) -> Journal:
        if self.journal is None:
            raise UnavailableError(f"{self.topic_id_partition} has no batch coordinator here")
        return self.journal

    def _roll(self) -> None:
        """Closes the active segment with a producer snapshot and begins another, unless it is empty."""
        state, active = self._state, self._segments[-1]
        if active.files:
            active.rolled_ms, active.snapshot = self._clock.now_ms(), state.producers.to_snapshot()
            self._segments.append(TailSegment(active.end_offset, active.rolled_ms, state.config))
            self._drop_released_snapshots()
            self._on_rolled(state.topic_id_partition)
            logger.info(
                "log_rolled",
                partition=str(state.topic_id_partition),
                base_offset=active.end_offset,
                finished_base_offset=active.base_offset,
                finished_size_bytes=active.logical_bytes,
            )

    def _drop_released_snapshots(self) -> None:
        """Frees the large snapshots of tiered segments, which stay listed for the whole local retention."""
        for segment in self._segments[: self.diskless.index_of(self._state.wal_released_offset)]:
            if len(segment.snapshot) > _KEPT_SNAPSHOT_BYTES:
                segment.snapshot = b""

    def _restart(
        self,
        offset: int,
        log_start_offset: int,
        producers: ProducerState,
        epochs: Iterable[LeaderEpochEntry],
    ) -> None:
        """Empties the tail, so that the next record gets `offset`, with these producers and epochs."""
        state = self._state
        state.producers, state.leader_epochs = producers, LeaderEpochCache(epochs)
        state.log_start_offset = log_start_offset
        state.first_local_offset = state.log_end_offset = state.high_watermark = offset
        state.wal_released_offset = min(state.wal_released_offset, offset)
        state.highest_offset_in_remote_storage = min(
            state.highest_offset_in_remote_storage, offset - 1
        )
        self._segments[:] = [TailSegment(offset, self._clock.now_ms(), state.config)]
        self._writer = EntryWriter(state, self._segments, self._clock, self._roll)
        self.waiters.wake()

    def _apply_rule(self, reason: RetentionReason) -> int:
        """Drops the oldest segments that breach one retention rule, and returns their number.

        Only segments whose records are all released are dropped.
        """
        state, now_ms = self._state, expiry_time_ms(self._clock)
        summaries = (
            SegmentSummary(
                segment.base_offset,
                None if segment is self._segments[-1] else segment.end_offset,
                segment.logical_bytes,
                _retention_time_ms(segment, now_ms),
            )
            for segment in self._segments
        )
        policy = local_policy(state, self.logical_bytes)
        decision = decide_local_retention(summaries, policy, reason, now_ms)
        if decision.roll:
            self._roll()
        released_count = self.diskless.index_of(state.wal_released_offset)
        count = min(decision.segments, released_count)
        del self._segments[:count]
        state.first_local_offset = max(state.first_local_offset, self._segments[0].base_offset)
        return count

    async def _unfolded(self, offset: int) -> TailSegment:
        """Returns the segment that may hold `offset`, reloaded from the journal if it was folded.

        The journal omits released batches, so the reloaded segment may begin later than it did.
        If all its batches are released, the segment is dropped with all older ones, and the tail's
        new first segment is returned.

        Raises:
            AquiferError: The journal cannot be read.
        """
        segments = self.diskless
        segment = self._segments[segments.index_of(offset)]
        if not segment.is_folded:
            return segment
        async with self._unfolding:
            # Look the segment up again after each wait, during which it may have been replaced.
            while (segment := self._segments[segments.index_of(offset)]).is_folded:
                entries = await self._journal.entries(
                    range(segment.base_offset, segment.end_offset)
                )
                first_unreleased = offset_of(entries) if entries else segment.end_offset
                # Replay the entries into a scratch state, because the tail's own has them already.
                scratch_state = _empty_state(
                    self.topic_id_partition, self._state.config, first_unreleased
                )
                reloaded = TailSegment(first_unreleased, segment.started_ms, scratch_state.config)
                EntryWriter(scratch_state, [reloaded], self._clock, None).add(entries, None)
                if reloaded.end_offset != segment.end_offset:
                    raise CorruptDataError(
                        f"the journal ends a segment of {self.topic_id_partition} at offset"
                        f" {reloaded.end_offset}, not at {segment.end_offset}"
                    )
                if first_unreleased > segment.base_offset:
                    self.serve_remotely_below(first_unreleased)
                if not entries:
                    del self._segments[: segments.index_of(first_unreleased)]
                    return self._segments[0]
                reloaded.aborted, reloaded.snapshot = segment.aborted, segment.snapshot
                reloaded.rolled_ms = segment.rolled_ms
                segments.swap(segment, reloaded)
        return segment


def _retention_time_ms(segment: TailSegment, now_ms: int) -> int:
    """Returns the time from which retention counts a segment's age.

    That is its largest timestamp, capped at the time of its roll (now, for the active segment).
    Without the cap, a timestamp in the future would keep this segment and all later ones.
    """
    rolled_ms = segment.rolled_ms or now_ms
    if segment.max_timestamp_ms < 0:
        return rolled_ms
    return min(segment.max_timestamp_ms, rolled_ms)


def _empty_state(topic_id_partition: TopicIdPartition, config: LogConfig, offset: int) -> BaseState:
    return BaseState(
        topic_id_partition=topic_id_partition,
        config=config,
        producers=ProducerState(offset),
        leader_epochs=LeaderEpochCache(),
        log_end_offset=offset,
        high_watermark=offset,
    )
