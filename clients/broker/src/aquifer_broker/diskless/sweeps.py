"""Spaces out the periodic checks of all partitions, so that their cost does not grow with the partitions."""

from typing import Final

_PARTITIONS_PER_RUN: Final = 500
_MAX_SKIPPED: Final = 10


class Sweeps:
    """Makes a loop that wakes every second skip runs: the more partitions, the more runs it skips."""

    __slots__ = ("_skipped",)

    def __init__(self) -> None:
        self._skipped = 0

    def is_due(self, partitions: int) -> bool:
        """Returns whether this run of the loop should check its `partitions` partitions."""
        is_due = self._skipped >= min(partitions // _PARTITIONS_PER_RUN, _MAX_SKIPPED)
        self._skipped = 0 if is_due else self._skipped + 1
        return is_due
