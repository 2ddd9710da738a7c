"""Decides when an open transaction has timed out, also if a wall clock is wrong."""

from collections.abc import Iterable

from aquifer_core.cluster_metadata.transactions import Transaction
from aquifer_core.ports import Clock
from aquifer_core.runtime.checked_clock import expiry_time_ms

from aquifer_broker.transactions import transitions


class Timeouts:
    """Tracks the age of open transactions.

    A wall clock that is ahead must not abort transactions early. Nor must a transaction stay open
    for days because such a clock gave it a start time in the future.

    The age of a transaction is therefore measured with `expiry_time_ms`, the cautious wall time for
    expiring things. It is at least the monotonic time since this broker first saw the transaction.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._first_seen_s: dict[tuple[str, int], float] = {}

    def track(self, unfinished: Iterable[Transaction]) -> None:
        """Notes the current transactions and forgets all others."""
        now_s = self._clock.monotonic_s()
        self._first_seen_s = {
            key: self._first_seen_s.get(key, now_s) for key in map(_key, unfinished)
        }

    def is_overdue(self, transaction: Transaction) -> bool:
        """Whether the transaction is open beyond its timeout."""
        now_s = self._clock.monotonic_s()
        seen_for_ms = int((now_s - self._first_seen_s.get(_key(transaction), now_s)) * 1000)
        now_ms = max(expiry_time_ms(self._clock), transaction.started_ms + seen_for_ms)
        return transitions.is_overdue(transaction, now_ms)


def _key(transaction: Transaction) -> tuple[str, int]:
    return transaction.transactional_id, transaction.started_ms
