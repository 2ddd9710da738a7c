"""Learns from finished uploads how much a WAL writer may have under way. It does no I/O.

More bytes than the store finishes in about a second only share the link, so that every producer
waits longer and uploads time out. A store that is slow for small files too is distant, or limits
requests. It needs more bytes under way, in fewer files.
"""

from collections import deque
from itertools import islice
from math import inf
from statistics import median
from typing import Final

from aquifer_core.concurrency.transfers import SMALL_BYTES, Transfer, Transfers

SLOW_S: Final = 1.0
_MAX_HORIZON_S: Final = 8.0
_FIRST_LIMIT_BYTES: Final = 8 << 20
_MIN_LIMIT_BYTES: Final = 4 * SMALL_BYTES
_PARALLEL_FILES: Final = 8
"""A distant store takes more on several connections than on one."""
_FILES_WHILE_SLOW: Final = 3


class StorePace:
    """Estimates how much the store can take from one WAL writer. Times are the event loop's.

    The *horizon* is the time that an upload should take when `limit_bytes` are under way. The limit
    follows the bytes that were stored within the last horizon. Small uploads measure the store's
    latency. An upload is *overtaken* if a later one of similar size finished in half its time, so
    its delay says nothing about the link.

    Attributes:
        limit_bytes: How much may be in files that are not stored yet. It doubles in a round trip
            while uploads are in time.
        small_stored_s: When a small upload last finished, and so measured the store's latency.
    """

    def __init__(self, transfers: Transfers) -> None:
        self.limit_bytes: float = _FIRST_LIMIT_BYTES
        self.small_stored_s = -inf
        self._transfers = transfers
        # How long the last small uploads took, and the last uploads of any size.
        self._latencies_s: deque[float] = deque([0.0], maxlen=4)
        self._durations_s: deque[float] = deque([0.0] * 3, maxlen=3)
        # The end time and bytes of each upload within the last horizon, and the sum of the bytes.
        self._recent: deque[tuple[float, int]] = deque()
        self._recent_bytes = 0
        # While the link to the store counts as full, no large upload starts before `_next_start_s`.
        self._link_full_until_s = self._next_start_s = -inf

    @property
    def horizon_s(self) -> float:
        """The time that an upload takes at the limit."""
        return min(SLOW_S + 2 * max(self._latencies_s), _MAX_HORIZON_S)

    @property
    def file_bytes(self) -> float:
        """The size of files at the limit. There are several, so that the link is never idle."""
        files = max(2, _PARALLEL_FILES * SLOW_S / self.horizon_s)
        return max(self.limit_bytes / files, 2 * SMALL_BYTES)

    @property
    def patience(self) -> float:
        """The factor on the time-out of uploads. It is above 1 only after small files have taken over a second."""
        return max(1.0, self.horizon_s / (3 * SLOW_S))

    def slow_s(self, now_s: float) -> float:
        """Returns how long uploads take if that is more than `SLOW_S`, and otherwise 0.

        Running uploads count too. The oldest is left out, since a single upload may hang by chance.
        """
        second_oldest = next(islice(self._transfers, 1, None), None)
        taken_s = max(
            median(self._durations_s),
            0.0 if second_oldest is None else now_s - second_oldest.started_s,
        )
        return taken_s if taken_s > SLOW_S else 0.0

    def spacing_s(self, now_s: float) -> float:
        """The shortest time between files that are not full, with which few are under way."""
        return self.slow_s(now_s) / _FILES_WHILE_SLOW

    def take_start_s(self, size_bytes: int, now_s: float) -> float:
        """Reserves and returns the time at which a large upload may start.

        While the link is full, starts are spaced out in proportion to the files' sizes. Files that
        start together would end together, and leave the link idle for a round trip.
        """
        start_s = max(now_s, self._next_start_s) if now_s < self._link_full_until_s else now_s
        self._next_start_s = start_s + self.horizon_s / 2 * min(1, size_bytes / self.limit_bytes)
        return start_s

    def note_stored(self, upload: Transfer, now_s: float) -> None:
        """Updates the latency and `limit_bytes` after a successful upload.

        After a late upload, the limit becomes the bytes stored within the last horizon. Otherwise
        the limit can only rise, because few stored bytes may just mean a small load.
        """
        taken_s = now_s - upload.started_s
        self._durations_s.append(taken_s)
        if upload.is_small:
            self._latencies_s.append(taken_s)
            self.small_stored_s = now_s
        horizon_s = self.horizon_s
        # Only the bytes that moved within the horizon count: half, for an upload of two horizons.
        counted_bytes = int(upload.size_bytes * horizon_s / max(taken_s, horizon_s))
        self._recent.append((now_s, counted_bytes))
        self._recent_bytes += counted_bytes
        is_late = False
        # The time of a small or overtaken upload says nothing about the link's bandwidth.
        if not (upload.is_small or upload.is_overtaken):
            is_late = taken_s > SLOW_S + 2 * max(self._latencies_s)
            is_link_full = taken_s > horizon_s / 2
            self._link_full_until_s = now_s + horizon_s if is_link_full else -inf
        self.limit_bytes = max(self._finished_bytes(now_s), 0 if is_late else self.limit_bytes)

    def note_waiting(self, upload: Transfer, now_s: float) -> None:
        """Lowers the limit if a large upload is far overdue, without waiting for its end."""
        if now_s - upload.started_s > 2 * self.horizon_s:
            self.limit_bytes = min(self.limit_bytes, self._finished_bytes(now_s))

    def _finished_bytes(self, now_s: float) -> int:
        """Returns the bytes stored within the last horizon, but at least `_MIN_LIMIT_BYTES`."""
        oldest_s = now_s - self.horizon_s
        while self._recent and self._recent[0][0] < oldest_s:
            self._recent_bytes -= self._recent.popleft()[1]
        return max(self._recent_bytes, _MIN_LIMIT_BYTES)
