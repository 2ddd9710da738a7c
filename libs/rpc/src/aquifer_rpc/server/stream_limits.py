"""Bounds the number of open streams, and how long a streaming caller may keep its handler waiting."""

import asyncio
import time
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final, Self

from aquifer_core.bounds import services as bounds
from aquifer_core.bounds.bound import Bound
from aquifer_core.errors import DeadlineExceededError, ErrorReason, RemoteStorageUnavailableError

from aquifer_rpc.server.request_limits import check_elements

_MANAGER: Final = "/aquifer.manager.v1.RemoteLogManagerService/"
_OPEN_STREAMS: Final[Mapping[str, Bound]] = {
    # Each of them compares all partitions every second.
    f"{_MANAGER}WatchPartitions": bounds.PARTITION_WATCHES,
    "/aquifer.metadata.v1.RemoteLogMetadataService/WatchPartition": bounds.REPLICA_WATCHES,
}
_REFUSAL_KEPT_S: Final = 15.0
"""Several times the backoff of a caller that keeps trying."""
READ_WITHOUT_PAUSE: Final = frozenset({f"{_MANAGER}Fetch"})
"""Streams whose callers must keep reading, because each stream holds one of a few slots.

The callers of other streams may read as slowly as their deadline allows.
"""


class OpenStreams:
    """Counts the open streams of one method, so that those of another method cannot crowd them out."""

    def __init__(self, method: str) -> None:
        self._bound = _OPEN_STREAMS.get(method, bounds.OPEN_STREAMS)
        self._count = 0
        self._refused_s = float("-inf")

    @property
    def refusal(self) -> str:
        """The error of a stream that was refused in the last seconds; empty if none was."""
        is_recent = time.monotonic() - self._refused_s < _REFUSAL_KEPT_S
        return self._bound.refusal(self._bound.most + 1).message if is_recent else ""

    @contextmanager
    def one_more(self) -> Iterator[None]:
        """Counts a stream during the block; raises `RemoteStorageUnavailableError` past the limit."""
        if self._count >= self._bound.most:
            self._refused_s = time.monotonic()
            raise busy(self._bound, self._count + 1)
        self._count += 1
        try:
            yield
        finally:
            self._count -= 1


def busy(bound: Bound, amount: int) -> RemoteStorageUnavailableError:
    """The retriable error for a limit that all callers share."""
    refusal = bound.refusal(amount)
    return RemoteStorageUnavailableError(
        refusal.message,
        reason=ErrorReason.NOT_READY,
        metadata=refusal.metadata,
        retry_after_ms=1000,
    )


async def unless_stalled[T](step: Awaitable[T]) -> T:
    """Awaits a stream's read or write, and raises `DeadlineExceededError` if the caller stalls it."""
    bound = bounds.STREAM_STALL
    try:
        async with asyncio.timeout(bound.most):
            return await step
    except TimeoutError:
        raise DeadlineExceededError(
            f"{bound.name}: the limit of {bound.most} {bound.unit} has passed. {bound.remedy}",
            metadata={"limit": bound.name},
        ) from None


class TimelyRequests:
    """A stream of requests that fails when its sender stalls, or at a request with too many elements."""

    def __init__(self, requests: AsyncIterable[Any]) -> None:
        self._source = requests
        self._requests: AsyncIterator[Any] | None = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        if self._requests is None:  # gRPC warns of an iterator that is made but never used
            self._requests = aiter(self._source)
        request = await unless_stalled(anext(self._requests))
        check_elements(request)
        return request
