"""Batches the log describe requests that tasks send to a broker.

Every run starts by describing its log. Requests made while a call is in flight are batched into the next one.
Each call also prefetches for tasks that are due soon and briefly caches the results, so calls scale with
brokers instead of partitions.

A prefetched result is used once, and only for an identical request; requests include the highest remote
offset, so they change after a copy. Any event that makes a task due early (a roll, a new log start, changed
settings, an operator) drops the partition's prefetched results.
"""

import asyncio
import contextvars
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

from aquifer_core.errors import ErrorReason, UnavailableError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.remote_log.local_log import LogChanges, LogDescription, LogQuery
from aquifer_core.segment import CopyResult, RemoteLogSegmentMetadata

from aquifer_manager.domain.ports import BrokerConnections, BrokerLogs

_CALLS_AHEAD: Final = 2
"""Maximum cached responses, as a number of full calls."""
_EVICTIONS_PER_LIFETIME: Final = 4

Expected = Callable[[str], Iterable[LogQuery]]


@dataclass(slots=True, kw_only=True)
class _Prefetched:
    """A response fetched ahead."""

    log: LogDescription | None
    fetched_s: float


@dataclass(slots=True, kw_only=True)
class _BrokerRequests:
    """Pending requests to one broker.

    Attributes:
        waiting: queued requests.
        ahead: prefetched results by partition.
        on_the_way: partitions with a prefetch in flight.
        dropped_s: when stale responses were last evicted.
    """

    waiting: list[tuple[LogQuery, asyncio.Future[LogDescription | None]]] = field(
        default_factory=list
    )
    ahead: dict[TopicIdPartition, dict[LogQuery, _Prefetched]] = field(default_factory=dict)
    on_the_way: set[TopicIdPartition] = field(default_factory=set)
    sender: asyncio.Task[None] | None = None
    dropped_s: float = float("-inf")


class BatchedBrokers:
    """Wraps `BrokerConnections` to batch single-log describes; other calls pass through.

    `asked` is the state for one broker: its `waiting` requests, its prefetched results (`ahead`),
    and the partitions whose prefetch is in flight (`on_the_way`).
    """

    def __init__(
        self, brokers: BrokerConnections, *, clock: Clock, keep_s: float = 1.0, max_logs: int = 500
    ) -> None:
        """A prefetched result is used for up to `keep_s`. One call describes at most `max_logs` logs."""
        self._brokers = brokers
        self._clock = clock
        self._keep_s = keep_s
        self._max_logs = max_logs
        self._asked: dict[str, _BrokerRequests] = {}  # The key is the broker's address.
        self._expected: Expected = lambda _: ()

    def expect(self, expected: Expected) -> None:
        """Set the source of a broker's upcoming requests, most urgent first.

        No more are taken than fit into a call.
        """
        self._expected = expected

    def logs_at(self, address: str) -> BrokerLogs:
        return _BatchedLogs(self, address, self._brokers.logs_at(address))

    def forget_answers(self, tip: TopicIdPartition) -> None:
        """Invalidates a partition's prefetched descriptions."""
        for asked in self._asked.values():
            asked.on_the_way.discard(tip)
            asked.ahead.pop(tip, None)

    async def forget(self, address: str) -> None:
        """Fails the pending requests to an address, and closes its connection."""
        await self._end(address)
        await self._brokers.forget(address)

    async def close(self) -> None:
        """End all pending requests; idempotent. Does not close the connections."""
        for address in list(self._asked):
            await self._end(address)

    async def _end(self, address: str) -> None:
        """Stops the task that sends to a broker, and fails the requests that wait for it."""
        asked = self._asked.pop(address, None)
        if asked is None or asked.sender is None:
            return
        asked.sender.cancel()
        await asyncio.gather(asked.sender, return_exceptions=True)
        # `_send_all` fails them itself, but not if it was cancelled before it started.
        _fail(asked.waiting, _connection_closed(address))

    async def describe(self, address: str, query: LogQuery) -> LogDescription | None:
        """Describes one log, from a fresh prefetched result or else in the broker's next batch.

        Returns None if the broker does not host the partition.
        """
        asked = self._asked.setdefault(address, _BrokerRequests())
        prefetched = self._take(asked, query)
        if (
            prefetched is not None
            and self._clock.monotonic_s() - prefetched.fetched_s <= self._keep_s
        ):
            return prefetched.log
        answer: asyncio.Future[LogDescription | None] = asyncio.get_running_loop().create_future()
        asked.waiting.append((query, answer))
        if asked.sender is None or asked.sender.done():
            # The sender serves many tasks, so it must not inherit this caller's context variables.
            asked.sender = asyncio.create_task(
                self._send_all(address, asked),
                name=f"describe logs at {address}",
                context=contextvars.Context(),
            )
        return await answer

    def _take(self, asked: _BrokerRequests, query: LogQuery) -> _Prefetched | None:
        """Removes and returns the prefetched result of a query, or None if there is none."""
        answers = asked.ahead.get(query.topic_id_partition)
        if answers is None:
            return None
        known = answers.pop(query, None)
        if not answers:
            del asked.ahead[query.topic_id_partition]
        return known

    async def _send_all(self, address: str, asked: _BrokerRequests) -> None:
        """Sends a broker's waiting requests, one batch at a time, until none is left."""
        try:
            await asyncio.sleep(0)  # let concurrent callers join the batch
            while asked.waiting:
                batch = asked.waiting[: self._max_logs]
                del asked.waiting[: self._max_logs]
                await self._send(address, asked, batch)
        finally:
            _fail(asked.waiting, _connection_closed(address))
            asked.waiting.clear()

    async def _send(
        self,
        address: str,
        asked: _BrokerRequests,
        batch: list[tuple[LogQuery, asyncio.Future[LogDescription | None]]],
    ) -> None:
        """Describes the logs of `batch` in one call, which also prefetches for upcoming tasks.

        Each request's future gets its result, or the call's error.
        """
        try:
            ahead = self._queries_to_prefetch(address, asked, batch)
            asked.on_the_way = {query.topic_id_partition for query in ahead}
            fetched_s = self._clock.monotonic_s()
            queries = [*(query for query, _ in batch), *ahead]
            logs = await self._brokers.logs_at(address).describe_logs(queries)
        except asyncio.CancelledError:
            _fail(batch, _connection_closed(address))
            raise
        except Exception as error:
            _fail(batch, error)
            return
        # `logs` has the results for `batch` first, and then those for `ahead`.
        for (_, answer), log in zip(batch, logs, strict=False):
            if not answer.done():
                answer.set_result(log)
        for query, log in zip(ahead, logs[len(batch) :], strict=False):
            tip = query.topic_id_partition
            # `forget_answers` may have invalidated the partition during the call.
            if tip in asked.on_the_way:
                asked.ahead.setdefault(tip, {})[query] = _Prefetched(log=log, fetched_s=fetched_s)

    def _queries_to_prefetch(
        self,
        address: str,
        asked: _BrokerRequests,
        batch: list[tuple[LogQuery, asyncio.Future[LogDescription | None]]],
    ) -> list[LogQuery]:
        """Returns the queries of upcoming tasks that should be sent along with `batch`.

        Queries that are in `batch` or already prefetched are left out. The result must fit both in
        the call and in the cache, which holds `_CALLS_AHEAD` full calls.
        """
        self._evict_stale(asked)
        cached_count = sum(map(len, asked.ahead.values()))
        room = min(self._max_logs - len(batch), self._max_logs * _CALLS_AHEAD - cached_count)
        if room <= 0:
            return []
        in_batch = {query for query, _ in batch}
        to_prefetch: dict[LogQuery, None] = {}
        for query in self._expected(address):
            if query not in in_batch and query not in asked.ahead.get(query.topic_id_partition, ()):
                to_prefetch[query] = None
            if len(to_prefetch) >= room:
                break
        return list(to_prefetch)

    def _evict_stale(self, asked: _BrokerRequests) -> None:
        """Evicts the prefetched results that are older than `keep_s`.

        This scans the whole cache, so it runs at most `_EVICTIONS_PER_LIFETIME` times per `keep_s`.
        """
        now_s = self._clock.monotonic_s()
        if now_s - asked.dropped_s < self._keep_s / _EVICTIONS_PER_LIFETIME:
            return
        asked.dropped_s = now_s
        fresh_by_partition: dict[TopicIdPartition, dict[LogQuery, _Prefetched]] = {}
        for tip, answers in asked.ahead.items():
            fresh = {
                query: prefetched
                for query, prefetched in answers.items()
                if now_s - prefetched.fetched_s <= self._keep_s
            }
            if fresh:
                fresh_by_partition[tip] = fresh
        asked.ahead = fresh_by_partition


class _BatchedLogs:
    """The logs of one broker; implements `BrokerLogs`."""

    def __init__(self, batches: BatchedBrokers, address: str, logs: BrokerLogs) -> None:
        self._batches = batches
        self._address = address
        self._logs = logs

    async def describe_logs(self, queries: Sequence[LogQuery]) -> list[LogDescription | None]:
        if len(queries) != 1:
            return await self._logs.describe_logs(queries)
        return [await self._batches.describe(self._address, queries[0])]

    async def log_changes(self, cursor: str) -> LogChanges:
        return await self._logs.log_changes(cursor)

    async def copy_segment(
        self,
        metadata: RemoteLogSegmentMetadata,
        leader_epoch: int,
        *,
        on_progress: Callable[[int], None] = lambda _: None,
    ) -> CopyResult:
        return await self._logs.copy_segment(metadata, leader_epoch, on_progress=on_progress)

    async def update_remote_log_offsets(
        self,
        topic_id_partition: TopicIdPartition,
        leader_epoch: int,
        *,
        log_start_offset: int | None = None,
        highest_remote_offset: int | None = None,
        latest_epoch: int | None = None,
    ) -> int:
        return await self._logs.update_remote_log_offsets(
            topic_id_partition,
            leader_epoch,
            log_start_offset=log_start_offset,
            highest_remote_offset=highest_remote_offset,
            latest_epoch=latest_epoch,
        )

    async def roll_segment(self, topic_id_partition: TopicIdPartition, leader_epoch: int) -> int:
        return await self._logs.roll_segment(topic_id_partition, leader_epoch)


def _fail(
    waiting: list[tuple[LogQuery, asyncio.Future[LogDescription | None]]], error: Exception
) -> None:
    for _, answer in waiting:
        if not answer.done():
            answer.set_exception(error)


def _connection_closed(address: str) -> UnavailableError:
    return UnavailableError(
        f"the connection to {address} was closed", reason=ErrorReason.PEER_UNAVAILABLE
    )
