"""Client of the batch coordinator that owns a shard."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from itertools import chain
from math import inf
from typing import Final, Self

from aquifer.coordinator.v1 import batch_coordinator_service_pb2 as pb
from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.errors import (
    AquiferError,
    DeadlineExceededError,
    NotLeaderError,
    UnavailableError,
)
from aquifer_core.journal.commits import Commit, EndRequest, Result, decode_results, encode_commits
from aquifer_core.journal.following import Position, Update, decode_updates, encode_positions
from aquifer_core.journal.logs import LogKey
from aquifer_core.journal.store import JournalStore
from aquifer_core.runtime.gathered import RequestBatcher
from aquifer_rpc.channel import connect
from aquifer_rpc.client.call_batches import CallBatches
from aquifer_rpc.client.identity import ClusterIdentity
from aquifer_rpc.settings import GrpcClientSettings

from aquifer_client.services.calls import Unary
from aquifer_client.services.coordinator import CoordinatorServiceClient

_DEADLINE_S: Final = 5.0
_OVERDUE_S: Final = 1.0
_LOOKUP_PAUSE_S: Final = 0.5
_MIRROR_WAIT_S: Final = 2.0
_MAX_WAITING: Final = 100_000


class CoordinatorClient:
    """Calls a shard's coordinator, once per call, and looks the owner up again after a failure.

    An async context manager.

    It also does so while a call is overdue, and fails that call once the shard has another owner.

    Raises from every call:
        UnavailableError: No coordinator serves the shard now, or it did not respond; the outcome is unknown.
    """

    def __init__(self, shard: int, store: JournalStore, settings: GrpcClientSettings) -> None:
        self._shard = shard
        self._store = store
        self._settings = settings
        self._identity = ClusterIdentity.current()
        self._lookups: RequestBatcher[None, None] = RequestBatcher(
            self._look_up, most_together=_MAX_WAITING
        )
        self._markers = CallBatches(self._write_markers)
        self._is_current = False
        self._address = ""
        self._owner: CoordinatorServiceClient | None = None
        self._failed_s = -inf
        self._overdue: set[object] = set()
        self._watch: asyncio.Task[None] | None = None

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._overdue.clear()
        if self._watch is not None:
            self._watch.cancel()
            await asyncio.wait([self._watch])
        if self._owner is not None:
            await self._owner.channel.close()

    @property
    def is_troubled(self) -> bool:
        """Whether a call is overdue, or has just failed."""
        return bool(self._overdue) or time.monotonic() - self._failed_s < 2 * _OVERDUE_S

    async def commit(self, commits: Sequence[Commit], ids: Mapping[int, str]) -> list[Result]:
        """Has the coordinator assign offsets to batches. `ids` has the transactional ids by producer id."""
        request = pb.CommitBatchesRequest(
            shard=self._shard, commits=encode_commits(commits), transactional_ids=ids
        )
        response = await self._call(lambda owner: _send(owner.commit_batches, request))
        return decode_results(response.results)

    async def end_transaction(
        self, keys: Sequence[LogKey], end: EndRequest, other_logs: Sequence[tuple[LogKey, int]] = ()
    ) -> list[Result]:
        """Has the coordinator write a transaction's markers to the given logs.

        `other_logs` has the mirrored end of each of its logs in other shards.
        """
        others = (pb.LogEnd(key=key, end_offset=offset) for key, offset in other_logs)
        request = pb.WriteMarkersRequest(
            shard=self._shard, keys=keys, other_logs=others, **end._asdict()
        )
        return decode_results((await self._markers.submit(request)).results)

    async def _write_markers(
        self, requests: Sequence[pb.WriteMarkersRequest]
    ) -> list[pb.WriteMarkersResponse]:
        """Never repeats a request, because the first might still arrive and end the producer's next transaction."""
        request, *further = requests
        request.further.extend(further)
        response = await self._call(lambda owner: _send(owner.write_markers, request))
        ignored = further[len(response.further) :]
        singly = await gather_all(self._write_markers([each]) for each in ignored)
        return [response, *response.further, *chain.from_iterable(singly)]

    async def follow(
        self,
        session: int,
        positions: Collection[Position],
        forgotten: Collection[LogKey],
        *,
        opens: bool,
        max_wait_s: float,
    ) -> list[Update]:
        """Returns the updates that the session's followed logs lack.

        Also raises `ConcurrentUpdateError` if the session is unknown.
        """
        request = pb.FollowLogsRequest(
            shard=self._shard,
            session=session,
            opens=opens,
            positions=encode_positions(positions),
            forgotten=forgotten,
            max_wait_ms=int(max_wait_s * 1000),
        )
        # A stream's caller is identified only at its start. A new owner knows no session, so
        # opening one is checked again.
        is_poll = max_wait_s > 0 and not opens
        response = await self._call(
            lambda owner: (
                self._poll(owner, request)
                if is_poll
                else _send(owner.follow_logs, request, max_wait_s)
            ),
            max_wait_s,
        )
        return decode_updates(response.updates)

    async def sync(
        self, keys: Sequence[LogKey], *, mirrored: bool = False, paced: bool = False
    ) -> Sequence[int]:
        """Returns end offsets that are no lower than any acknowledged one, and -1 for an unknown log."""
        request = pb.SyncLogsRequest(shard=self._shard, keys=keys, mirrored=mirrored, paced=paced)
        wait_s = _MIRROR_WAIT_S if mirrored else 0
        response = await self._call(lambda owner: _send(owner.sync_logs, request), wait_s)
        return list(response.end_offsets)

    async def _poll(
        self, owner: CoordinatorServiceClient, request: pb.FollowLogsRequest
    ) -> pb.FollowLogsResponse:
        """Sends a request on a stream, and as a call of its own if that gives no response."""
        wait_s = request.max_wait_ms / 1000
        polled = await owner.poll_logs.send(
            pb.PollLogsRequest(request=request), _DEADLINE_S + wait_s
        )
        if polled is not None:
            return polled.response
        return await _send(owner.follow_logs, request, wait_s)

    async def _call[Response](
        self, send: Callable[[CoordinatorServiceClient], Awaitable[Response]], wait_s: float = 0
    ) -> Response:
        timer = asyncio.get_running_loop().call_later(wait_s + _OVERDUE_S, self._note_overdue, send)
        try:
            return await send(await self._current_owner())
        except (NotLeaderError, UnavailableError, DeadlineExceededError) as error:
            self._is_current, self._failed_s = False, time.monotonic()
            raise UnavailableError(f"the batch coordinator is unavailable: {error}") from error
        finally:
            timer.cancel()
            self._overdue.discard(send)

    def _note_overdue(self, call: object) -> None:
        self._overdue.add(call)
        if self._watch is None or self._watch.done():
            self._watch = asyncio.create_task(self._watch_owner())

    async def _watch_owner(self) -> None:
        while self._overdue:
            with suppress(AquiferError):
                await self._connect()
            await asyncio.sleep(_LOOKUP_PAUSE_S)

    async def _current_owner(self) -> CoordinatorServiceClient:
        if not self._is_current:
            await self._lookups.answer(None)
        assert self._owner is not None
        return self._owner

    async def _look_up(self, callers: Sequence[None]) -> Sequence[None]:
        """Finds the shard's owner and connects.

        Callers share a lookup, so they do not wait for one failure after another.
        """
        if not self._is_current:
            await self._connect()
            self._is_current = True
        return callers

    async def _connect(self) -> None:
        shards = (await self._store.describe()).shards
        address = next((shard.address for shard in shards if shard.shard == self._shard), "")
        if not address:
            raise UnavailableError(
                f"no coordinator owns shard {self._shard}; start aquifer-coordinator"
            )
        if address != self._address:
            previous = self._owner
            channel = connect(address, settings=self._settings, identity=self._identity)
            self._address, self._owner = address, CoordinatorServiceClient(channel)
            if previous is not None:
                await previous.channel.close()


def _send[Request, Response](
    call: Unary[..., Request, Response], request: Request, wait_s: float = 0
) -> Awaitable[Response]:
    return call.within(_DEADLINE_S + wait_s).send(request)
