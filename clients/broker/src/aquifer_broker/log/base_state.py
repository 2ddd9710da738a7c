"""The state that every kind of log has."""

from dataclasses import dataclass
from typing import Final

from aquifer_core.errors import OffsetOutOfRangeError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochCache
from aquifer_core.producers.state import ProducerState
from aquifer_core.tuples import from_fields

from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.values import FetchIsolation, LogOffsets

_log_offsets: Final = from_fields(LogOffsets)


@dataclass(slots=True, kw_only=True)
class BaseState:
    """The offsets, producers and leader epochs of a log. Change them only in the event loop's thread.

    Attributes:
        log_start_offset: The first offset, including the remote part. Only the log assigns it and `first_local_offset`.
        first_local_offset: Where the local part starts, deleted records included; counts only when the topic is tiered.
        highest_offset_in_remote_storage: The last offset that is known to be copied, or -1.
        wal_floor: Placeholders of this WAL epoch and earlier ones are refused.
        wal_released_offset: Batches below it no longer need their WAL files.
    """

    topic_id_partition: TopicIdPartition
    config: LogConfig
    producers: ProducerState
    leader_epochs: LeaderEpochCache
    log_start_offset: int = 0
    first_local_offset: int = 0
    log_end_offset: int = 0
    high_watermark: int = 0
    highest_offset_in_remote_storage: int = -1
    wal_floor: int = -1
    wal_released_offset: int = 0

    @property
    def local_log_start_offset(self) -> int:
        """First offset of the local log; the log start when the topic is not tiered."""
        if self.first_local_offset > self.log_start_offset and self.config.tiered:
            return self.first_local_offset
        return self.log_start_offset

    @property
    def kept_start_offset(self) -> int:
        """The first offset that the log must still keep, which is normally the log start.

        If the topic has a trash, deleted records stay until they are tiered. The result is then the
        first deleted record that is still local and not tiered yet.
        """
        has_deleted_records = self.first_local_offset < self.log_start_offset
        if not has_deleted_records or not self.config.tiers_deleted_records:
            return self.log_start_offset
        # Diskless records below the released offset need no tiering either.
        first_untiered_offset = max(
            self.highest_offset_in_remote_storage + 1, self.wal_released_offset
        )
        return min(self.log_start_offset, max(self.first_local_offset, first_untiered_offset))

    @property
    def held_start_offset(self) -> int:
        """The first offset that a follower, or a copy to remote storage, can get from this broker."""
        kept = self.kept_start_offset
        return kept if kept < self.log_start_offset else self.local_log_start_offset

    @property
    def last_stable_offset(self) -> int:
        """The offset below which every transaction is decided; at most the high watermark."""
        unstable = self.producers.first_unstable_offset
        if unstable is None:
            return self.high_watermark
        return min(self.high_watermark, max(unstable, self.log_start_offset))

    def upper_bound(self, isolation: FetchIsolation) -> int:
        """The exclusive upper offset bound of a read with this isolation."""
        if isolation is FetchIsolation.HIGH_WATERMARK:
            return self.high_watermark
        if isolation is FetchIsolation.LOG_END:
            return self.log_end_offset
        return self.last_stable_offset

    def offsets(self) -> LogOffsets:
        """All offsets at this moment."""
        return _log_offsets(
            (
                self.log_start_offset,
                self.local_log_start_offset,
                self.high_watermark,
                self.last_stable_offset,
                self.log_end_offset,
                self.highest_offset_in_remote_storage,
            )
        )

    def check_local(self, offset: int, isolation: FetchIsolation) -> None:
        """Raises `OffsetOutOfRangeError` unless a local read may begin at `offset`.

        A follower may also read deleted records that wait to be tiered for the trash.
        """
        is_follower = isolation is FetchIsolation.LOG_END
        start = self.held_start_offset if is_follower else self.local_log_start_offset
        end = self.log_end_offset
        if not start <= offset <= end:
            raise OffsetOutOfRangeError(
                f"offset {offset} of {self.topic_id_partition} is outside the local log {start}..{end}",
                metadata={"offset": str(offset), "start": str(start), "end": str(end)},
            )
