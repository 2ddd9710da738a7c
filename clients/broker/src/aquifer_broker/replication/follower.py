"""Changes to a follower's log on its leader's instruction, each fenced by the leader epoch."""

import struct
import time
from collections.abc import Callable
from math import inf
from typing import Final, Protocol

from aquifer_core.errors import OffsetOutOfRangeError, StaleLeaderEpochError, UnavailableError
from aquifer_core.formats.batches.record_batch import iter_batches
from kio.schema.errors import ErrorCode

from aquifer_broker.hosting.partition import Role
from aquifer_broker.hosting.replica import Replica
from aquifer_broker.log.atomic_file import fsync_directory, fsync_path
from aquifer_broker.log.base import Log
from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.synced_epoch import read_log_end, save_synced_epoch
from aquifer_broker.log.values import SYNCED_EPOCH_NAME, AppendOrigin
from aquifer_broker.peers.client import Peer
from aquifer_broker.peers.messages import RequestKind
from aquifer_broker.protocol.versions import ApiKey

_EARLIEST_LOCAL_TIMESTAMP = -4
_BETWEEN_FLUSHES_S: Final = 1.0
LOCAL_START_REQUEST: Final = struct.Struct(">16sii")
"""A topic id, a partition and its leader epoch."""
LOCAL_START_ANSWER: Final = struct.Struct(">qi")
"""The local log start, and the leader epoch of the offset before it."""


class RemoteBootstrap(Protocol):
    """Restarts a log after the remote segment that holds `offset` in `epoch`, with its leader
    epochs and producer state.
    """

    async def __call__(
        self, log: Log, *, offset: int, epoch: int, log_start_offset: int, admit: Callable[[], None]
    ) -> None:
        """`admit` runs just before the log is changed, and raises to prevent that."""


class FollowerLog:
    """A partition's log while it follows one leader epoch.

    Once that epoch is over, every change raises `StaleLeaderEpochError` and leaves the log as it
    is. The log enforces that by calling the `admit` callback just before it changes.

    A log's *synced epoch* is an epoch, later than that of its last record, in which it had caught
    up with the leader. It is saved in a file, because elections compare logs by it.
    """

    def __init__(self, partition: Replica) -> None:
        self.partition = partition
        self.log = partition.log
        self.leader_epoch = partition.leader_epoch
        self._is_closed = False
        self._synced_offset = -1  # The log end at which the log was found to equal the leader's.
        self._leader_high_watermark = -1  # From the leader's last response.
        # The log end and the monotonic time at the last `flush`.
        self._flushed_offset = -1
        self._flushed_s = -inf

    def close(self) -> None:
        """Ends following: responses still in flight are discarded."""
        self._is_closed = True

    @property
    def is_current(self) -> bool:
        """Whether the partition still follows this epoch."""
        partition = self.partition
        return (
            not self._is_closed
            and partition.role is Role.FOLLOWER
            and partition.leader_epoch == self.leader_epoch
        )

    @property
    def last_fetched_epoch(self) -> int:
        """The last fetched epoch to report to the leader, or -1 if the log has no epoch.

        The leader counts this replica as synced once it reports the current leader epoch.
        """
        if self._synced_offset == self.log.log_end_offset:
            # The log equals the leader's, although it has no record of the leader's epoch.
            return self.leader_epoch
        epoch = self.log.latest_epoch
        return -1 if epoch is None else epoch

    def must_flush(self, node_id: int) -> bool:
        """Returns whether the log must be flushed before the next fetch.

        This concerns only a replica that a reassignment is adding. Once it has caught up, its next
        fetch may complete the reassignment, which deletes the old replica. If the new one were not
        on the disk by then, a power failure here could lose the whole log.

        It flushes at most once a second, because under steady writes it would otherwise never catch
        up. The last second's records may thus stay unflushed, as they may on the leader.
        """
        log = self.log
        return (
            node_id in self.partition.info.adding_replicas
            and log.log_end_offset >= self._leader_high_watermark
            # Something has been appended since the last flush.
            and log.log_end_offset not in (log.recovery_point, self._flushed_offset)
            and time.monotonic() - self._flushed_s >= _BETWEEN_FLUSHES_S
        )

    async def flush(self) -> None:
        """Makes the log durable."""
        await self.log.flush()
        self._flushed_offset = self.log.log_end_offset
        # A flush before the first response does not count, because the catching up is still to come.
        if self._leader_high_watermark >= 0:
            self._flushed_s = time.monotonic()

    async def mark_synced(self) -> None:
        """Records that the log equals the leader's, which has no record of its own epoch yet."""
        offset = self.log.log_end_offset
        await self._save_synced_epoch(self.leader_epoch, offset)
        self._synced_offset = offset

    async def append(self, records: bytes, fetch_offset: int) -> None:
        """Appends the leader's batches, which were fetched from `fetch_offset`."""
        log = self.log
        if not log.size_bytes and log.log_start_offset == fetch_offset:
            # DeleteRecords can leave the log start inside a batch. The leader sends it whole,
            # so this empty log must restart at the batch's base offset to accept it.
            first = next(iter_batches(records), None)
            if first is not None and first.base_offset < fetch_offset:
                await log.truncate_fully_and_start_at(first.base_offset, admit=self._check_current)
        await log.append(
            records,
            leader_epoch=self.leader_epoch,
            origin=AppendOrigin.REPLICATION,
            admit=self._check_current,
        )

    async def adopt_watermarks(self, high_watermark: int, log_start_offset: int) -> None:
        """Raises the high watermark and the log start to the leader's, as far as this log reaches."""
        self._check_current()
        log, self._leader_high_watermark = self.log, high_watermark
        if high_watermark > log.high_watermark:
            log.set_high_watermark(high_watermark)
        if log_start_offset > log.log_start_offset:
            await log.increase_log_start_offset(
                min(log_start_offset, log.high_watermark), reason="leader's log start"
            )

    async def truncate(self, epoch: int, end_offset: int) -> None:
        """Durably truncates the log to where it diverges from the leader's (KIP-279).

        `end_offset` is where `epoch` ends on the leader. The log is cut there, or at its own end of
        `epoch` if that comes first.
        """
        log = self.log
        own_epoch, own_end_offset = log.end_offset_for_epoch(epoch)
        offset = min(end_offset, own_end_offset if own_epoch >= 0 else log.log_end_offset)
        if offset < log.local_log_start_offset:
            # No local record survives, so epochs and producer state have to be rebuilt from the start.
            await log.truncate_fully_and_start_at(
                min(offset, log.log_start_offset), admit=self._check_current
            )
        else:
            if offset < log.log_end_offset:
                # Elections rank logs by their latest epoch, which the truncation may lower. Only
                # uncommitted records are removed, so the log keeps its rank: that epoch is saved
                # as its synced epoch.
                end = read_log_end(log)
                await self._save_synced_epoch(max(end.leader_epoch, end.synced_epoch), offset)
            await log.truncate_to(offset, admit=self._check_current)

    async def restart_at(self, leader_start_offset: int) -> None:
        """Handles OFFSET_OUT_OF_RANGE: starts over at the leader's log start.

        Raises:
            OffsetOutOfRangeError: That would discard records that the leader has neither deleted nor replaced.
        """
        log = self.log
        if log.size_bytes and log.log_end_offset > leader_start_offset:
            raise OffsetOutOfRangeError(
                f"{log.topic_id_partition} has records of leader epoch {log.latest_epoch}, unknown to its leader in"
                f" epoch {self.leader_epoch}; they are kept. Check whether the metadata database was rolled back"
            )
        await log.truncate_fully_and_start_at(leader_start_offset, admit=self._check_current)

    async def skip_remote_part(
        self, leader: Peer, bootstrap: RemoteBootstrap | None, leader_start_offset: int
    ) -> None:
        """Handles OFFSET_MOVED_TO_TIERED_STORAGE: continues at the leader's local log (Kafka's TierStateMachine).

        Raises:
            UnavailableError: The leader or remote storage cannot supply the state now.
        """
        if bootstrap is None or not self.log.tiering_enabled:
            raise UnavailableError(
                f"{self.log.topic_id_partition} is tiered on its leader but not on this broker;"
                " check remote.log.storage.enable"
            )
        local_start, epoch = await self._local_start(leader)
        await bootstrap(
            self.log,
            offset=local_start - 1,
            epoch=epoch,
            log_start_offset=leader_start_offset,
            admit=self._check_current,
        )

    async def _save_synced_epoch(self, epoch: int, end_offset: int) -> None:
        """Records that the log up to `end_offset` holds every record committed before `epoch`.

        The file is fsynced only if the topic flushes every message.
        """
        log = self.log
        await log.wait_restructured()
        self._check_current()
        save_synced_epoch(log, epoch, end_offset)
        if log.config.flush_messages == 1:
            await on_disk(fsync_path, log.directory / SYNCED_EPOCH_NAME)
            await on_disk(fsync_directory, log.directory)

    async def _local_start(self, leader: Peer) -> tuple[int, int]:
        """Returns the leader's local log start offset, and the leader epoch of the offset before it.

        Kafka's requests for these identify the topic by name, which a hidden topic (one in the
        trash) does not own. Such a topic uses an inter-broker request with the topic id instead.
        """
        if not self.log.config.presence.owns_name:
            tip = self.log.topic_id_partition
            request = LOCAL_START_REQUEST.pack(tip.topic_id.raw, tip.partition, self.leader_epoch)
            answer = await leader.call(RequestKind.FIND_LOCAL_START, request)
            # The answer is empty if the other broker does not lead in this epoch.
            self._raise_on_error(ErrorCode.none if answer else ErrorCode.not_leader_or_follower)
            local_start, epoch = LOCAL_START_ANSWER.unpack(answer)
            return local_start, epoch
        local_start, epoch = await self._earliest_local(leader)
        if epoch > 0:
            previous_epoch, end_offset = await self._end_of_epoch(leader, epoch - 1)
            # If the previous epoch reaches the local start, the offset before that start is in it.
            if end_offset >= local_start:
                epoch = previous_epoch
        return local_start, epoch

    async def _earliest_local(self, leader: Peer) -> tuple[int, int]:
        """Asks the leader for its first local offset, and returns it with its leader epoch."""
        tip = self.log.topic_id_partition
        wanted = {
            "partition_index": tip.partition,
            "current_leader_epoch": self.leader_epoch,
            "timestamp": _EARLIEST_LOCAL_TIMESTAMP,
        }
        topics = [{"name": tip.topic, "partitions": [wanted]}]
        response = await leader.request(
            ApiKey.LIST_OFFSETS, 8, {"replica_id": -1, "isolation_level": 0, "topics": topics}
        )
        found = response.topics[0].partitions[0]
        self._raise_on_error(found.error_code)
        return found.offset, found.leader_epoch

    async def _end_of_epoch(self, leader: Peer, epoch: int) -> tuple[int, int]:
        """Returns the leader's latest epoch that is not above `epoch`, and that epoch's end offset."""
        tip = self.log.topic_id_partition
        wanted = {
            "partition": tip.partition,
            "current_leader_epoch": self.leader_epoch,
            "leader_epoch": epoch,
        }
        topics = [{"topic": tip.topic, "partitions": [wanted]}]
        response = await leader.request(ApiKey.OFFSET_FOR_LEADER_EPOCH, 4, {"topics": topics})
        found = response.topics[0].partitions[0]
        self._raise_on_error(found.error_code)
        return found.leader_epoch, found.end_offset

    def _raise_on_error(self, error: ErrorCode) -> None:
        if error is not ErrorCode.none:
            raise UnavailableError(
                f"the leader of {self.log.topic_id_partition} responded with {error.name.upper()}"
            )

    def _check_current(self) -> None:
        if not self.is_current:
            raise StaleLeaderEpochError(
                f"{self.log.topic_id_partition} no longer follows leader epoch {self.leader_epoch}"
            )
