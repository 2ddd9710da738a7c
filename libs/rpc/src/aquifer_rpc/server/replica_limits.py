"""Confines read replicas, so that a backfill takes nothing from the cluster that it reads."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from contextvars import ContextVar
from typing import Any, Final

from aquifer_core.errors import ErrorReason, PermissionDeniedError, QuotaExceededError
from aquifer_core.runtime.limits import TokenBucket

from aquifer_rpc.auth.identities import Role
from aquifer_rpc.auth.rules import DENIED, RULES
from aquifer_rpc.context_variables import set_within
from aquifer_rpc.settings import GrpcServerSettings

_SERVES_READ_REPLICA: Final[ContextVar[bool]] = ContextVar("aquifer_serves_replica", default=False)
_RECORD_STREAMS: Final = ("/FetchRecords", "/Fetch")
_MAX_WAIT_S: Final = 1.0
_PAUSE_MS: Final = 500
# A read that is shorter than its reservation ends the wait of the next one early.
_RECHECK_S: Final = 0.02
# Not `retry_after_ms`, with which the RPC client would repeat the call out of turn, and at a
# process that has not cached the segment.
_PAUSE_KEY: Final = "replicaPauseMs"

Sending = Callable[[Any], Awaitable[None]]
"""Is awaited before each message of a stream."""


def serves_read_replica() -> bool:
    """Whether the caller of the current RPC is a read replica."""
    return _SERVES_READ_REPLICA.get()


def replica_pause_s(error: BaseException | None) -> float | None:
    """Returns how long to pause after the limit of read replicas has refused a read; None for any other error."""
    if isinstance(error, QuotaExceededError) and _PAUSE_KEY in error.metadata:
        return int(error.metadata[_PAUSE_KEY]) / 1000
    return None


class ReadReplicaLimits:
    """One share of a server for all read replicas together.

    A read of records waits for the rate before it begins, and is then sent at full speed, so the
    limit never breaks one off. Other streams are small, and readers depend on them. They count
    towards the rate, but do not wait for records.
    """

    def __init__(
        self, settings: GrpcServerSettings, *, now_s: Callable[[], float] = time.monotonic
    ) -> None:
        self._calls = asyncio.Semaphore(settings.replica_max_rpcs)
        self._rate = settings.replica_max_bytes_per_second
        self._all_bytes = TokenBucket(self._rate, now_s=now_s)
        self._other_bytes = TokenBucket(self._rate, now_s=now_s)
        self._queue = asyncio.Lock()
        self._queued_bytes = 0

    @asynccontextmanager
    async def admitted(self, method: str) -> AsyncIterator[None]:
        """Holds a slot during a read replica's call. The role's rules apply even on a server without authorization.

        Raises:
            PermissionDeniedError: The RPC is not one of the reads that a read replica needs.
        """
        if Role.REPLICA not in RULES.get(method, DENIED).roles:
            raise PermissionDeniedError(
                f"a read replica may not call {method.rpartition('/')[2]}; it only reads its source"
            )
        async with self._calls:
            with set_within(_SERVES_READ_REPLICA, True):
                yield

    @asynccontextmanager
    async def streaming(self, method: str, request: Any) -> AsyncIterator[Sending]:
        """Applies the rate to a stream of responses.

        Raises:
            QuotaExceededError: A read of records would wait for more than a second; see `replica_pause_s`.
        """
        if not method.endswith(_RECORD_STREAMS):
            yield self.sending
            return
        unused_bytes = max(0, request.max_bytes)
        if hasattr(request, "metadata"):
            unused_bytes = min(unused_bytes, max(0, request.metadata.segment_size_bytes))
        await self._reserve(unused_bytes)

        async def count(message: Any) -> None:
            nonlocal unused_bytes
            size_bytes = _size_bytes(message)
            self._all_bytes.take(max(0, size_bytes - unused_bytes))
            unused_bytes = max(0, unused_bytes - size_bytes)

        try:
            yield count
        finally:
            self._all_bytes.take(-unused_bytes)

    async def sending(self, message: Any) -> None:
        """Waits until the rate allows a message of a stream without records."""
        delay_s, size_bytes = self._other_bytes.delay_s(), _size_bytes(message)
        self._other_bytes.take(size_bytes)
        self._all_bytes.take(size_bytes)
        if delay_s:
            await asyncio.sleep(delay_s)

    async def _reserve(self, size_bytes: int) -> None:
        wait_s = self._all_bytes.delay_s() + self._queued_bytes / self._rate
        if wait_s > _MAX_WAIT_S:
            raise QuotaExceededError(
                f"read replicas exceed GRPC__REPLICA_MAX_BYTES_PER_SECOND={self._rate}",
                reason=ErrorReason.FETCH_QUOTA,
                metadata={_PAUSE_KEY: str(_PAUSE_MS)},
            )
        self._queued_bytes += size_bytes
        try:
            async with self._queue:
                while delay_s := self._all_bytes.delay_s():  # noqa: ASYNC110
                    await asyncio.sleep(min(delay_s, _RECHECK_S))
                self._all_bytes.take(size_bytes)
        finally:
            self._queued_bytes -= size_bytes


def _size_bytes(message: Any) -> int:
    return len(message) if type(message) is bytes else int(message.ByteSize())
