"""Direct and manager-proxied paths of a remote fetch (`aquifer.remote.fetch.path`)."""

from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass, replace
from typing import Final, Protocol

from aquifer_core.capabilities.segment_run import bytes_left
from aquifer_core.errors import InternalError, RemoteResourceNotFoundError
from aquifer_core.ports import RemoteStorageManager
from aquifer_core.remote_log.fetch_plan import FetchPlan
from aquifer_core.remote_log.lineage import batches_until
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_rpc.telemetry import semconv
from aquifer_rpc.telemetry.topic_labels import TOPIC_LABELS
from opentelemetry import metrics

from aquifer_broker.tiering.manager.client import ManagerClient
from aquifer_broker.tiering.reads.planned_runs import PlannedRuns
from aquifer_broker.tiering.reads.remote_fetch import RemoteFetch, following

_FETCHED: Final = metrics.get_meter("aquifer_broker").create_counter(
    **semconv.FETCH_BYTES.arguments
)
_BY_EARLIER_PLAN: Final = metrics.get_meter("aquifer_broker").create_counter(
    **semconv.FETCH_REQUESTS.arguments
)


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
    """The manager plans, reads and streams: one connection, one more hop for the bytes."""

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
        if plan.segment is not None:
            # A manager of an earlier release reads to the segment's end.
            pieces = await _in_lineage(request, plan.segment, plan.fetch_offset, pieces)
        return FetchedRecords(plan=plan, pieces=pieces)


class DirectFetchPath:
    """The manager plans, the broker reads from the RemoteStorageManager itself: one hop less for the bytes."""

    def __init__(self, manager: ManagerClient, storage: RemoteStorageManager) -> None:
        self._manager = manager
        self._storage = storage
        self._runs = PlannedRuns()

    async def fetch(self, request: RemoteFetch, deadline_s: float) -> FetchedRecords:
        """See `FetchPath`. A gap at a segment's end is skipped: then the plan is the next segment's."""
        wanted = request
        while True:
            plan, pieces = await self._read(wanted, deadline_s)
            if plan.segment is None:
                return FetchedRecords(plan=plan, pieces=())
            if pieces or not await self._is_gap(plan.segment, plan, request):
                size_bytes = sum(map(len, pieces))
                _FETCHED.add(size_bytes, TOPIC_LABELS[request.topic_id_partition.topic])
                return FetchedRecords(plan=plan, pieces=pieces)
            behind = following(request, request.last_offset_of(plan.segment, plan.fetch_offset) + 1)
            if behind is None:
                return FetchedRecords(plan=replace(plan, segment=None), pieces=())
            wanted = behind

    async def _read(
        self, request: RemoteFetch, deadline_s: float
    ) -> tuple[FetchPlan, list[bytes | memoryview]]:
        plan = self._runs.plan(request)
        if plan is None:
            plan = await self._planned(request, deadline_s)
        else:  # the manager counts those it plans
            _BY_EARLIER_PLAN.add(1, TOPIC_LABELS[request.topic_id_partition.topic])
        if plan.segment is None:
            return plan, []
        try:
            return await self._read_by(plan, plan.segment, request)
        except RemoteResourceNotFoundError:
            # Deleted since it was planned: metadata may know another copy.
            self._runs.forget(request.topic_id_partition)
            plan = await self._planned(request, deadline_s, fresh=True)
        if plan.segment is None:
            return plan, []
        return await self._read_by(plan, plan.segment, request)

    async def _read_by(
        self, plan: FetchPlan, segment: RemoteLogSegmentMetadata, request: RemoteFetch
    ) -> tuple[FetchPlan, list[bytes | memoryview]]:
        """Reads to the segment's end if little would remain, which saves a request.

        Not for single-use plans: their aborted transactions and quota cover only the planned bytes.
        """
        if plan.reusable and bytes_left(segment, plan.fetch_offset) <= request.rest_bytes:
            plan = replace(plan, max_bytes=request.most_bytes)
        return plan, await self._records(segment, plan, request)

    async def _planned(
        self, request: RemoteFetch, deadline_s: float, *, fresh: bool = False
    ) -> FetchPlan:
        until_s = self._runs.begin()
        plan = await self._manager.plan_fetch(
            request, deadline_s, reach_bytes=self._runs.reach_bytes(request), fresh=fresh
        )
        self._runs.keep(request, plan, until_s)
        return plan

    async def _records(
        self, segment: RemoteLogSegmentMetadata, plan: FetchPlan, request: RemoteFetch
    ) -> list[bytes | memoryview]:
        records = self._storage.fetch_records(
            segment,
            plan.fetch_offset,
            plan.max_bytes,
            min_one_batch=request.min_one_batch,
            next_segment=plan.next_segment,
        )
        pieces = [piece async for piece in records]
        return await _in_lineage(request, segment, plan.fetch_offset, pieces)

    async def _is_gap(
        self, segment: RemoteLogSegmentMetadata, plan: FetchPlan, request: RemoteFetch
    ) -> bool:
        """Distinguish "no batch is left in the segment" from "the first batch is larger than allowed"."""
        if request.min_one_batch:
            return True
        probe = replace(request, min_one_batch=True)
        return not await self._records(segment, replace(plan, max_bytes=1), probe)


async def _in_lineage(
    request: RemoteFetch,
    segment: RemoteLogSegmentMetadata,
    fetch_offset: int,
    pieces: list[bytes | memoryview],
) -> list[bytes | memoryview]:
    """The batches of a read without those that an unclean election gave up."""
    last_offset = request.last_offset_of(segment, fetch_offset)
    return pieces if last_offset == segment.end_offset else await pieces_until(pieces, last_offset)


async def pieces_until(
    pieces: Sequence[bytes | memoryview], last_offset: int
) -> list[bytes | memoryview]:
    """The batches of a read that end at or below an offset."""

    async def stream() -> AsyncIterator[bytes | memoryview]:
        for piece in pieces:
            yield piece

    return [piece async for piece in batches_until(stream(), last_offset)]
