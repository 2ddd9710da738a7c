"""A broker's copy of one coordinated partition: a scratch log of placeholders and markers.

It never runs ahead of the journal: its records and its log start come only from the coordinator's updates.
"""

from collections.abc import Iterable, Iterator, Sequence
from math import inf
from typing import Final

from aquifer_core.errors import CorruptDataError, NotLeaderError
from aquifer_core.formats.batches.filler import filler
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.journal.entries import Bounds, batch_of, split_entries
from aquifer_core.journal.following import Position, Update
from aquifer_core.journal.logs import log_key
from aquifer_core.journal.placeholder import logical_size

from aquifer_broker.log.values import AppendOrigin
from aquifer_broker.replication.follower import RemoteBootstrap
from aquifer_broker.replication.partition import Partition

# A log rolls only between appends, so segments are at least seven eighths full.
_APPENDS_PER_SEGMENT: Final = 8


class DivergedError(CorruptDataError):
    """The journal does not continue a copy, as after a rebuild that lost its last entries."""


class Copy:
    """Applies updates, and knows what to tell the coordinator.

    Attributes:
        known: The bounds in the last update; None before the first.
        wanted_start: The log start to propose.
        updated_in: The number of the request that brought the last update.
        wanted_in: The number of the earliest request whose update a reader waits for.
        read_s: When a consumer was last seen.
    """

    def __init__(self, partition: Partition) -> None:
        self.partition: Final = partition
        self.log: Final = partition.log
        self.key: Final = log_key(partition.topic_id_partition.topic_id, partition.info.partition)
        self.known: Bounds | None = None
        self.wanted_start = 0
        self.updated_in = 0
        self.wanted_in = 0
        self.read_s = -inf
        self.is_closed = False
        self._version = -1
        self._last: RecordBatch | None = None
        self._is_doubted = False
        # Whatever the journal has is committed, so an append and its high watermark wake readers once.
        self.log.set_replicated(False)

    @property
    def is_ready(self) -> bool:
        """Whether it has been complete once, and so may serve consumers."""
        return self.log.diskless.is_ready

    def has_reached(self, end_offset: int, request: int) -> bool:
        """Whether it agrees with the journal up to an offset, and has the bounds as of a request."""
        is_current = self.is_ready and self.updated_in >= request and not self._is_doubted
        return is_current and self.log.log_end_offset >= end_offset

    def doubt(self) -> None:
        """Asks for the last batch again, because another coordinator may have another journal."""
        released_offset = 0 if self.known is None else self.known.released_offset
        if self._last is not None and self._last.last_offset >= released_offset:
            self._is_doubted, self._version = True, -1

    def position(self) -> Position:
        """Where it stands, with the bounds that it proposes."""
        offset = self.log.log_end_offset - self._is_doubted
        version = self._version if self.updated_in >= self.wanted_in else -1
        return Position(self.key, offset, version, self.proposal())

    def proposal(self) -> Bounds | None:
        """Bounds that the journal lacks. Any copy may raise the log start; the rest is up to the home."""
        known, partition = self.known, self.partition
        if known is None:
            return Bounds(partition.leader_epoch) if partition.is_assigned_leader else None
        bounds = known
        if self.wanted_start > known.log_start_offset:
            bounds = bounds._replace(log_start_offset=self.wanted_start)
        if partition.is_assigned_leader and partition.leader_epoch >= known.leader_epoch:
            released = self.log.diskless.released_offset
            if released > known.released_offset:
                epoch = self.log.leader_epochs.epoch_for_offset(released - 1)
                bounds = bounds._replace(
                    released_offset=released, released_epoch=-1 if epoch is None else epoch
                )
            if partition.leader_epoch > known.leader_epoch:
                bounds = bounds._replace(leader_epoch=partition.leader_epoch)
        return None if bounds is known else bounds

    async def restart(self, bounds: Bounds, bootstrap: RemoteBootstrap) -> None:
        """Empties the log, so that it continues after the released records. Only until it is ready."""
        log, start = self.log, bounds.log_start_offset
        if bounds.released_offset > start:
            await bootstrap(
                log,
                offset=bounds.released_offset - 1,
                epoch=bounds.released_epoch,
                log_start_offset=start,
                admit=self._admit,
            )
        else:
            await log.truncate_fully_and_start_at(bounds.released_offset, admit=self._admit)
        self._version, self._last, self._is_doubted = -1, None, False

    async def apply(self, update: Update) -> bool:
        """Takes an update whose released offset the log has reached. Returns whether the partition's role may change.

        Raises:
            DivergedError: The copy must be discarded.
            AquiferError: The log has failed or is gone.
        """
        log, bounds = self.log, update.bounds
        self._check_bounds(update)
        if batches := self._new_batches(update):
            await self._append(batches, bounds.leader_epoch)
        self._admit()
        end_offset = log.log_end_offset
        if bounds.log_start_offset > log.log_start_offset:
            start = min(bounds.log_start_offset, end_offset)
            await log.increase_log_start_offset(start, reason="the journal's log start")
        if bounds != self.known:
            self.known = bounds
            log.diskless.release(bounds.released_offset)
            if bounds.released_offset > bounds.log_start_offset:
                log.update_highest_offset_in_remote_storage(bounds.released_offset - 1)
        is_complete = end_offset == update.end_offset and not self._is_doubted
        self._version = update.version if is_complete else -1
        diskless = log.diskless
        if not is_complete or (diskless.is_ready and diskless.joined_epoch == bounds.leader_epoch):
            return False
        diskless.is_ready, diskless.joined_epoch = True, bounds.leader_epoch
        return True

    def _check_bounds(self, update: Update) -> None:
        known, bounds = self.known or Bounds(), update.bounds
        if update.end_offset < self.log.log_end_offset:
            raise DivergedError(
                f"the journal ends at offset {update.end_offset}, the copy at {self.log.log_end_offset}"
            )
        if (
            bounds.leader_epoch < known.leader_epoch
            or bounds.log_start_offset < known.log_start_offset
            or bounds.released_offset < known.released_offset
        ):
            raise DivergedError(f"the journal has gone back from {known} to {bounds}")

    def _new_batches(self, update: Update) -> list[RecordBatch]:
        """Empty if the update answers the position of an earlier copy, and would leave a gap."""
        offset = self.log.log_end_offset - self._is_doubted
        batches = [
            each
            for each in map(batch_of, split_entries(update.entries))
            if each.last_offset >= offset
        ]
        if not batches or batches[0].base_offset > offset:
            # Released entries cannot be compared, but they were mirrored, so no rebuild changes them.
            self._is_doubted &= offset >= update.bounds.released_offset
            return []
        if self._is_doubted and self._last is not None:
            if bytes(batches.pop(0).data) != bytes(self._last.data):
                raise DivergedError(f"the journal has another batch at offset {offset}")
            self._is_doubted = False
        return batches

    async def _append(self, batches: Sequence[RecordBatch], leader_epoch: int) -> None:
        log, base_offset = self.log, batches[0].base_offset
        if base_offset < log.log_end_offset:
            if self._last is not None or log.log_start_offset < log.log_end_offset:
                raise CorruptDataError(
                    f"the journal has a batch across offset {log.log_end_offset}, where the copy ends"
                )
            # The log start is inside this batch, which is copied whole.
            await log.truncate_fully_and_start_at(base_offset, admit=self._admit)
        for run in _runs(
            list(_filled(batches, self._last)), log.config.segment_bytes // _APPENDS_PER_SEGMENT
        ):
            await log.append(
                run[0] if len(run) == 1 else b"".join([each.data for each in run]),
                leader_epoch=leader_epoch,
                origin=AppendOrigin.REPLICATION,
                admit=self._admit,
            )
            self._last = run[-1]

    def _admit(self) -> None:
        if self.is_closed:
            raise NotLeaderError(f"{self.log.topic_id_partition} has left this broker")


def _filled(batches: Iterable[RecordBatch], last: RecordBatch | None) -> Iterator[RecordBatch]:
    """With fillers in the gaps that a rebuild has left, so that segments adjoin and a fetch inside a gap moves on."""
    for each in batches:
        while last is not None and (gap := range(last.next_offset, each.base_offset)):
            yield (last := filler(gap, last.partition_leader_epoch))
        yield (last := each)


def _runs(batches: Sequence[RecordBatch], most_bytes: int) -> Iterator[Sequence[RecordBatch]]:
    """Consecutive batches whose records fit a size, or single ones."""
    start = 0
    if len(batches) > 1:
        size_bytes = 0
        for index, batch_bytes in enumerate(map(logical_size, batches)):
            size_bytes += batch_bytes
            if size_bytes > most_bytes and index > start:
                yield batches[start:index]
                start, size_bytes = index, batch_bytes
    yield batches[start:]
