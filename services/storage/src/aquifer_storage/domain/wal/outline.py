"""What is kept of a downloaded WAL file, so that single sections can be read after it has left the cache."""

from array import array
from bisect import bisect_right
from typing import Final

from aquifer_core.formats.batches.checksum import Buffer

from aquifer_storage.domain.transform.cipher import TAG_BYTES
from aquifer_storage.domain.wal.format import WalObject, open_section

_SECTION_BYTES: Final = 8
_OVERHEAD_BYTES: Final = 1024


class Outline:
    """Section positions and checksums. Rewrapping the file's key leaves them valid.

    Attributes:
        asked_bytes: What reads have asked for since the download.
    """

    __slots__ = ("_cipher", "_crcs", "_positions", "asked_bytes")

    def __init__(self, stored: WalObject) -> None:
        sections = stored.footer.sections
        self.asked_bytes = 0
        self._cipher = stored.cipher
        self._crcs = array("I", [section.crc for section in sections])
        self._positions = array("I", [section.position for section in sections])
        self._positions.append(sections[-1].position + sections[-1].size)

    @property
    def memory_bytes(self) -> int:
        """An estimate of the outline's memory."""
        return _OVERHEAD_BYTES + _SECTION_BYTES * len(self._crcs)

    def range_for(self, position: int, size: int) -> slice | None:
        """Returns the range of the stored object that has the sections which a read needs.

        Returns None if the caller should download the whole file instead. That pays once reads have
        asked for more than half of the file since its last whole download. Many readers, each with
        its own partition, then cause only a few whole downloads, and not one each.
        """
        end = self._positions[-1]
        if 2 * (self.asked_bytes + size) > end:
            return None
        if not 0 <= position < position + size <= end:
            return None  # The read of the whole file reports the invalid range.
        indexes = self._covering(position, size)
        return slice(self._stored_position(indexes.start), self._stored_position(indexes.stop))

    def read(self, position: int, size: int, stored: bytes) -> Buffer | None:
        """Returns the record bytes of a range, or None if a section is damaged.

        `stored` is the part of the object that `range_for` has named for the same range.
        """
        indexes = self._covering(position, size)
        base = self._stored_position(indexes.start)  # Where `stored` begins in the object.
        sections = []
        for index in indexes:
            start, end = self._stored_position(index), self._stored_position(index + 1)
            data = memoryview(stored)[start - base : end - base]
            section = open_section(data, self._positions[index], self._crcs[index], self._cipher)
            if section is None:
                return None
            sections.append(section)
        skipped_bytes = position - self._positions[indexes.start]
        return memoryview(b"".join(sections))[skipped_bytes:][:size]

    def _covering(self, position: int, size: int) -> range:
        first, last = (bisect_right(self._positions, at) for at in (position, position + size - 1))
        return range(first - 1, last)

    def _stored_position(self, index: int) -> int:
        return self._positions[index] + (index * TAG_BYTES if self._cipher else 0)
