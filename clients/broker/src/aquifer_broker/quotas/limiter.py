"""Finds a client's quota, and the rate that it shares with other clients."""

import math
from collections import OrderedDict
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from aquifer_core.bounds.access import QUOTA_RATES
from aquifer_core.cluster_metadata.quotas import DEFAULT, QuotaKey
from aquifer_core.ports import Clock

from aquifer_broker.quotas.rate import ByteRate, QuotaWindows

_MAX_THROTTLE_MS: Final = 2**31 - 1


@dataclass(frozen=True, slots=True)
class Usage:
    """A client's quota and its use of it."""

    bytes_per_s: float
    rate: ByteRate
    clock: Clock

    def record(self, size_bytes: int) -> None:
        """Counts transferred bytes."""
        self.rate.record(size_bytes, self.clock.monotonic_s())

    def allowance_bytes(self) -> int:
        """How much more fits the quota now; negative by the excess."""
        return math.floor(self.rate.allowance_bytes(self.bytes_per_s, self.clock.monotonic_s()))

    def throttle_ms(self) -> int:
        """The pause that brings the average rate down to the quota; 0 within it."""
        pause_ms = round(-1000 * self.allowance_bytes() / self.bytes_per_s)
        return min(max(0, pause_ms), _MAX_THROTTLE_MS)


class Limiter:
    """The quotas of one type.

    Attributes:
        quotas: bytes per second by user and client id, as in `QuotaKey`.
    """

    def __init__(self, quota_type: str, windows: QuotaWindows, clock: Clock) -> None:
        self.quota_type = quota_type
        self.quotas: Mapping[tuple[str | None, str | None], float] = {}
        self._windows = windows
        self._clock = clock
        self._rates: OrderedDict[int, ByteRate] = OrderedDict()

    def update(self, quotas: Mapping[QuotaKey, float]) -> None:
        """Replaces the quotas. Recent traffic counts towards the new ones."""
        self.quotas = {
            (key.user, key.client_id): bytes_per_s
            for key, bytes_per_s in quotas.items()
            if key.quota_type == self.quota_type
        }
        if not self.quotas:
            self._rates.clear()

    def usage(self, user: str, client_id: str) -> Usage | None:
        """Returns a client's quota with its current rate, or None if the client is unlimited.

        The most specific quota that matches applies, in Kafka's order. A quota's entity is a user
        and a client id. DEFAULT in either place matches any name, and each name gets its own rate.
        None also matches any name, but all names then share one rate.
        """
        for entity in (
            (user, client_id),
            (user, DEFAULT),
            (user, None),
            (DEFAULT, client_id),
            (DEFAULT, DEFAULT),
            (DEFAULT, None),
            (None, client_id),
            (None, DEFAULT),
        ):
            if (bytes_per_s := self.quotas.get(entity)) is not None:
                quota_user, quota_client_id = entity
                rate = self._rate(
                    None if quota_user is None else user,
                    None if quota_client_id is None else client_id,
                )
                return Usage(bytes_per_s, rate, self._clock)
        return None

    def _rate(self, user: str | None, client_id: str | None) -> ByteRate:
        """Returns the rate of a user and client id, which is created on first use.

        If there are too many rates, the least recently used one is dropped.
        """
        # A client id can have 32 kB, so only its hash is kept.
        key = hash((user, client_id))
        if (rate := self._rates.get(key)) is not None:
            self._rates.move_to_end(key)
            return rate
        if len(self._rates) >= QUOTA_RATES.most:
            self._rates.popitem(last=False)
        rate = self._rates[key] = ByteRate(self._windows)
        return rate
