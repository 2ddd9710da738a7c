"""Limits the calls of read replicas, so that their backfills do not slow the cluster that they read.

A read replica is another cluster that serves this cluster's tiered records read-only.
"""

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
# The pause is not sent as `retry_after_ms`, because the RPC client would then repeat the call out
# of turn, and at a process that has not cached the segment.
_PAUSE_KEY: Final = "replicaPauseMs"

Sending = Callable[[Any], Awaitable[None]]
"""A callback that is awaited with each message of a stream, before the message is sent."""


def serves_read_replica() -> bool:
    """Whether the caller of the current RPC is a read replica."""
    return _SERVES_READ_REPLICA.get()


def replica_pause_s(error: BaseException | None) -> float | None:
    """Returns how long to pause after the limit of read replicas has refused a read; None for any other error."""
    if isinstance(error, QuotaExceededError) and _PAUSE_KEY in error.metadata:
        return int(error.metadata[_PAUSE_KEY]) / 1000
    return None


class ReadReplicaLimits:
    """The limits on concurrent calls and on bytes per second that all read replicas share at a server.

    A read of records reserves its bytes and waits for the rate before it begins. It is then sent at
    full speed, so the limit never breaks a read off. Other streams are small, and readers depend on
    them. Their bytes count towards the total (`_all_bytes`), but they wait only for one another
    (`_other_bytes`), never behind records.
    """

    def __init__(
        self, settings: GrpcServerSettings, *, now_s: Callable[[], float] = time.monotonic
    ) -> None:
        self._calls = asyncio.Semaphore(settings.replica_max_rpcs)
        self._rate = settings.replica_max_bytes_per_second
        self._all_bytes = TokenBucket(self._rate, now_s=now_s)
        self._other_bytes = TokenBucket(self._rate, now_s=now_s)
        self._queue = asyncio.Lock()  # Reads of records wait here, in order, for the rate.
        self._queued_bytes = 0  # The bytes that the waiting reads will reserve.

    @asynccontextmanager
    async def admitted(self, method: str) -> AsyncIterator[None]:
        """Holds one of the call slots during a read replica's call.

        Only the RPCs of the replica role are admitted, even on a server without authorization.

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
        """Applies the rate to a stream of responses, and yields the callback to await before each message.

        A read of records first reserves the most bytes that it can return. Bytes beyond the
        reservation are charged as they are sent, and unused bytes are refunded at the end.

        Raises:
            QuotaExceededError: A read of records would wait for more than a second.
                `replica_pause_s` reads from the error how long to pause.
        """
        if not method.endswith(_RECORD_STREAMS):
            yield self.sending
            return
        unused_bytes = max(0, request.max_bytes)
        if hasattr(request, "metadata"):  # A read of one segment cannot exceed the segment's size.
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
            self._all_bytes.take(-unused_bytes)  # A negative amount is a refund.

    async def sending(self, message: Any) -> None:
        """Waits until the rate allows a message of a stream without records."""
        delay_s, size_bytes = self._other_bytes.delay_s(), _size_bytes(message)
        self._other_bytes.take(size_bytes)
        self._all_bytes.take(size_bytes)
        if delay_s:
            await asyncio.sleep(delay_s)

    async def _reserve(self, size_bytes: int) -> None:
        """Waits behind earlier reads until the rate allows another, and charges `size_bytes` for it.

        Raises:
            QuotaExceededError: The expected wait is longer than `_MAX_WAIT_S`.
        """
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
                # Sleep in short steps, because a refund from an earlier read can shorten the wait.
                while delay_s := self._all_bytes.delay_s():  # noqa: ASYNC110
                    await asyncio.sleep(min(delay_s, _RECHECK_S))
                self._all_bytes.take(size_bytes)
        finally:
            self._queued_bytes -= size_bytes


def _size_bytes(message: Any) -> int:
    return len(message) if type(message) is bytes else int(message.ByteSize())
