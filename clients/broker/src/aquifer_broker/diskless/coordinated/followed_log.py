"""Keeps the tail of one coordinated partition in step with the journal, and never ahead of it.

The *tail* is the broker's in-memory log of the partition. The broker sends the coordinator the
tail's *position*, and gets an *update* with the journal entries that follow it and the partition's
*bounds*: its leader epoch, log start and released offset. Records below the *released offset* are
tiered or deleted, so the journal may drop their entries. The partition's *home* is its assigned
leader, which tiers it.
"""

from itertools import dropwhile
from math import inf
from typing import Final

from aquifer_core.errors import CorruptDataError, NotLeaderError
from aquifer_core.journal.entries import Bounds, batch_of, offset_of, split_entries
from aquifer_core.journal.following import Position, Update
from aquifer_core.journal.logs import log_key
from aquifer_core.tuples import from_fields

from aquifer_broker.diskless.reads.downloads import WalDownloads
from aquifer_broker.hosting.coordinated import CoordinatedPartition
from aquifer_broker.replication.follower import RemoteBootstrap

_position: Final = from_fields(Position)


class DivergedError(CorruptDataError):
    """The journal does not continue a tail, as after a rebuild that lost its last entries."""


class FollowedLog:
    """Applies the coordinator's updates to one tail, and works out the position to send back.

    After a change of coordinator, the tail is *unverified* until its last batch has been fetched
    again and found equal. Each update has a *version*, which the next position repeats. `_version`
    holds it, or is -1 to ask the coordinator for an update at once.

    Attributes:
        journal_bounds: The bounds in the last update; None before the first.
        wanted_start: The log start to propose.
        updated_in: The number of the request that brought the last update.
        wanted_in: The number of the earliest request whose update a reader waits for.
        read_s: When a consumer was last seen.
    """

    def __init__(self, partition: CoordinatedPartition, downloads: WalDownloads) -> None:
        self.partition: Final = partition
        self.log: Final = partition.log
        self.key: Final = log_key(partition.topic_id_partition.topic_id, partition.info.partition)
        self.journal_bounds: Bounds | None = None
        self.wanted_start = 0
        self.updated_in = 0
        self.wanted_in = 0
        self.read_s = -inf
        self.is_closed = False
        self._downloads = downloads
        self._version = -1
        self._is_unverified = False

    @property
    def is_complete(self) -> bool:
        """Whether the last update has brought the tail to the journal's end."""
        return self._version >= 0

    def has_reached(self, end_offset: int, request: int) -> bool:
        """Whether the tail agrees with the journal up to an offset, and has the bounds as of a request."""
        is_current = self.partition.is_ready and self.updated_in >= request
        return is_current and not self._is_unverified and self.log.log_end_offset >= end_offset

    def mark_unverified(self) -> None:
        """Asks for the last batch again, because another coordinator may have another journal."""
        released_offset = 0 if self.journal_bounds is None else self.journal_bounds.released_offset
        if self.log.last_entry and self.log.log_end_offset > released_offset:
            self._is_unverified, self._version = True, -1

    def position(self) -> Position:
        """The tail's end and version, with the bounds that it proposes."""
        # An unverified tail asks from one offset earlier, to get its last batch again.
        offset = self.log.log_end_offset - self._is_unverified
        version = self._version if self.updated_in >= self.wanted_in else -1
        return _position((self.key, offset, version, self.proposal()))

    def proposal(self) -> Bounds | None:
        """Returns the bounds that this broker wants the journal to record, or None if it has them already.

        Any broker may raise the log start. Only the home (`is_assigned_leader`) raises the released
        offset and the leader epoch, and only if the journal has no newer leader epoch.
        """
        recorded, partition = self.journal_bounds, self.partition
        if recorded is None:  # No update has arrived yet, so the home proposes only its epoch.
            return Bounds(partition.leader_epoch) if partition.is_assigned_leader else None
        bounds, epoch = recorded, partition.info.leader_epoch
        if self.wanted_start > recorded.log_start_offset:
            bounds = bounds._replace(log_start_offset=self.wanted_start)
        if partition.is_assigned_leader and epoch >= recorded.leader_epoch:
            released = self.log.diskless.released_offset
            if released > recorded.released_offset:
                last_released_epoch = self.log.leader_epochs.epoch_for_offset(released - 1)
                bounds = bounds._replace(
                    released_offset=released,
                    released_epoch=-1 if last_released_epoch is None else last_released_epoch,
                )
            if epoch > recorded.leader_epoch:
                bounds = bounds._replace(leader_epoch=epoch)
        return None if bounds is recorded else bounds

    async def restart(self, bounds: Bounds, bootstrap: RemoteBootstrap) -> None:
        """Empties the tail, so that it continues at the released offset of `bounds`.

        If tiered records lie between the log start and that offset, `bootstrap` sets the log up
        from remote storage. Call this only before the partition is ready.
        """
        start, released = bounds.log_start_offset, bounds.released_offset
        if released > start:
            await bootstrap(
                self.log,
                offset=released - 1,
                epoch=bounds.released_epoch,
                log_start_offset=start,
                admit=self._admit,
            )
        else:
            self.log.restart_at(released, released)
        self._version, self._is_unverified = -1, False

    def apply(self, update: Update) -> bool:
        """Appends an update's entries to the tail, and applies its bounds.

        The tail must have reached the update's released offset.

        Returns:
            True if the tail has reached the journal's end for the first time in the journal's
                leader epoch. The caller must then reconsider the partition's role.

        Raises:
            DivergedError: The tail must be discarded.
            CorruptDataError: An entry is damaged.
        """
        _, version, bounds, journal_end, entries = update
        log, partition = self.log, self.partition
        has_new_bounds = bounds != self.journal_bounds
        tail_end = log.log_end_offset
        if has_new_bounds or journal_end < tail_end:
            self._check_bounds(update)
        if self._is_unverified or (entries and offset_of(entries) != tail_end):
            # Verifies the tail if necessary, and keeps only the entries that follow the tail's end.
            entries = self._continuation(update)
        if entries:
            # The home will tier the batches, so it announces them to the WAL downloads. Newly
            # committed batches are also prefetched (`expect_soon`), unlike those of the first load.
            expect = self._downloads.expect_soon if partition.is_ready else self._downloads.expect
            log.extend(entries, expect if partition.is_assigned_leader else None)
            tail_end = log.log_end_offset
        if bounds.log_start_offset > log.log_start_offset:
            log.move_log_start(min(bounds.log_start_offset, tail_end), "the journal's log start")
        if has_new_bounds:
            self.journal_bounds = bounds
            log.diskless.release(bounds.released_offset)
            # Released records that are not deleted are in remote storage.
            if bounds.released_offset > bounds.log_start_offset:
                log.update_highest_offset_in_remote_storage(bounds.released_offset - 1)
            log.journal_released_offset = bounds.released_offset
            log.waiters.note_change()
        # A compacted topic serves its released records only from remote storage.
        log.hide_compactable()
        is_complete = tail_end == journal_end and not self._is_unverified
        self._version = version if is_complete else -1
        if not is_complete or partition.joined_epoch == bounds.leader_epoch:
            return False
        partition.is_ready, partition.joined_epoch = True, bounds.leader_epoch
        return True

    def _check_bounds(self, update: Update) -> None:
        """Raises `DivergedError` if the journal ends before the tail does, or one of its bounds has gone back."""
        journal_bounds, bounds = self.journal_bounds or Bounds(), update.bounds
        if update.end_offset < self.log.log_end_offset:
            raise DivergedError(
                f"the journal ends at offset {update.end_offset}, the copy at {self.log.log_end_offset}"
            )
        if (
            bounds.leader_epoch < journal_bounds.leader_epoch
            or bounds.log_start_offset < journal_bounds.log_start_offset
            or bounds.released_offset < journal_bounds.released_offset
        ):
            raise DivergedError(f"the journal has gone back from {journal_bounds} to {bounds}")

    def _continuation(self, update: Update) -> bytes:
        """Returns those of the update's entries that come after the tail's end.

        This also verifies an unverified tail, by comparing the tail's last entry with the same
        entry in the update.

        The result is empty if the entries would leave a gap. That happens if the update was meant
        for an earlier tail of the partition, which had a higher position.
        """
        log = self.log
        # For an unverified tail, this is the last offset of its last batch.
        offset = log.log_end_offset - self._is_unverified
        entries = list(
            dropwhile(
                lambda entry: batch_of(entry).last_offset < offset, split_entries(update.entries)
            )
        )
        if not entries or offset_of(entries[0]) > offset:
            # If the tail's last entry is released, the coordinator does not send it. The tail then
            # counts as verified: the entry is in the journal's mirror, so no rebuild changes it.
            self._is_unverified &= offset >= update.bounds.released_offset
            return b""
        if self._is_unverified:
            if entries.pop(0) != log.last_entry:
                raise DivergedError(f"the journal has another batch at offset {offset}")
            self._is_unverified = False
        elif (base_offset := offset_of(entries[0])) < offset:
            # A batch may straddle the tail's end only if the tail is empty and begins there.
            if log.last_entry or log.log_start_offset < offset:
                raise CorruptDataError(
                    f"the journal has a batch across offset {offset}, where the copy ends"
                )
            # The tail holds whole batches, so it restarts at the batch that contains the log start.
            log.restart_at(base_offset, base_offset)
        return b"".join(entries)

    def _admit(self) -> None:
        if self.is_closed:
            raise NotLeaderError(f"{self.log.topic_id_partition} has left this broker")
