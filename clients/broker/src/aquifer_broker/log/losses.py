"""Tracks the records of a log that are lost or unreadable in remote storage or WAL files."""

import time
from collections.abc import Callable, Sequence
from math import inf
from typing import Final

from aquifer_core.cluster_metadata.gaps import Gap

_REPORTED_S: Final = 60.0


class Losses:
    """The gaps that the cluster has recorded, and the failures that this broker has met.

    Attributes:
        gaps: Returns the offset ranges that the cluster has recorded as lost. It is set when the partition is hosted.
        load_failure: Why the last attempt to load or update the log has failed; empty after a success.
        skipped: The offsets that the log has last left out, because their records were on a disk that was given up.
    """

    def __init__(self) -> None:
        self.gaps: Callable[[], Sequence[Gap]] = tuple
        self.load_failure = ""
        self.skipped = range(0)
        # The last failed read: its offset, its cause, and until when it is reported.
        self._unreadable = (-1, "", -inf)

    def gap_at(self, offset: int) -> Gap | None:
        """The recorded gap that contains an offset, if any."""
        return next((gap for gap in self.gaps() if offset in gap.offsets), None)

    def note_unreadable(self, offset: int, cause: str) -> None:
        """Records that the object with this offset is missing or corrupt."""
        self._unreadable = offset, cause, time.monotonic() + _REPORTED_S

    def note_read(self, offsets: range) -> None:
        """Records that these offsets were read, which clears a failure among them."""
        if self._unreadable[0] in offsets:
            self._unreadable = (-1, "", -inf)

    def unreadable(self, log_start_offset: int) -> tuple[int, str] | None:
        """Returns the offset and cause of a read that failed in the last minute, or None.

        A failure does not count once its offset is below the log start or in a recorded gap.
        """
        offset, cause, until_s = self._unreadable
        if offset < log_start_offset or time.monotonic() > until_s or self.gap_at(offset):
            return None
        return offset, cause
