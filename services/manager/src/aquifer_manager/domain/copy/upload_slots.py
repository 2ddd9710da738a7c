"""Limits the concurrent uploads of each broker, and detects stalled uploads.

A *run* is one execution of a partition's copy task. It needs a slot at its broker, and one in the
*copy lane*, the scheduler's limited set of concurrent copy tasks.

One broker cannot block the others: its concurrent uploads are limited, and a stalled upload lends
its lane slot to another task until it makes progress. One partition cannot block its broker: its
run has one slot, and gets extra slots only while no other run is waiting.
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Final

from aquifer_core.ports import Clock

from aquifer_manager.domain.scheduling.tasks import TaskKey

_OFFER_TIMEOUT_S: Final = 5.0
_CHECKS_WHILE_STALLED: Final = 4
"""How often within `stalled_after_s` a stalled upload is checked for progress."""


class Upload:
    """An upload in progress; counts as stalled when nothing was sent for a while."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._sent_bytes = -1
        self._progress_s = clock.monotonic_s()
        self.stalled = False

    def sent(self, sent_bytes: int) -> None:
        """Record the total bytes sent."""
        if sent_bytes > self._sent_bytes:
            self._sent_bytes = sent_bytes
            self._progress_s = self._clock.monotonic_s()

    def still_s(self) -> float:
        """Seconds since the last progress."""
        return self._clock.monotonic_s() - self._progress_s


class UploadSlot:
    """An extra upload slot of a run."""

    def __init__(self, leave: Callable[[], None]) -> None:
        self._leave: Callable[[], None] | None = leave

    def leave(self) -> None:
        """Release the slot; idempotent."""
        leave, self._leave = self._leave, None
        if leave is not None:
            leave()


class UploadSlots:
    """Counts copy runs, extra uploads and stalled uploads."""

    def __init__(self, *, per_broker: int, stalled_after_s: float, clock: Clock) -> None:
        """`per_broker` limits a broker's runs and extra uploads together.

        An upload is stalled after `stalled_after_s` without progress.
        """
        self._per_broker = per_broker
        self._stalled_after_s = stalled_after_s
        self._clock = clock
        # By broker address: the number of slots in use.
        self._active: dict[str, int] = defaultdict(int)
        # By broker address: the waiting runs in FIFO order, each with the time at which it was
        # offered a free slot, or None.
        self._waiting: dict[str, dict[TaskKey, float | None]] = defaultdict(dict)
        self._stalled = 0  # The number of stalled uploads at all brokers.
        self._extra = 0  # The number of extra slots in use at all brokers.
        self._on_free: Callable[[TaskKey], None] = lambda _: None
        self._on_lent: Callable[[], None] = lambda: None
        self._has_room: Callable[[], bool] = lambda: True

    def watch(
        self,
        *,
        on_free: Callable[[TaskKey], None],
        on_lent: Callable[[], None],
        has_room: Callable[[], bool] = lambda: True,
    ) -> None:
        """Registers the scheduler's callbacks.

        `on_free` gets a run that may start now, and `on_lent` is called when `lent` changes.
        `has_room` tells whether the copy lane has a free slot and no waiting task.
        """
        self._on_free = on_free
        self._on_lent = on_lent
        self._has_room = has_room

    def stalled(self) -> int:
        """Number of stalled uploads."""
        return self._stalled

    def lent(self) -> int:
        """Lane slots that runs have lent out, minus the extra slots that they have borrowed."""
        return self._stalled - self._extra

    @contextmanager
    def run_at(self, address: str, key: TaskKey) -> Iterator[bool]:
        """Holds a slot of the broker at `address` for the block, and yields True.

        If no slot is free, it yields False and queues the task. `on_free` is called when its turn
        comes.
        """
        if self._active[address] >= self._per_broker:
            self._waiting[address][key] = None
            yield False
            return
        self._active[address] += 1
        self._waiting[address].pop(key, None)
        try:
            yield True
        finally:
            self._leave(address)

    def extra_slot(self, address: str) -> UploadSlot | None:
        """An extra upload slot, or None if none is free or another run is waiting."""
        if self._active[address] >= self._per_broker or self._has_waiting_run(address):
            return None
        if not self._has_room():
            return None
        self._active[address] += 1
        self._extra += 1
        return UploadSlot(lambda: self._leave_extra(address))

    @asynccontextmanager
    async def upload(self) -> AsyncIterator[Upload]:
        """Yields an `Upload` for reporting progress, and watches it for stalls while the block runs."""
        watched = Upload(self._clock)
        watcher = asyncio.create_task(self._watch(watched), name="upload watch")
        try:
            yield watched
        finally:
            watcher.cancel()
            try:
                await asyncio.gather(watcher, return_exceptions=True)
            finally:
                self._mark(watched, stalled=False)

    def _leave_extra(self, address: str) -> None:
        self._extra -= 1
        self._leave(address)
        self._on_lent()

    def _leave(self, address: str) -> None:
        """Releases a broker's slot, and offers it to the first waiting run that has no offer yet.

        The offer wakes the run. It lapses if the run does not start within `_OFFER_TIMEOUT_S`.
        """
        self._active[address] -= 1
        self._drop_expired_offers(address)
        waiting = self._waiting[address]
        key = next((key for key, offered_s in waiting.items() if offered_s is None), None)
        if key is not None:
            waiting[key] = self._clock.monotonic_s()
            self._on_free(key)
        if not self._active[address]:
            del self._active[address]
            if not waiting:
                del self._waiting[address]

    def _has_waiting_run(self, address: str) -> bool:
        """Whether a run is waiting for a slot or has been offered one."""
        self._drop_expired_offers(address)
        return bool(self._waiting[address])

    def _drop_expired_offers(self, address: str) -> None:
        """Drop runs that did not take an offered slot: the task was removed or paused."""
        before_s = self._clock.monotonic_s() - _OFFER_TIMEOUT_S
        waiting = self._waiting[address]
        for key in [key for key, at_s in waiting.items() if at_s is not None and at_s < before_s]:
            del waiting[key]

    async def _watch(self, upload: Upload) -> None:
        """Keeps `upload.stalled` up to date, until it is cancelled."""
        while True:
            left_s = self._stalled_after_s - upload.still_s()
            self._mark(upload, stalled=left_s <= 0)
            await self._clock.sleep(
                left_s if left_s > 0 else self._stalled_after_s / _CHECKS_WHILE_STALLED
            )

    def _mark(self, upload: Upload, *, stalled: bool) -> None:
        if stalled is not upload.stalled:
            upload.stalled = stalled
            self._stalled += 1 if stalled else -1
            self._on_lent()
