"""The interface of a partition's log for handlers, transactions and tiering, wherever the records are kept."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager

import structlog
from aquifer_core.errors import OffsetOutOfRangeError
from aquifer_core.formats.indexes.transaction_index import AbortedTransaction
from aquifer_core.ids import TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochCache, LeaderEpochEntry
from aquifer_core.ports import Clock
from aquifer_core.producers.entry import ProducerEntry
from aquifer_core.remote_log.local_log import RetentionPreview, RolledSegment
from aquifer_core.runtime.checked_clock import expiry_time_ms
from aquifer_core.segment import LogSegmentData

from aquifer_broker.log.base_state import BaseState
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.diskless.batches import WalBatches
from aquifer_broker.log.diskless.records import WalRecords
from aquifer_broker.log.losses import Losses
from aquifer_broker.log.usage import Usage
from aquifer_broker.log.values import (
    ActiveProducer,
    FetchIsolation,
    LogOffsets,
    LogRead,
    TimestampAndOffset,
)
from aquifer_broker.log.waiters import LogWaiters

logger = structlog.get_logger(__name__)


def admit_always() -> None:
    """The default `admit` callback, which allows every change."""


class Log(ABC):
    """A partition's log: a `PartitionLog` on disk, or the `Tail` of a coordinated partition.

    A *tail* is an in-memory list of the batches that are in WAL files. Use a log only in the event
    loop's thread.

    Attributes:
        diskless: The part of the log whose batches are in WAL files.
        acknowledged_end: The offset after the last record that this broker has acknowledged to a
            producer. Only a tail can end below it.
    """

    def __init__(self, state: BaseState, clock: Clock, diskless: WalRecords, usage: Usage) -> None:
        self.diskless = diskless
        self.usage = usage
        # What is known of the offsets whose records are lost.
        self.losses = Losses()
        self.waiters = LogWaiters()
        self.acknowledged_end = 0
        self._state = state
        self._clock = clock

    @property
    def topic_id_partition(self) -> TopicIdPartition:
        return self._state.topic_id_partition

    @property
    def config(self) -> LogConfig:
        return self._state.config

    @property
    def offsets(self) -> LogOffsets:
        """All offsets at this moment."""
        return self._state.offsets()

    @property
    def log_start_offset(self) -> int:
        """First offset of the log, remote part included."""
        return self._state.log_start_offset

    @property
    def local_log_start_offset(self) -> int:
        """First offset on the local disk; the log start when the topic is not tiered."""
        return self._state.local_log_start_offset

    @property
    def kept_start_offset(self) -> int:
        """The log start, or the first deleted record that still waits to be tiered for the trash."""
        return self._state.kept_start_offset

    @property
    def held_start_offset(self) -> int:
        """The first offset that a follower, or a copy to remote storage, can get from this broker."""
        return self._state.held_start_offset

    @property
    def undecided_deleted_offset(self) -> int | None:
        """The first offset of an open transaction that blocks tiering of deleted records, or None.

        The records between the kept start and the log start are deleted, but must still be tiered
        so that the trash can keep them. Tiering waits for open transactions, so it is stuck if the
        oldest open transaction begins in that range.
        """
        state = self._state
        first_open_offset = state.producers.first_unstable_offset
        is_deleted = (
            first_open_offset is not None
            and state.kept_start_offset <= first_open_offset < state.log_start_offset
        )
        return first_open_offset if is_deleted else None

    @property
    def high_watermark(self) -> int:
        """Offset after the last record that consumers see."""
        return self._state.high_watermark

    @property
    def last_stable_offset(self) -> int:
        """Offset up to which every transaction is decided."""
        return self._state.last_stable_offset

    @property
    def log_end_offset(self) -> int:
        """Offset of the next record."""
        return self._state.log_end_offset

    @property
    def highest_offset_in_remote_storage(self) -> int:
        """The last offset that is known to be copied to remote storage, or -1."""
        return self._state.highest_offset_in_remote_storage

    @property
    def tiering_enabled(self) -> bool:
        return self._state.config.tiered

    @property
    def leader_epochs(self) -> LeaderEpochCache:
        """The leader epochs; read-only, use `begin_epoch` to change them."""
        return self._state.leader_epochs

    @property
    def latest_epoch(self) -> int | None:
        """The highest leader epoch known."""
        latest = self._state.leader_epochs.latest
        return None if latest is None else latest.epoch

    @property
    def last_record_epoch(self) -> int | None:
        """The leader epoch of the last record, local or remote; None if it is unknown."""
        return self._state.leader_epochs.epoch_for_offset(self._state.log_end_offset - 1)

    def upper_bound(self, isolation: FetchIsolation) -> int:
        """The exclusive upper offset bound of a read with this isolation."""
        return self._state.upper_bound(isolation)

    def end_offset_for_epoch(self, epoch: int) -> tuple[int, int]:
        """(epoch, end offset) for OffsetForLeaderEpoch; (-1, -1) when unknown."""
        return self._state.leader_epochs.end_offset_for(epoch, self._state.log_end_offset)

    def producer(self, producer_id: int) -> ProducerEntry | None:
        """The state of a producer at this moment; do not modify it."""
        return self._state.producers.peek(producer_id)

    def producer_snapshot(self) -> bytes:
        """A snapshot of all producers; empty bytes if there is none."""
        producers = self._state.producers
        return producers.to_snapshot() if len(producers) else b""

    def open_transactions(self) -> Sequence[tuple[int, int]]:
        """The producer id and first offset of each open transaction."""
        return self._state.producers.open_transactions()

    def active_producers(self) -> Sequence[ActiveProducer]:
        """The state of all producers, as DescribeProducers reports it."""
        return [
            ActiveProducer(
                producer_id=summary.producer_id,
                producer_epoch=summary.producer_epoch,
                last_sequence=summary.last_sequence,
                last_timestamp_ms=summary.timestamp_ms,
                coordinator_epoch=summary.coordinator_epoch,
                current_txn_start_offset=summary.current_txn_first_offset,
            )
            for summary in self._state.producers.summaries()
        ]

    def subscribe(self, callback: Callable[[], None]) -> Callable[[], None]:
        """Calls back after each move of the end offset, high watermark or last stable offset.

        The callback runs in the event loop. Returns a function that unsubscribes.
        """
        return self.waiters.subscribe(callback)

    def update_highest_offset_in_remote_storage(self, offset: int) -> None:
        """Records the highest copied offset; never decreases."""
        if offset > self._state.highest_offset_in_remote_storage:
            self._state.highest_offset_in_remote_storage = offset
            self._forget_deleted()
            self.waiters.note_change()

    @property
    def copyable_below(self) -> int:
        """The offset below which whole segments may be copied to remote storage.

        It is the end of the last of the `copyable_segments`, or lies in the next rolled segment.
        """
        return self.active_base_offset

    @property
    def rewritable_below(self) -> int:
        """Remote segments below this offset may be merged or compacted."""
        return self.diskless.released_offset

    def serve_remotely_below(self, offset: int) -> None:
        """Raises the local log start to `offset`, because the WAL files below it may be gone.

        The records below `offset` must be tiered or deleted.
        """
        if offset > self._state.first_local_offset:
            self._state.first_local_offset = offset
            self.waiters.wake()

    def begin_epoch(self, epoch: int) -> None:
        """Starts a leader epoch at the log end, unless the log has that epoch or a later one.

        `save_leader_epochs` or a flush makes the epoch durable. Appends need not wait for either,
        because crash recovery reads the epochs of unflushed batches from their headers.
        """
        if self.latest_epoch is None or self.latest_epoch < epoch:
            self._state.leader_epochs.assign(epoch, self._state.log_end_offset)
            self._epochs_changed()

    def remove_expired_producers(self, expiration_ms: int) -> int:
        """Removes producers that have been inactive too long, and returns their number."""
        producers = self._state.producers
        expired = producers.remove_expired(expiry_time_ms(self._clock), expiration_ms)
        producers.make_room()
        return expired

    @property
    def lacks_leader_epochs(self) -> bool:
        """Whether the epochs of the remote part are unknown because the checkpoint was lost.

        Until they are restored, remote segments must not be checked against the lineage.
        """
        return False

    def read_now(self, offset: int, max_bytes: int, isolation: FetchIsolation) -> bytes | None:
        """Returns all readable batches from `offset` on, without I/O, or else None.

        This succeeds only if the batches are in memory and fit in `max_bytes`, as is usual for a
        reader that keeps up.
        """
        return self.diskless.read_now(offset, max_bytes, isolation)

    async def await_mirror(self) -> None:  # noqa: B027
        """Returns once the bucket has what the journal has of this log. Only a tail has a journal."""

    async def catch_up(self) -> None:
        """Returns once a leader's log has every record that was acknowledged before the call.

        Raises:
            UnavailableError: The log cannot confirm that it is current.
        """
        return

    def is_older_than(self, segment: WalBatches, wal_epoch: int, time_ms: int) -> bool:
        """Whether a diskless segment was begun by `time_ms`. `wal_epoch` is that time as a WAL epoch."""
        return segment.started_ms <= time_ms

    async def limit_rolled_batches(self, max_batches: int, in_use_since_ms: int) -> int:
        """Frees the memory of rolled segments beyond `max_batches`, and returns the batches kept.

        Segments begun after `in_use_since_ms` are kept. A log on disk frees nothing, and returns 0.
        """
        return 0

    @property
    def max_timestamp_start_offset(self) -> int:
        """Where ListOffsets begins to look for the largest timestamp: as in Kafka, at the local log."""
        return self.local_log_start_offset

    async def await_acknowledged(self) -> None:
        """Waits, but only briefly, until the high watermark has reached `acknowledged_end`."""
        return

    def copyable_segments(
        self, from_offset: int = 0, limit: int | None = None
    ) -> Sequence[RolledSegment]:
        """Like `rolled_segments`, but only those that a power cut would not change."""
        return self.rolled_segments(from_offset, limit)

    def update_config(self, config: LogConfig) -> None:
        """Applies a changed topic configuration at once."""
        self._state.config = config
        self.waiters.note_change()

    async def increase_log_start_offset(self, offset: int, *, reason: str = "") -> bool:
        """Raises the log start (DeleteRecords, retention); a lower value does nothing. Idempotent.

        Local segments wholly below it are deleted by the next retention pass or, if the topic has a
        trash, once they are tiered.

        Raises:
            OffsetOutOfRangeError: above the high watermark.
        """
        return self.move_log_start(offset, reason)

    def move_log_start(self, offset: int, reason: str) -> bool:
        """Raises the log start on this broker only, and returns whether it moved.

        For a tail, this does not record the new start in the journal. `increase_log_start_offset`
        does that.

        Raises:
            OffsetOutOfRangeError: `offset` is above the high watermark.
        """
        state = self._state
        if offset > state.high_watermark:
            raise OffsetOutOfRangeError(
                f"log start offset {offset} of {state.topic_id_partition} is above the high "
                f"watermark {state.high_watermark}"
            )
        if offset <= state.log_start_offset:
            return False
        logger.info(
            "log_start_offset_raised",
            partition=str(state.topic_id_partition),
            before=state.log_start_offset,
            after=offset,
            reason=reason,
        )
        self._advance_log_start(offset)
        self.waiters.wake()
        return True

    @property
    @abstractmethod
    def is_online(self) -> bool:
        """Whether the log still exists on this broker, and its log dir, if it has one, is online."""

    @property
    @abstractmethod
    def size_bytes(self) -> int:
        """Bytes of all `.log` files."""

    @property
    @abstractmethod
    def logical_bytes(self) -> int:
        """Bytes of the local batches as consumers receive them."""

    @property
    @abstractmethod
    def local_only_bytes(self) -> int:
        """Bytes of the segments that are not known to be remote, the active one included."""

    @property
    @abstractmethod
    def segment_count(self) -> int:
        """Number of local segments, the active one included."""

    @property
    @abstractmethod
    def active_base_offset(self) -> int:
        """Base offset of the active segment."""

    @abstractmethod
    def size_between(self, start_offset: int, end_offset: int) -> int:
        """Bytes of the local batches from one offset up to another, exclusive."""

    @abstractmethod
    def rolled_between(self, start_offset: int, end_offset: int) -> bool:
        """Whether a segment starts at or after one offset and below another."""

    @abstractmethod
    async def read(
        self,
        fetch_offset: int,
        max_bytes: int,
        *,
        min_one_batch: bool = True,
        isolation: FetchIsolation = FetchIsolation.HIGH_WATERMARK,
    ) -> LogRead:
        """Reads batches of one segment, from the batch that holds `fetch_offset`.

        The read ends at the bound of the isolation at the latest. Only a follower's read (LOG_END)
        returns placeholders. Other reads return the real batches from the WAL files, and raise
        `UnavailableError` if they cannot. Those reads also skip leading empty batches, unless no
        records follow.

        Raises:
            OffsetOutOfRangeError: The offset is outside [local_log_start_offset, log_end_offset].
                It is in remote storage if log_start_offset <= fetch_offset <
                local_log_start_offset.
        """

    @abstractmethod
    async def offset_for_timestamp(self, timestamp_ms: int) -> TimestampAndOffset | None:
        """First record of the local log at or after a timestamp, if any."""

    @abstractmethod
    async def max_timestamp(self) -> TimestampAndOffset | None:
        """The record with the largest timestamp of the local log; None: there is none."""

    @abstractmethod
    def aborted_transactions(
        self, fetch_offset: int, upper_bound: int
    ) -> Sequence[AbortedTransaction]:
        """Returns the aborted transactions in local segments that overlap [fetch_offset, upper_bound).

        A read from remote storage needs them, as in Kafka's RemoteLogManager.

        Raises:
            CorruptIndexError: A transaction index is corrupt.
        """

    @abstractmethod
    def rolled_segments(
        self, from_offset: int = 0, limit: int | None = None
    ) -> Sequence[RolledSegment]:
        """Describes at most `limit` rolled segments, starting with the one that holds `from_offset`."""

    @abstractmethod
    def segment_data(self, base_offset: int) -> AbstractAsyncContextManager[LogSegmentData]:
        """A context manager for the log and indexes of a rolled segment, which stay readable while it is open.

        Raises:
            RemoteResourceNotFoundError: no such rolled segment.
        """

    @abstractmethod
    async def restart_from_remote(
        self,
        offset: int,
        *,
        log_start_offset: int,
        epochs: Iterable[LeaderEpochEntry],
        producer_snapshot: bytes | None,
        admit: Callable[[], None] = admit_always,
    ) -> None:
        """Empties the log and continues it at an offset, with leader epochs and producer state from
        remote storage (Kafka's TierStateMachine).

        Raises:
            CorruptIndexError: The snapshot is corrupt; nothing was changed.
        """

    @abstractmethod
    async def roll_active(self) -> int:
        """Closes the active segment unless it is empty; returns the active segment's base offset."""

    @abstractmethod
    def preview_retention(self) -> RetentionPreview:
        """What retention would delete permanently if expiration were not paused."""

    @abstractmethod
    async def apply_local_retention(self) -> int:
        """Runs one retention pass (Kafka's UnifiedLog), and returns the number of deleted segments."""

    def _advance_log_start(self, offset: int) -> None:
        state = self._state
        state.log_start_offset = offset
        state.producers.truncate_start(offset)
        self._forget_deleted()

    def _forget_deleted(self) -> None:
        """Raises the local start to the kept start, and drops the leader epochs below that.

        The epochs are cut at the kept start, not at the log start, because a log on disk recovers
        its kept start from its earliest leader epoch when it is opened.
        """
        state = self._state
        offset = state.kept_start_offset
        state.first_local_offset = max(state.first_local_offset, offset)
        if state.leader_epochs.truncate_from_start(offset):
            self._epochs_changed()

    def _epochs_changed(self) -> None:
        return
