"""Direct and manager-proxied paths of a remote fetch (`aquifer.remote.fetch.path`).

On both paths the manager makes a *plan*, which says which remote segment to read and how much.

The direct path is the default, because relaying the bytes through the manager costs CPU time and
does not isolate brokers from storage, to which they upload. If aborted transactions cannot matter
and no fetch quota applies, a plan is *reusable* for several reads. It is then valid only with the
lineage and the local log start that the broker had before it asked, and is dropped when a planned
segment has been deleted.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass, replace
from typing import Final, Protocol

from aquifer_core.capabilities.segment_run import bytes_left
from aquifer_core.errors import InternalError, RemoteResourceNotFoundError
from aquifer_core.plan_reader import PlanReader
from aquifer_core.ports import RemoteStorageManager
from aquifer_core.remote_log.fetch_plan import FetchPlan
from aquifer_core.remote_log.lineage import batches_until
from aquifer_rpc.telemetry import semconv
from aquifer_rpc.telemetry.named_counters import NamedCounter
from opentelemetry import metrics

from aquifer_broker.tiering.manager.client import ManagerClient
from aquifer_broker.tiering.reads.planned_runs import PlannedRuns
from aquifer_broker.tiering.reads.remote_fetch import RemoteFetch, following

_FETCHED: Final = NamedCounter(metrics.get_meter("aquifer_broker"), semconv.FETCH_BYTES)
_BY_EARLIER_PLAN: Final = NamedCounter(metrics.get_meter("aquifer_broker"), semconv.FETCH_REQUESTS)


@dataclass(frozen=True, slots=True, kw_only=True)
class FetchedRecords:
    """A plan and the whole batches read with it."""

    plan: FetchPlan
    pieces: Sequence[bytes | memoryview]

    @property
    def size_bytes(self) -> int:
        """Bytes of all pieces."""
        return sum(map(len, self.pieces))


class FetchPath(Protocol):
    """A way to read the cold part of a log."""

    async def fetch(self, request: RemoteFetch, deadline_s: float) -> FetchedRecords:
        """Reads from one segment, up to where the request's lineage leaves it.

        Raises:
            OffsetOutOfRangeError, RemoteResourceNotFoundError, QuotaExceededError, UnavailableError, CorruptDataError.
        """
        ...


class ManagerFetchPath:
    """Has the manager plan, read and stream the records. That needs one connection, but the bytes take one more hop."""

    def __init__(self, manager: ManagerClient) -> None:
        self._manager = manager

    async def fetch(self, request: RemoteFetch, deadline_s: float) -> FetchedRecords:
        plan: FetchPlan | None = None
        pieces: list[bytes | memoryview] = []
        async with aclosing(self._manager.fetch(request, deadline_s)) as answers:
            async for answer in answers:
                if isinstance(answer, FetchPlan):
                    plan = answer
                else:
                    pieces.append(answer)
        if plan is None:
            raise InternalError("the manager's fetch response has no plan")
        return FetchedRecords(plan=plan, pieces=pieces)


class DirectFetchPath:
    """Has the manager plan a read, and reads the records from the RemoteStorageManager directly."""

    def __init__(self, manager: ManagerClient, storage: RemoteStorageManager) -> None:
        self._manager = manager
        self._storage = storage
        self._runs = PlannedRuns()

    async def fetch(self, request: RemoteFetch, deadline_s: float) -> FetchedRecords:
        """Reads records from one remote segment, and returns them with their plan.

        If the segment has no records from the fetch offset on, the read continues in the next
        segment, and the returned plan is that segment's. A plan without a segment means that
        nothing was read.
        """
        reader = PlanReader(
            storage=self._storage, lineage=request.epochs, min_one_batch=request.min_one_batch
        )
        wanted = request
        while True:
            read = await self._read(reader, wanted, deadline_s)
            if read.plan.segment is None:
                return read
            # An empty read is final if the segment has a next batch that was too large to return.
            # Otherwise the segment has no records left, and `next_offset` is the offset after it.
            next_offset = None if read.pieces else await reader.offset_after_gap(read.plan)
            if next_offset is None:
                _FETCHED.add(read.size_bytes, request.topic_id_partition.topic)
                return read
            if (after_gap := following(request, next_offset)) is None:  # The remote log ends here.
                return FetchedRecords(plan=replace(read.plan, segment=None), pieces=())
            wanted = after_gap

    async def _read(
        self, reader: PlanReader, request: RemoteFetch, deadline_s: float
    ) -> FetchedRecords:
        """Reads with a cached plan or a new one, and plans once more if the segment has been deleted."""
        plan = self._runs.plan(request)
        if plan is None:
            plan = await self._planned(request, deadline_s)
        else:
            # The manager counts the fetches that it plans, so the others are counted here.
            _BY_EARLIER_PLAN.add(1, request.topic_id_partition.topic)
        try:
            return await _read_plan(reader, plan, request)
        except RemoteResourceNotFoundError:
            # Deleted since it was planned: metadata may know another copy.
            self._runs.forget(request.topic_id_partition)
            plan = await self._planned(request, deadline_s, fresh=True)
        return await _read_plan(reader, plan, request)

    async def _planned(
        self, request: RemoteFetch, deadline_s: float, *, fresh: bool = False
    ) -> FetchPlan:
        """Asks the manager for a plan, and offers it to the cache of plans.

        `fresh` bypasses the manager's caches.
        """
        until_s = self._runs.begin()
        plan = await self._manager.plan_fetch(
            request, deadline_s, reach_bytes=self._runs.reach_bytes(request), fresh=fresh
        )
        self._runs.keep(request, plan, until_s)
        return plan


async def _read_plan(reader: PlanReader, plan: FetchPlan, request: RemoteFetch) -> FetchedRecords:
    """Reads the records of a plan.

    If little of the segment would remain, a reusable plan is extended to the segment's end, which
    saves a request. A single-use plan never is, because its aborted transactions and quota cover
    only the planned bytes.
    """
    if plan.segment is None:
        return FetchedRecords(plan=plan, pieces=())
    if plan.reusable and bytes_left(plan.segment, plan.fetch_offset) <= request.rest_bytes:
        plan = replace(plan, max_bytes=request.max_result_bytes)
    return FetchedRecords(plan=plan, pieces=[piece async for piece in reader.records(plan)])


async def pieces_until(
    pieces: Sequence[bytes | memoryview], last_offset: int
) -> list[bytes | memoryview]:
    """Returns the batches of a read that end at or below an offset."""

    async def stream() -> AsyncIterator[bytes | memoryview]:
        for piece in pieces:
            yield piece

    return [piece async for piece in batches_until(stream(), last_offset)]
