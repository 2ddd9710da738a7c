"""Leader epoch cache and lineage queries (Kafka's LeaderEpochFileCache).

A *lineage* is a leader's epochs with their start offsets. It tells valid remote segments from those
that an unclean election gave up.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Final

__all__ = [
    "UNDEFINED_EPOCH",
    "UNDEFINED_EPOCH_OFFSET",
    "LeaderEpochCache",
    "LeaderEpochEntry",
    "bound_highest_remote_offset",
    "build_filtered_leader_epoch_map",
    "find_highest_remote_offset",
    "is_segment_within_leader_epochs",
]

UNDEFINED_EPOCH: Final = -1
UNDEFINED_EPOCH_OFFSET: Final = -1


@dataclass(frozen=True, slots=True, order=True)
class LeaderEpochEntry:
    """A leader epoch and the offset of its first record."""

    epoch: int
    start_offset: int


class _Ordered(tuple[LeaderEpochEntry, ...]):
    """The entries of a cache, marked as valid and in order.

    Another cache copies them without checking each one, since a log may have thousands.
    """

    __slots__ = ()


class LeaderEpochCache:
    """The leader epochs of one log; epochs and start offsets both increase strictly.

    Mutable and in memory: the owner checkpoints `entries` when a mutating method returns True. Follows
    Kafka's `LeaderEpochFileCache`.
    """

    __slots__ = ("_entries",)

    def __init__(self, entries: Iterable[LeaderEpochEntry] = ()) -> None:
        """Assign the entries in order; later ones replace conflicting earlier ones."""
        self._entries: list[LeaderEpochEntry] = []
        if isinstance(entries, _Ordered):
            self._entries.extend(entries)
            return
        for entry in entries:
            self.assign(entry.epoch, entry.start_offset)

    def __repr__(self) -> str:
        epochs = ", ".join(f"{entry.epoch}@{entry.start_offset}" for entry in self._entries)
        return f"LeaderEpochCache({epochs})"

    def __len__(self) -> int:
        return len(self._entries)

    @property
    def entries(self) -> tuple[LeaderEpochEntry, ...]:
        """All entries, ascending."""
        return _Ordered(self._entries)

    @property
    def earliest(self) -> LeaderEpochEntry | None:
        """The first entry."""
        return self._entries[0] if self._entries else None

    @property
    def latest(self) -> LeaderEpochEntry | None:
        """The last entry."""
        return self._entries[-1] if self._entries else None

    def as_map(self) -> dict[int, int]:
        """Return epoch -> start offset, ascending."""
        return {entry.epoch: entry.start_offset for entry in self._entries}

    def assign(self, epoch: int, start_offset: int) -> bool:
        """Record that an epoch starts at an offset; idempotent.

        Conflicting entries are removed first: those whose epoch is at least `epoch`, and those
        whose start is at least `start_offset`. Nothing changes if `epoch` is already the latest
        epoch and starts at or before `start_offset`.

        Returns:
            Whether anything changed.

        Raises:
            ValueError: The epoch or the offset is negative.
        """
        if epoch < 0 or start_offset < 0:
            raise ValueError(f"invalid leader epoch entry {epoch}@{start_offset}")
        latest = self.latest
        if latest and epoch == latest.epoch and start_offset >= latest.start_offset:
            return False
        while self._entries:
            latest = self._entries[-1]
            if latest.epoch < epoch and latest.start_offset < start_offset:
                break
            self._entries.pop()
        self._entries.append(LeaderEpochEntry(epoch, start_offset))
        return True

    def truncate_from_start(self, start_offset: int) -> bool:
        """Remove epochs that end before the new log start offset; idempotent.

        The epoch that holds `start_offset` stays, and `start_offset` becomes its start.

        Returns:
            Whether anything changed.
        """
        index = self._floor_index_of_offset(start_offset)
        if index < 0 or (index == 0 and self._entries[0].start_offset == start_offset):
            return False
        kept = LeaderEpochEntry(self._entries[index].epoch, start_offset)
        self._entries[: index + 1] = [kept]
        return True

    def truncate_from_end(self, end_offset: int) -> bool:
        """Remove epochs that start at or after the new log end offset; idempotent.

        Returns:
            Whether anything changed.
        """
        index = self._floor_index_of_offset(end_offset - 1) + 1
        if index == len(self._entries):
            return False
        del self._entries[index:]
        return True

    def clear(self) -> None:
        """Forget everything."""
        self._entries.clear()

    def end_offset_for(self, epoch: int, log_end_offset: int) -> tuple[int, int]:
        """Return the largest epoch at or below the one asked for, and where it ends, exclusive.

        Returns:
            (epoch, end offset): the log end offset for the latest epoch; the start of the next
            higher epoch otherwise; (-1, -1) when the epoch is above all or nothing is known.
        """
        if not self._entries or epoch < 0 or epoch > self._entries[-1].epoch:
            return UNDEFINED_EPOCH, UNDEFINED_EPOCH_OFFSET
        if epoch == self._entries[-1].epoch:
            return epoch, log_end_offset
        next_index = bisect_right(self._entries, epoch, key=lambda entry: entry.epoch)
        # As in Kafka, an epoch below all entries is returned itself, and ends at the first entry.
        floor_epoch = self._entries[next_index - 1].epoch if next_index else epoch
        return floor_epoch, self._entries[next_index].start_offset

    def epoch_for_offset(self, offset: int) -> int | None:
        """Return the epoch in which an offset was written; none below the first entry."""
        index = self._floor_index_of_offset(offset)
        return self._entries[index].epoch if index >= 0 else None

    def entries_in_range(
        self, start_offset: int, end_offset_exclusive: int
    ) -> tuple[LeaderEpochEntry, ...]:
        """Return the epochs that cover a range of offsets (Kafka's `epochEntriesInRange`).

        If the first epoch starts below `start_offset`, it is returned with that start instead. A
        `start_offset` of -1 means the beginning of the log, as in Kafka's RLMCopyTask.
        """
        copy = LeaderEpochCache()
        copy._entries = list(self._entries)
        copy.truncate_from_start(start_offset)
        copy.truncate_from_end(end_offset_exclusive)
        return copy.entries

    def _floor_index_of_offset(self, offset: int) -> int:
        return bisect_right(self._entries, offset, key=lambda entry: entry.start_offset) - 1


def build_filtered_leader_epoch_map(leader_epochs: Mapping[int, int]) -> dict[int, int]:
    """Return epoch -> start offset, ascending, without the epochs that hold no record.

    An epoch holds none if the next one starts at the same offset (Kafka's RLMExpirationTask).
    """
    filtered: dict[int, int] = {}
    previous: int | None = None
    for epoch in sorted(leader_epochs):
        if previous is not None and filtered[previous] == leader_epochs[epoch]:
            del filtered[previous]
        filtered[epoch] = leader_epochs[epoch]
        previous = epoch
    return filtered


def bound_highest_remote_offset(
    cache: LeaderEpochCache, epoch: int, highest_offset: int, log_end_offset: int
) -> int:
    """Cap an epoch's highest remote offset at the epoch's end in the local lineage.

    After an unclean election the leader's epoch may end before what was copied in it.
    """
    _, end_offset = cache.end_offset_for(epoch, log_end_offset)
    if end_offset <= highest_offset:
        return max(end_offset - 1, -1)
    return highest_offset


def find_highest_remote_offset(
    cache: LeaderEpochCache,
    log_end_offset: int,
    highest_offset_for_epoch: Callable[[int], int | None] | Mapping[int, int],
) -> int:
    """Return the highest remote offset that belongs to the lineage; -1 when there is none (Kafka's RLMCopyTask).

    Args:
        cache: The leader's epochs.
        log_end_offset: End of the leader's log.
        highest_offset_for_epoch: Gives the highest offset of any finished copy in an epoch, as a
            function or a mapping. A caller whose lookup is asynchronous must instead go through the
            epochs downward and use `bound_highest_remote_offset` itself.
    """
    find = highest_offset_for_epoch
    if isinstance(find, Mapping):
        find = find.get
    for entry in reversed(cache.entries):
        if (highest_offset := find(entry.epoch)) is not None:
            return bound_highest_remote_offset(cache, entry.epoch, highest_offset, log_end_offset)
    return -1


def is_segment_within_leader_epochs(
    *,
    segment_leader_epochs: Mapping[int, int],
    end_offset: int,
    log_end_offset: int,
    lineage: Mapping[int, int],
) -> bool:
    """Return whether a remote segment was written by the lineage of the current leader (Kafka's RLMExpirationTask).

    Args:
        segment_leader_epochs: The segment's epoch -> first offset.
        end_offset: The segment's last offset, inclusive.
        log_end_offset: End of the leader's log.
        lineage: The leader's epochs as `build_filtered_leader_epoch_map` returns them. Its first
            entry may have been raised by deletions, so a segment may reach below that entry.
    """
    segment_epochs = build_filtered_leader_epoch_map(segment_leader_epochs)
    if not segment_epochs or not lineage or end_offset >= log_end_offset:
        return False
    first_lineage_epoch = next(iter(lineage))
    # The segment's epochs below the lineage's first are ignored: deletions may have dropped them.
    comparable = [
        LeaderEpochEntry(*item) for item in segment_epochs.items() if item[0] >= first_lineage_epoch
    ]
    if not comparable:
        return False
    first, *later_in_segment = comparable
    if first.epoch not in lineage:
        return False
    # The segment's first epoch must not start earlier in the segment than in the lineage. The
    # lineage's first epoch is exempt, because deletions may have raised its start.
    if first.epoch != first_lineage_epoch and first.start_offset < lineage[first.epoch]:
        return False
    later_lineage = [
        LeaderEpochEntry(epoch, start_offset)
        for epoch, start_offset in lineage.items()
        if epoch > first.epoch
    ]
    # The segment's later epochs must be the lineage's next entries, with the same start offsets.
    if later_in_segment != later_lineage[: len(later_in_segment)]:
        return False
    # If the lineage has further epochs, the segment must end before the first of them starts.
    further_epochs = later_lineage[len(later_in_segment) :]
    return not further_epochs or end_offset < further_epochs[0].start_offset
