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
        """Returns the offset below which this log start deletes the records of a given log.

        The log has the leader epochs in `lineage`, and ends at `log_end_offset`. The result is
        normally `self.offset`. It is lower if the log ends earlier, or if a later leader began to
        write below `self.offset`, because that leader's records must stay.

        For example, epoch 3 records the log start 100. After an unclean election, epoch 4 starts at
        offset 80. The result is then 80.

        If the epoch that recorded the log start is unknown, the log's latest epoch minus 1 is used.
        """
        recording_epoch = self.leader_epoch
        if recording_epoch is None:
            recording_epoch = max(lineage[-1].epoch - 1, 0) if lineage else 0
        later_epoch_starts = (
            entry.start_offset for entry in lineage if entry.epoch > recording_epoch
        )
        return min(self.offset, log_end_offset, *later_epoch_starts)


def moves_log_start(current: int | None, offset: int, replaces: int | None) -> bool:
    """Whether an update to `offset` changes the recorded log start offset, `current`.

    An update may always raise the log start, but may lower it only if it still equals `replaces`.
    """
    return current is None or offset > current or (offset < current and current == replaces)
