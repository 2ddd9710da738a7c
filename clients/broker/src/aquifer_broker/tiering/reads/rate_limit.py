"""Limits the bytes that a broker reads from remote storage
(`remote.log.manager.fetch.max.bytes.per.second`, KIP-956).
"""

import math
import time
from collections.abc import Callable
from typing import Final

from aquifer_core.errors import ErrorReason, QuotaExceededError
from aquifer_core.runtime.limits import TokenBucket

from aquifer_broker.tiering.reads.fetch_paths import FetchedRecords, FetchPath
from aquifer_broker.tiering.reads.remote_fetch import RemoteFetch

_WINDOW_S: Final = 11.0
"""Kafka's default quota window: the most unused time that a later burst makes up for."""
_MAX_THROTTLE_MS: Final = 500
"""The longest throttle. A throttled client also holds back its reads of local partitions, and must
notice a raised limit.
"""


class RateLimitedFetchPath:
    """A `FetchPath` that refuses reads while earlier ones are not paid off. It starts without a limit."""

    def __init__(self, path: FetchPath, *, now_s: Callable[[], float] = time.monotonic) -> None:
        self._path = path
        self._bucket = TokenBucket(None, burst_s=_WINDOW_S, now_s=now_s)

    def set_rate(self, bytes_per_second: int | None) -> None:
        """Changes the rate, also for the bytes that are not paid off yet. None removes the limit."""
        self._bucket.set_rate(bytes_per_second)

    def allows_read_ahead(self, size_bytes: int) -> bool:
        """Whether bytes that nobody has asked for yet would delay other reads by a second at most."""
        rate = self._bucket.rate
        return rate is None or (size_bytes <= rate and not self._bucket.delay_s())

    async def fetch(self, request: RemoteFetch, deadline_s: float) -> FetchedRecords:
        bucket = self._bucket
        if bucket.rate is None:
            return await self._path.fetch(request, deadline_s)
        if wait_s := bucket.delay_s():
            raise QuotaExceededError(
                f"remote reads exceed remote.log.manager.fetch.max.bytes.per.second={bucket.rate}",
                reason=ErrorReason.FETCH_QUOTA,
                retry_after_ms=min(math.ceil(wait_s * 1000), _MAX_THROTTLE_MS),
            )
        # Charged first, or concurrent reads would all pass.
        bucket.take(request.max_bytes)
        used_bytes = 0
        try:
            records = await self._path.fetch(request, deadline_s)
            used_bytes = records.size_bytes
            return records
        finally:
            bucket.take(used_bytes - request.max_bytes)
