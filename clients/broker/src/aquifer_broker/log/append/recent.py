"""Keeps the latest appends of leaders in memory, for the followers and consumers at the log end."""

from collections import deque
from collections.abc import Sequence
from typing import Final

from aquifer_core.formats.batches.checksum import Buffer

_MEMORY_BYTES: Final = 32 << 20
_APPEND_BYTES: Final = 256
_MAX_APPEND_BYTES: Final = 128 << 10
_APPENDS_PER_LOG: Final = 32


class LastAppends:
    """The last appends of one log, without a gap, each as its first offset, its end offset and its bytes."""

    __slots__ = ("appends",)

    def __init__(self) -> None:
        self.appends: deque[tuple[int, int, bytes]] = deque(maxlen=_APPENDS_PER_LOG)

    def read(self, offset: int, bound: int, max_bytes: int) -> bytes | None:
        """The bytes from `offset` up to `bound`, or None unless both are boundaries of kept appends
        and the bytes fit in `max_bytes`.
        """
        pieces: list[bytes] = []
        for start, end, data in reversed(self.appends):
            if end == bound or pieces:
                pieces.append(data)
                if (max_bytes := max_bytes - len(data)) < 0 or start < offset:
                    break
                if start == offset:
                    return b"".join(reversed(pieces))
        return None


class RecentAppends:
    """Bounds the total memory of the `LastAppends` of all logs, by dropping the oldest appends."""

    __slots__ = ("_kept", "_size_bytes")

    def __init__(self) -> None:
        self._kept: deque[tuple[LastAppends, int, int]] = deque()
        self._size_bytes = 0

    def add(
        self, log: LastAppends, offsets: range, pieces: Sequence[Buffer], size_bytes: int
    ) -> None:
        """Keeps an append in memory.

        A large one is skipped, because reading it from the page cache costs no more than copying it
        here.
        """
        appends = log.appends
        if size_bytes > _MAX_APPEND_BYTES or (appends and appends[-1][1] != offsets.start):
            appends.clear()
            return
        appends.append((offsets.start, offsets.stop, b"".join(pieces)))
        self._kept.append((log, offsets.stop, size_bytes + _APPEND_BYTES))
        self._size_bytes += size_bytes + _APPEND_BYTES
        while self._size_bytes > _MEMORY_BYTES:
            oldest, end_offset, weight = self._kept.popleft()
            self._size_bytes -= weight
            if oldest.appends and oldest.appends[0][1] == end_offset:
                oldest.appends.popleft()
