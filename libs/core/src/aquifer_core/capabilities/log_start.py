"""The recorded log start offset, with the leader epoch that recorded it.

A log start offset deletes records of its leader's log. Records that a later leader wrote at those offsets, after an
unclean election, are other records and must stay.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from aquifer_core.leader_epoch import LeaderEpochEntry

__all__ = ["RecordedLogStart", "moves_log_start"]


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordedLogStart:
    """A log start offset in metadata.

    Attributes:
        leader_epoch: the epoch of the leader that recorded it; None if unknown, as after a rebuild.
    """

    offset: int
    leader_epoch: int | None = None

    def within(self, lineage: Sequence[LeaderEpochEntry], log_end_offset: int) -> int:
        """The offset below which this start deletes the records of a log.

        It stops at the first leader epoch that began after the start was recorded. If the recording epoch
        is unknown, it is taken to precede the log's latest one.
        """
        recorded_in = self.leader_epoch
        if recorded_in is None:
            recorded_in = max(lineage[-1].epoch - 1, 0) if lineage else 0
        later = (entry.start_offset for entry in lineage if entry.epoch > recorded_in)
        return min(self.offset, log_end_offset, *later)


def moves_log_start(current: int | None, offset: int, replaces: int | None) -> bool:
    """Whether an update changes the recorded log start offset."""
    return current is None or offset > current or (offset < current and current == replaces)
