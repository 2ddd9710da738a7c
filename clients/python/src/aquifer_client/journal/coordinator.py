"""Client of the batch coordinator that owns a shard.

A shard is the coordinated partitions of one journal, and its *owner* is the coordinator that
assigns their offsets. The *mirror* is the copy of the journal in the bucket.
"""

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
    """Calls the coordinator that owns a shard, without retries. An async context manager.

    The client looks the owner up again after a failure, and repeatedly while a call is *overdue*,
    which means a second later than expected. If the shard has another owner, the client closes the
    old channel, which fails the overdue call.

    Raises from every call:
        UnavailableError: No coordinator serves the shard now, or it did not respond; the outcome is
            unknown.
    """

    def __init__(self, shard: int, store: JournalStore, settings: GrpcClientSettings) -> None:
        self._shard = shard
        self._store = store
        self._settings = settings
        self._identity = ClusterIdentity.current()
        self._lookups: RequestBatcher[None, None] = RequestBatcher(
            self._look_up, most_together=_MAX_WAITING
        )
        self._markers = CallBatches(self._write_markers)  # Joins concurrent requests into one call.
        self._is_owner_known = False  # If False, the next call looks the owner up first.
        self._address = ""  # The address to which `_owner` is connected.
        self._owner: CoordinatorServiceClient | None = None
        self._failed_s = -inf  # The monotonic time of the last failed call.
        self._overdue_calls: set[object] = set()
        # The task that keeps looking the owner up while any call is overdue.
        self._watch: asyncio.Task[None] | None = None

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._overdue_calls.clear()
        if self._watch is not None:
            self._watch.cancel()
            await asyncio.wait([self._watch])
        if self._owner is not None:
            await self._owner.channel.close()

    @property
    def is_troubled(self) -> bool:
        """Whether a call is overdue, or has just failed."""
        return bool(self._overdue_calls) or time.monotonic() - self._failed_s < 2 * _OVERDUE_S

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
        """Has the coordinator write a transaction's markers to the logs `keys`, and returns a result for each.

        Args:
            other_logs: The transaction's logs in other shards, each with the end offset up to which
                it is mirrored.
        """
        others = (pb.LogEnd(key=key, end_offset=offset) for key, offset in other_logs)
        request = pb.WriteMarkersRequest(
            shard=self._shard, keys=keys, other_logs=others, **end._asdict()
        )
        return decode_results((await self._markers.submit(request)).results)

    async def _write_markers(
        self, requests: Sequence[pb.WriteMarkersRequest]
    ) -> list[pb.WriteMarkersResponse]:
        """Sends the marker requests of several transactions in one call, and returns their responses in order.

        The first request carries the others in its field `further`. A coordinator of an earlier
        release ignores that field, so those requests are then sent singly.

        A failed request is never repeated, because the first attempt might still arrive and end the
        producer's next transaction.
        """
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
        """Reports how far a broker has followed some logs, and returns the updates that those logs lack.

        Args:
            session: The id under which the coordinator remembers the broker's logs and positions.
            positions: The positions that have changed.
            forgotten: The logs to stop following.
            opens: Whether this call starts the session.
            max_wait_s: The longest wait for an update.

        Raises:
            ConcurrentUpdateError: The coordinator does not know the session.
        """
        request = pb.FollowLogsRequest(
            shard=self._shard,
            session=session,
            opens=opens,
            positions=encode_positions(positions),
            forgotten=forgotten,
            max_wait_ms=int(max_wait_s * 1000),
        )
        # Long polls share one stream, and the server checks the caller's identity only when that
        # stream starts. A request that opens a session, as is needed with each new owner, therefore
        # goes as a separate call, so that the identity is checked again.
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
        """Returns each log's end offset, which is no lower than any acknowledged one; -1 for an unknown log.

        Args:
            mirrored: Also wait until the mirror has everything below these offsets.
            paced: Let the coordinator wait briefly for similar requests, so that they share an
                upload to the mirror.
        """
        request = pb.SyncLogsRequest(shard=self._shard, keys=keys, mirrored=mirrored, paced=paced)
        wait_s = _MIRROR_WAIT_S if mirrored else 0
        response = await self._call(lambda owner: _send(owner.sync_logs, request), wait_s)
        return list(response.end_offsets)

    async def _poll(
        self, owner: CoordinatorServiceClient, request: pb.FollowLogsRequest
    ) -> pb.FollowLogsResponse:
        """Sends a request on the shared polling stream, and as a separate call if the stream gives no response."""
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
        """Calls `send` with the client of the shard's owner, and returns the response.

        Args:
            wait_s: How long the coordinator may hold the request on purpose. The call is overdue
                `_OVERDUE_S` after that.
        """
        timer = asyncio.get_running_loop().call_later(wait_s + _OVERDUE_S, self._note_overdue, send)
        try:
            return await send(await self._current_owner())
        except (NotLeaderError, UnavailableError, DeadlineExceededError) as error:
            self._is_owner_known, self._failed_s = False, time.monotonic()
            raise UnavailableError(f"the batch coordinator is unavailable: {error}") from error
        finally:
            timer.cancel()
            self._overdue_calls.discard(send)

    def _note_overdue(self, call: object) -> None:
        self._overdue_calls.add(call)
        if self._watch is None or self._watch.done():
            self._watch = asyncio.create_task(self._watch_owner())

    async def _watch_owner(self) -> None:
        while self._overdue_calls:
            with suppress(AquiferError):
                await self._connect()
            await asyncio.sleep(_LOOKUP_PAUSE_S)

    async def _current_owner(self) -> CoordinatorServiceClient:
        if not self._is_owner_known:
            await self._lookups.answer(None)
        assert self._owner is not None
        return self._owner

    async def _look_up(self, callers: Sequence[None]) -> Sequence[None]:
        """Connects to the shard's owner unless it is known, on behalf of a batch of waiting callers.

        The callers share one lookup, so they do not wait for one failure after another. `callers`
        is returned because the batcher needs a result for each.
        """
        if not self._is_owner_known:
            await self._connect()
            self._is_owner_known = True
        return callers

    async def _connect(self) -> None:
        """Looks up the owner's address. If it has changed, connects to it and closes the previous channel."""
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
