"""Renews a coordinator's shard leases from a thread while its event loop is too busy to do so.

A *claim* is the call to the metadata service that renews the leases.
"""

import asyncio
import threading
import time
from collections.abc import Callable
from typing import Final, NamedTuple, Self

import structlog
from aquifer_core.journal.store import LEASE_S, ShardClaim

logger = structlog.get_logger(__name__)

_CHECK_S: Final = 0.5
_OVERDUE_S: Final = LEASE_S / 3
STUCK_S: Final = 2 * LEASE_S
"""An event loop that has renewed no lease for this long gets no more help, so that a standby takes over."""


class Claim(NamedTuple):
    """The arguments of `JournalStore.claim`."""

    owner: str
    address: str
    problem: str
    impediment: str
    shards: ShardClaim


class LeaseKeeper:
    """Repeats the event loop's last claim when the next one is overdue. An async context manager.

    It decides nothing: every write is still checked against the lease in the database.
    """

    def __init__(
        self, renew: Callable[[Claim], None], now_s: Callable[[], float] = time.monotonic
    ) -> None:
        """`renew` blocks, and must not use the event loop."""
        self._renew = renew
        self._now_s = now_s
        self._last: tuple[Claim, float] | None = None  # The event loop's last claim, and its time.
        self._renewed_s = -_OVERDUE_S  # When the thread last repeated a claim.
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, name="lease keeper", daemon=True)

    async def __aenter__(self) -> Self:
        self._thread.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        """Waits for a renewal that is under way, which could otherwise take back a released lease."""
        self._stopped.set()
        await asyncio.to_thread(self._thread.join)

    def note(self, claim: Claim | None) -> None:
        """Records the event loop's successful claim; None if the process holds no lease that it wants to keep."""
        self._last = None if claim is None else (claim, self._now_s())

    def check(self) -> None:
        """Repeats the event loop's last claim if a renewal is overdue.

        An event loop that has been stuck for `STUCK_S` gets no help, so that a standby takes over.
        """
        if (last := self._last) is None:
            return
        claim, claimed_s = last
        now_s = self._now_s()
        is_overdue = now_s - max(claimed_s, self._renewed_s) >= _OVERDUE_S
        is_stuck = now_s - claimed_s >= STUCK_S
        if is_overdue and not is_stuck:
            self._renew(claim)
            self._renewed_s = now_s
            logger.warning("lease_renewed_late", overdue_s=round(now_s - claimed_s, 1))

    def _run(self) -> None:
        while not self._stopped.wait(_CHECK_S):
            try:
                self.check()
            except Exception as error:
                logger.warning("lease_not_renewed", error=str(error))
