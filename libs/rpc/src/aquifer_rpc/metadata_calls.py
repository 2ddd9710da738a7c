"""Batches and bounds the calls that Kafka clients make a broker send to the metadata service.

Calls that a lease depends on do not pass through here, so they never wait behind those.
"""

import asyncio
import contextvars
import time
from collections import deque
from typing import Any, Final, NamedTuple

from aquifer.metadata.v1 import write_batch_service_pb2 as pb
from aquifer.metadata.v1.write_batch_service_pb2_grpc import WriteBatchServiceStub
from aquifer_core.bounds.services import BATCHED_WRITES
from aquifer_core.runtime.recent_waits import RecentWaits
from aquifer_core.upgrade.level import ClusterLevel
from google.rpc import status_pb2  # type: ignore[import-untyped]

from aquifer_rpc.channel import Channel
from aquifer_rpc.client.call_limit import CallLimit, waited_too_long
from aquifer_rpc.client.calls import call_unary
from aquifer_rpc.errors import from_status

DEADLINE_S: Final = 5.0
_MAX_WAIT_S: Final = 5.0
_MAX_CHANGE_WAIT_S: Final = 30.0
_MAX_SINGLE_CALLS: Final = 8
_MAX_CHANGES: Final = 16
_MAX_BATCH_CALLS: Final = 4
_MAX_WRITE_BYTES: Final = 32 << 10
_MAX_BATCH_BYTES: Final = 256 << 10
_OVERLAP_S: Final = 0.02
"""A batch starts beside a running one only this long after it. Sooner, it would mostly make both smaller."""


class MetadataCalls:
    """The queues of one broker. Each serves in order of arrival, and a deadline counts from when its call starts.

    Attributes:
        singles: For reads, and for the writes that are not batched.
        changes: For rare changes, which may wait for the bucket.
        level: The cluster level, which the owner takes from the service's responses.
        waits: The time from a batched write's arrival to its result.
    """

    def __init__(self, channel: Channel) -> None:
        self.singles: Final = CallLimit(_MAX_SINGLE_CALLS, max_wait_s=_MAX_WAIT_S)
        self.changes: Final = CallLimit(_MAX_CHANGES, max_wait_s=_MAX_CHANGE_WAIT_S)
        self.level = 0
        self.waits: Final = RecentWaits()
        method = WriteBatchServiceStub(channel).WriteBatch
        self._quick = _Batches(method, self.waits, may_wait=False)
        self._patient = _Batches(method, RecentWaits(), may_wait=True)

    async def write(
        self, kind: str, request: Any, method: Any, *, deadline_s: float = DEADLINE_S
    ) -> Any:
        """Makes a write together with others, or through its own `method` if it is large or the service may be too old.

        Args:
            kind: The request's field in `Write`.

        Returns:
            The response of `method`, or None if that is empty.
        """
        size_bytes = request.ByteSize()
        if size_bytes > _MAX_WRITE_BYTES or not ClusterLevel.known(self.level).batches_writes:
            return await call_unary(method, request, deadline_s=deadline_s)
        write = pb.Write(**{kind: request})
        result = await self._quick.submit(write, size_bytes)
        if result.must_wait:
            result = await self._patient.submit(write, size_bytes)
        if result.error:
            raise from_status(status_pb2.Status.FromString(result.error))
        return getattr(result, kind, None)


class _Waiting(NamedTuple):
    write: pb.Write
    size_bytes: int
    arrived_s: float
    context: contextvars.Context
    result: asyncio.Future[pb.WriteResult]


class _Batches:
    """Sends a lone write at once, and otherwise whatever has gathered meanwhile.

    Unlike in a `RequestBatcher`, each call has a task of its own. A caller that gives up would otherwise interrupt the others'
    writes, and a transaction's write cannot simply be repeated.
    """

    def __init__(self, method: Any, waits: RecentWaits, *, may_wait: bool) -> None:
        self._method = method
        self._waits = waits
        self._may_wait = may_wait
        self._waiting: deque[_Waiting] = deque()
        self._calls: set[asyncio.Task[None]] = set()
        self._started_s = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def submit(self, write: pb.Write, size_bytes: int) -> asyncio.Future[pb.WriteResult]:
        """Queues a write. If its result is cancelled before it is sent, it never is."""
        result: asyncio.Future[pb.WriteResult] = asyncio.get_running_loop().create_future()
        context = contextvars.copy_context()
        self._waiting.append(_Waiting(write, size_bytes, time.monotonic(), context, result))
        if not (self._timer and self._calls):
            self._start_if_due()
        return result

    def _start_if_due(self) -> None:
        if self._timer:
            self._timer.cancel()
            self._timer = None
        if not self._waiting or len(self._calls) >= _MAX_BATCH_CALLS:
            return
        loop, now_s = asyncio.get_running_loop(), time.monotonic()
        if self._calls and (left_s := self._started_s + _OVERLAP_S - now_s) > 0:
            self._timer = loop.call_later(max(left_s, 0.001), self._start_if_due)
            return
        self._started_s = now_s
        # The call belongs to the trace of its first write.
        call = loop.create_task(self._send(), context=self._waiting[0].context)
        self._calls.add(call)
        call.add_done_callback(self._ended)

    def _ended(self, call: asyncio.Task[None]) -> None:
        self._calls.discard(call)
        self._start_if_due()

    async def _send(self) -> None:
        batch = self._take()
        self._start_if_due()
        if not batch:
            return
        request = pb.WriteBatchRequest(
            writes=[each.write for each in batch], may_wait=self._may_wait
        )
        try:
            response = await call_unary(self._method, request, deadline_s=DEADLINE_S)
            for each, result in zip(batch, response.results, strict=True):
                if not each.result.done():
                    each.result.set_result(result)
        except Exception as error:
            for each in batch:
                if not each.result.done():
                    each.result.set_exception(error)
        finally:
            for each in batch:
                each.result.cancel()  # It has no effect unless this task was cancelled.
        self._waits.note(time.monotonic() - batch[0].arrived_s)

    def _take(self) -> list[_Waiting]:
        batch: list[_Waiting] = []
        size_bytes, oldest_s = 0, time.monotonic() - _MAX_WAIT_S
        while self._waiting and len(batch) < BATCHED_WRITES.most and size_bytes < _MAX_BATCH_BYTES:
            if (each := self._waiting.popleft()).result.done():
                continue
            if each.arrived_s < oldest_s:
                each.result.set_exception(waited_too_long(_MAX_WAIT_S))
            else:
                batch.append(each)
                size_bytes += each.size_bytes
        return batch
