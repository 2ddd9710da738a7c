"""The budget of remote reads and their bytes, and each reader's share of it."""

from collections import Counter
from collections.abc import Hashable
from typing import Final

_ALPHA: Final = 4


class ReadBudget:
    """Counts the reads and bytes that each reader holds, and says whether another read fits.

    A reader's *share* is four times what is still free (dynamic thresholds, Choudhury and Hahne
    1998): 80 % alone, 44 % each for two, 10 % each for ten. A new reader starts with the free
    remainder and catches up as reads end. A reader that holds nothing may start one read if it fits.
    """

    def __init__(self, *, max_reads: int, budget_bytes: int) -> None:
        self._max_reads = max_reads
        self._budget_bytes = budget_bytes
        self._reads_of: Counter[Hashable] = Counter()
        self._bytes_of: Counter[Hashable] = Counter()
        self.reads = 0
        self.reserved_bytes = 0

    def take(self, reader: Hashable, size_bytes: int) -> None:
        """Counts a reader's new read."""
        self._reads_of[reader] += 1
        self.reads += 1
        self.resize(reader, size_bytes)

    def resize(self, reader: Hashable, grown_bytes: int) -> None:
        """Adjusts a reservation to the read's actual size."""
        self._bytes_of[reader] += grown_bytes
        self.reserved_bytes += grown_bytes

    def release(self, reader: Hashable, size_bytes: int) -> None:
        """Releases one of a reader's reads."""
        self._reads_of[reader] -= 1
        self.reads -= 1
        self.resize(reader, -size_bytes)
        if not self._reads_of[reader]:
            del self._reads_of[reader], self._bytes_of[reader]

    def has_room(self, reader: Hashable, size_bytes: int) -> bool:
        """Whether a reader may start a read of this size."""
        return not (self.is_full(size_bytes) or self.has_its_share(reader))

    def is_full(self, size_bytes: int) -> bool:
        """Whether no reader may start a read of this size; a sole read is always admitted."""
        return self.reads > 0 and (
            self.reads >= self._max_reads or self.reserved_bytes + size_bytes > self._budget_bytes
        )

    def has_its_share(self, reader: Hashable) -> bool:
        """Whether a reader has reached its share of the budget."""
        reads, held_bytes = self._reads_of[reader], self._bytes_of[reader]
        return reads > 0 and (
            reads >= _ALPHA * (self._max_reads - self.reads)
            or held_bytes >= _ALPHA * (self._budget_bytes - self.reserved_bytes)
        )

    def has_spare_capacity(self, reader: Hashable, size_bytes: int) -> bool:
        """Whether read-ahead leaves half the capacity for waiting fetches and fits the reader's share."""
        return (
            2 * self.reads < self._max_reads
            and 2 * (self.reserved_bytes + size_bytes) <= self._budget_bytes
            and not self.has_its_share(reader)
        )
