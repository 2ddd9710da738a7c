"""Keeps the latest appends of leaders in memory, for the followers and consumers at the log end."""

from collections import deque
from collections.abc import Sequence
from typing import Final

from aquifer_core.formats.batches.checksum import Buffer

_MEMORY_BYTES: Final = 32 << 20
_OVERHEAD_BYTES: Final = 256
"""The overhead that is counted for each kept append."""
_MAX_APPEND_BYTES: Final = 128 << 10
_APPENDS_PER_LOG: Final = 32


class LastAppends:
    """The latest consecutive appends of one log, each as (first offset, end offset, bytes)."""

    __slots__ = ("appends",)

    def __init__(self) -> None:
        self.appends: deque[tuple[int, int, bytes]] = deque(maxlen=_APPENDS_PER_LOG)

    def read(self, offset: int, bound: int, max_bytes: int) -> bytes | None:
        """Returns the batches from `offset` up to the offset `bound`.

        Returns None unless an append in memory starts at `offset`, one ends at `bound`, and the
        batches fit in `max_bytes`.
        """
        pieces: list[bytes] = []
        # Newest first: collecting begins at the append that ends at `bound`.
        for start, end, data in reversed(self.appends):
            if not pieces and end != bound:
                continue
            pieces.append(data)
            max_bytes -= len(data)
            if max_bytes < 0 or start < offset:
                break
            if start == offset:
                return b"".join(reversed(pieces))
        return None


class RecentAppends:
    """Bounds the total memory of the `LastAppends` of all logs, by dropping the oldest appends."""

    __slots__ = ("_kept", "_size_bytes")

    def __init__(self) -> None:
        # The log, end offset and counted bytes of each append, oldest first.
        self._kept: deque[tuple[LastAppends, int, int]] = deque()
        self._size_bytes = 0

    def add(
        self, log: LastAppends, offsets: range, pieces: Sequence[Buffer], size_bytes: int
    ) -> None:
        """Keeps an append in memory, and drops the oldest appends of any log to make room.

        A large append is not kept, because reading it from the page cache costs no more than
        copying it here. A log's kept appends must be consecutive, so they are cleared by an append
        that is large or does not continue them.
        """
        appends = log.appends  # Each is (first offset, end offset, bytes).
        leaves_gap = appends and appends[-1][1] != offsets.start
        if size_bytes > _MAX_APPEND_BYTES or leaves_gap:
            appends.clear()
            return
        appends.append((offsets.start, offsets.stop, b"".join(pieces)))
        self._kept.append((log, offsets.stop, size_bytes + _OVERHEAD_BYTES))
        self._size_bytes += size_bytes + _OVERHEAD_BYTES
        while self._size_bytes > _MEMORY_BYTES:
            oldest_log, end_offset, counted_bytes = self._kept.popleft()
            self._size_bytes -= counted_bytes
            # Unless the log has dropped this append already, it is the first one in the log's list.
            if oldest_log.appends and oldest_log.appends[0][1] == end_offset:
                oldest_log.appends.popleft()
