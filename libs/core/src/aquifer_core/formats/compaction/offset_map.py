"""The latest offset of each key, in a fixed amount of memory (Kafka's SkimpyOffsetMap)."""

import struct
from array import array
from hashlib import blake2b
from typing import Final

__all__ = ["OffsetMap"]

_SLOT_BYTES: Final = 24
_LOAD_FACTOR: Final = 0.75
_DIGEST: Final = struct.Struct("qq")


class OffsetMap:
    """An open-addressing table from a key's 128-bit digest to an offset.

    A slot holds the digest's high and low halves and the offset, which is -1 while it is empty.
    """

    def __init__(self, max_bytes: int, max_keys: int) -> None:
        """Allocates room for `max_keys`, or `max_bytes` if that is less."""
        self._slots = max(2, min(max_bytes // _SLOT_BYTES, 2 * max_keys))
        self._free = int(self._slots * _LOAD_FACTOR)
        self._high, self._low, self._offsets = (array("q", [-1]) * self._slots for _ in range(3))

    def put(self, key: bytes, offset: int) -> bool:
        """Records an offset; returns False if the key is new and the map is full."""
        slot, high, low = self._find(key)
        if self._offsets[slot] < 0:
            if not self._free:
                return False
            self._free -= 1
            self._high[slot], self._low[slot] = high, low
        self._offsets[slot] = offset
        return True

    def get(self, key: bytes) -> int:
        """The latest offset of a key, or -1."""
        return self._offsets[self._find(key)[0]]

    def _find(self, key: bytes) -> tuple[int, int, int]:
        """Returns the key's slot, or the empty one where it belongs, and the halves of its digest."""
        high, low = _DIGEST.unpack(blake2b(key, digest_size=_DIGEST.size).digest())
        slot = high % self._slots
        while self._offsets[slot] >= 0 and (self._high[slot] != high or self._low[slot] != low):
            slot = (slot + 1) % self._slots
        return slot, high, low
