"""The follower's side of replication: one fetch loop per leader broker (Kafka's ReplicaFetcherThread)."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, Self

import structlog
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import AquiferError, UnavailableError
from aquifer_core.ids import KafkaUuid
from aquifer_core.runtime.backoff import Backoff
from aquifer_rpc.process.supervised import SupervisedLoop
from kio.schema.errors import ErrorCode
from kio.schema.fetch.v17.response import FetchResponse, PartitionData

from aquifer_broker.hosting.replica import Replica
from aquifer_broker.peers.client import Peer
from aquifer_broker.peers.messages import RequestKind
from aquifer_broker.protocol.entities import to_uuid
from aquifer_broker.protocol.versions import ApiKey
from aquifer_broker.replication import metrics
from aquifer_broker.replication.fetch_sessions import SessionKey, next_session_epoch, session_key
from aquifer_broker.replication.follower import FollowerLog, RemoteBootstrap
from aquifer_broker.replication.settings import ReplicationSettings
from aquifer_broker.replication.throttle import ReplicationThrottle

logger = structlog.get_logger(__name__)

FETCH_VERSION: Final = 17
_MIN_BACKOFF_S: Final = 0.02
_ROUND_S: Final = 5.0
_CONCURRENT_BOOTSTRAPS: Final = 8
_QUIET_FAILURES: Final = 8
"""Error codes are routine while a metadata change spreads; only those that persist are logged."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FetcherContext:
    """What all fetchers of a broker share.

    Attributes:
        broker_epoch: This broker's current registration.
        write_checkpoints: Saves the recovery points and log start offsets of all logs.
        bootstrap: None when tiering is disabled.
    """

    settings: ReplicationSettings
    throttle: ReplicationThrottle
    broker_epoch: Callable[[], int]
    write_checkpoints: Callable[[], Awaitable[None]]
    bootstrap: RemoteBootstrap | None


@dataclass(slots=True, eq=False)
class _Followed:
    """The fetcher's state for one partition.

    Attributes:
        is_paused: It stays out of the fetch session, during a repair or a delay.
        failures: The failures and repairs since its last successful fetch.
        sent_offset: The fetch offset that the leader was last sent.
        sent_start_offset: The log start offset that the leader was last sent.
    """

    key: SessionKey
    follower: FollowerLog
    is_paused: bool = False
    failures: int = 0
    last_error: str = ""
    sent_offset: int = -1
    sent_start_offset: int = -1
    earlier_starts: list[int] = field(default_factory=list)
    """The log start before each rise that is still being checkpointed."""


class ReplicaFetcher:
    """Replicates the partitions that one broker leads, while the context is open.

    A *repair* is background work that a log needs before it can fetch again, such as a truncation.
    A partition that fails, is throttled or is being repaired leaves the fetch session for that
    time, so it never delays others.

    `_session` has the partitions in the leader's incremental fetch session (KIP-227). `_changed`
    has those that the next request must add, update or remove. A `SessionKey` is the topic id, as
    an int, and the partition number.
    """

    def __init__(
        self, leader_id: int, fetches: Peer, control: Peer, context: FetcherContext
    ) -> None:
        """`fetches` carries the long polls and `control` every other request to the leader."""
        self._leader_id = leader_id
        self._fetches = fetches
        self._control = control
        self._context = context
        self._followed: dict[SessionKey, _Followed] = {}
        self._changed: dict[SessionKey, None] = {}
        self._session: dict[SessionKey, _Followed] = {}
        self._session_id = self._session_epoch = 0
        self._is_polling = False  # Whether a Fetch request is in flight.
        # Whether a partition has something to send that must not wait for that request to end.
        self._has_additions = False
        self._repairs = TaskOwner()
        self._bootstraps = asyncio.Semaphore(_CONCURRENT_BOOTSTRAPS)
        self._settings = context.settings
        self._backoff_max_s = context.settings.backoff_ms / 1000
        min_backoff_s = min(_MIN_BACKOFF_S, self._backoff_max_s)
        self._backoff = Backoff.between(min_backoff_s, self._backoff_max_s)
        self._fetch_loop = SupervisedLoop(
            f"replica fetcher {leader_id}",
            self._fetch_round,
            interval_s=_ROUND_S,
            backoff_min_s=min_backoff_s,
            backoff_max_s=self._backoff_max_s,
        )
        self._interrupt_loop = SupervisedLoop(
            f"replica fetch interrupter {leader_id}", self._interrupt_poll, interval_s=_ROUND_S
        )
        self._running = AsyncExitStack()

    async def __aenter__(self) -> Self:
        await self._running.enter_async_context(self._fetch_loop)
        await self._running.enter_async_context(self._interrupt_loop)
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self._running.aclose()
        await self._repairs.cancel()

    @property
    def failed_partitions(self) -> int:
        """Partitions whose replication keeps failing."""
        return sum(bool(followed.last_error) for followed in tuple(self._followed.values()))

    def add(self, partition: Replica) -> None:
        """Starts following a partition in its current leader epoch."""
        key = _key(partition)
        followed = self._followed[key] = _Followed(key, FollowerLog(partition))
        self._resume(followed)

    def remove(self, partition: Replica) -> None:
        """Stops following a partition at once. Idempotent."""
        if (followed := self._followed.pop(_key(partition), None)) is not None:
            followed.follower.close()
            self._changed[followed.key] = None

    async def _fetch_round(self) -> None:
        """Fetches repeatedly while there are partitions to follow. A failure resets the session.

        The supervising loop counts a success only when this method returns. It therefore returns
        after `_ROUND_S`, or at the first success after a failure. It wakes the loop before it
        returns, so that fetching continues at once.
        """
        loop = asyncio.get_running_loop()
        ends_s = loop.time() + _ROUND_S
        while self._changed or self._session:
            try:
                await self._fetch()
            except BaseException:
                self._reset_session()
                raise
            if loop.time() >= ends_s or self._fetch_loop.failures_in_a_row:
                self._fetch_loop.wake()
                return

    def _reset_session(self) -> None:
        self._session_id = self._session_epoch = 0
        self._session.clear()
        self._changed = dict.fromkeys(self._followed)

    async def _interrupt_poll(self) -> None:
        """Keeps a new partition, and with it a failover, from waiting for the long poll in flight."""
        if self._is_polling and self._has_additions:
            await self._control.call(RequestKind.INTERRUPT_FETCH, b"")

    async def _fetch(self) -> None:
        """Sends one Fetch request, and applies the response to each partition.

        A failure of one partition delays only that partition.
        """
        request = self._next_request()
        if not self._session and not self._session_id:
            return  # There is nothing to fetch, and the leader has no session to update.
        self._is_polling, self._has_additions = True, False
        try:
            response: FetchResponse = await self._fetches.request(
                ApiKey.FETCH, FETCH_VERSION, request
            )
        finally:
            self._is_polling = False
        if response.error_code is not ErrorCode.none:
            raise UnavailableError(
                f"broker {self._leader_id} rejected a replica fetch with {response.error_code.name.upper()}"
            )
        self._session_id = response.session_id
        self._session_epoch = next_session_epoch(self._session_epoch)
        size_bytes = 0
        for topic in response.responses:
            for data in topic.partitions:
                followed = self._session.get(session_key(topic.topic_id, data.partition_index))
                if followed is None or not followed.follower.is_current:
                    continue
                size_bytes += len(data.records or b"")
                try:
                    await self._apply(followed, data)
                except Exception as error:
                    self._fail(followed, error)
        if size_bytes:
            metrics.replicated(size_bytes)

    def _next_request(self) -> dict[str, Any]:
        """Builds the next incremental Fetch request from `_changed`, and updates `_session`."""
        context = self._context
        # By topic id: the partitions to add to the session or update, and those to remove from it.
        named: defaultdict[int, list[dict[str, int]]] = defaultdict(list)
        forgotten: defaultdict[int, list[int]] = defaultdict(list)
        for key in tuple(self._changed):
            topic_id, partition = key
            followed = self._followed.get(key)
            position = None if followed is None else self._position(followed)
            if followed is not None and position is not None:
                self._session[key] = followed
                named[topic_id].append(position)
            elif self._session.pop(key, None) is not None:
                forgotten[topic_id].append(partition)
        self._changed.clear()
        return {
            "replica_state": {
                "replica_id": self._settings.node_id,
                "replica_epoch": context.broker_epoch(),
            },
            "max_wait": self._settings.max_wait_ms if self._session else 0,
            "min_bytes": 1,
            "max_bytes": self._settings.response_max_bytes,
            "session_id": self._session_id,
            "session_epoch": self._session_epoch,
            "topics": _topics(named),
            "forgotten_topics_data": _topics(forgotten) if forgotten else (),
        }

    def _position(self, followed: _Followed) -> dict[str, int] | None:
        """Returns a partition's entry for the Fetch request, or None to keep it out of the session.

        If the partition must wait or flush first, this also starts that delay or flush.
        """
        follower, throttle = followed.follower, self._context.throttle
        log = follower.log
        if followed.is_paused or not log.is_online:
            return None
        if log.is_restructuring:
            # A truncation may be in progress. The leader takes everything below the fetch offset as
            # replicated, so no offset is sent until the truncation is durable.
            self._delay(followed, _MIN_BACKOFF_S)
            return None
        if follower.must_flush(self._settings.node_id):
            self._repair(followed, follower.flush)
            return None
        max_bytes = self._settings.partition_max_bytes
        if rate := throttle.rate_of(follower.partition, self._settings.node_id):
            if (delay_s := rate.delay_s()) > 0:
                self._delay(followed, min(delay_s, self._backoff_max_s))
                return None
            max_bytes = rate.limit(max_bytes)
        followed.sent_offset = log.log_end_offset
        # The leader must not hear of a higher log start before it is checkpointed. Until then,
        # `earlier_starts` has the start that it replaced.
        followed.sent_start_offset = min([log.log_start_offset, *followed.earlier_starts])
        return {
            "partition": followed.key[1],
            "current_leader_epoch": follower.leader_epoch,
            "fetch_offset": followed.sent_offset,
            "last_fetched_epoch": follower.last_fetched_epoch,
            "log_start_offset": followed.sent_start_offset,
            "partition_max_bytes": max_bytes,
        }

    async def _apply(self, followed: _Followed, data: PartitionData) -> None:
        """Acts on one partition of a Fetch response: repairs the log, backs off, or appends."""
        follower, error = followed.follower, data.error_code
        if error is ErrorCode.offset_out_of_range:
            self._repair(followed, partial(follower.restart_at, data.log_start_offset))
        elif error is ErrorCode.offset_moved_to_tiered_storage:
            self._repair(followed, partial(self._bootstrap, follower, data.log_start_offset))
        elif error is not ErrorCode.none:
            failure = UnavailableError(f"the leader responded with {error.name.upper()}")
            self._fail(followed, failure, quiet=followed.failures < _QUIET_FAILURES)
        elif (diverging := data.diverging_epoch).epoch >= 0:
            self._repair(
                followed, partial(follower.truncate, diverging.epoch, diverging.end_offset)
            )
        else:
            await self._replicate(followed, data)

    async def _replicate(self, followed: _Followed, data: PartitionData) -> None:
        """Appends the fetched records, and adopts the leader's high watermark and log start offset.

        The partition is marked as changed if the leader must hear of its new position.
        """
        follower, log = followed.follower, followed.follower.log
        if data.records:
            if rate := self._context.throttle.rate_of(follower.partition, self._settings.node_id):
                rate.record(len(data.records))
            await follower.append(data.records, followed.sent_offset)
        elif follower.last_fetched_epoch != follower.leader_epoch:
            # A response without records means that this log equals the leader's. The next request
            # reports the leader's epoch, by which the leader knows that this follower is synced.
            await follower.mark_synced()
            self._changed[followed.key] = None
        previous_start = log.log_start_offset
        await follower.adopt_watermarks(data.high_watermark, data.log_start_offset)
        start_rose_in_local_log = (
            previous_start < log.log_start_offset == log.local_log_start_offset
        )
        if start_rose_in_local_log:
            # Keep reporting the previous start until the new one is checkpointed.
            followed.earlier_starts.append(previous_start)
            self._repairs.start(self._save_start(followed, previous_start))
        followed.failures, followed.last_error = 0, ""
        if data.records or log.log_start_offset != followed.sent_start_offset:
            self._changed[followed.key] = None
        if log.may_lack_records and log.log_end_offset >= data.high_watermark:
            # This log had lost files, and might have lacked records that are in remote storage. It
            # has caught up with the high watermark, and only committed records are tiered, so that
            # doubt can be cleared.
            self._repair(followed, log.confirm_records)

    async def _save_start(self, followed: _Followed, previous_start: int) -> None:
        """Checkpoints a raised log start, with retries, and only then reports it to the leader.

        Until then, fetches report `previous_start`. Without a checkpoint, this broker could crash,
        forget the new start and become the leader, which would undo a DeleteRecords.
        """
        while followed.follower.is_current:
            try:
                await self._context.write_checkpoints()
            except Exception as error:
                self._fail(followed, error)
                await asyncio.sleep(self._backoff_max_s)
                continue
            # An offline log dir gets no checkpoint.
            if followed.follower.log.is_online:
                followed.earlier_starts.remove(previous_start)
                self._send_soon(followed)
            return

    async def _bootstrap(self, follower: FollowerLog, leader_start_offset: int) -> None:
        async with self._bootstraps:
            await follower.skip_remote_part(
                self._control, self._context.bootstrap, leader_start_offset
            )

    def _repair(self, followed: _Followed, work: Callable[[], Awaitable[None]]) -> None:
        """Pauses a partition, runs `work` on its log in the background, and then resumes fetching."""

        async def run() -> None:
            log = followed.follower.log
            end_offset = log.log_end_offset
            try:
                await work()
                if log.log_end_offset != end_offset:
                    # After a truncation, the checkpointed recovery point may be beyond the log end.
                    # Crash recovery would then wrongly take the next records as flushed.
                    await self._context.write_checkpoints()
            except Exception as error:
                self._fail(followed, error)
            else:
                # A repair counts as a failure until the next successful fetch. The first repair
                # resumes at once, but repeated ones back off.
                self._delay(
                    followed, self._backoff.delay_s(followed.failures) if followed.failures else 0
                )
                followed.failures += 1

        self._pause(followed)
        self._repairs.start(run()).set_name(f"repair {followed.follower.log.topic_id_partition}")

    def _fail(self, followed: _Followed, error: Exception, *, quiet: bool = False) -> None:
        """Counts a partition's failure, and pauses the partition for a growing backoff.

        The error is logged unless it is `quiet` or repeats the last one.
        """
        if not followed.follower.is_current:
            return
        followed.failures += 1
        if not quiet and followed.last_error != repr(error):
            followed.last_error = repr(error)
            logger.warning(
                "replication_failed",
                partition=str(followed.follower.log.topic_id_partition),
                leader=self._leader_id,
                error=str(error),
                exc_info=None if isinstance(error, AquiferError) else error,
            )
        self._delay(followed, self._backoff.delay_s(followed.failures))

    def _pause(self, followed: _Followed) -> None:
        followed.is_paused = True
        self._changed[followed.key] = None

    def _delay(self, followed: _Followed, delay_s: float) -> None:
        self._pause(followed)
        asyncio.get_running_loop().call_later(delay_s, self._resume, followed)

    def _resume(self, followed: _Followed) -> None:
        followed.is_paused = False
        self._send_soon(followed)

    def _send_soon(self, followed: _Followed) -> None:
        self._changed[followed.key] = None
        self._fetch_loop.wake()
        if not self._has_additions:
            self._has_additions = True
            self._interrupt_loop.wake()


def _key(partition: Replica) -> SessionKey:
    tip = partition.topic_id_partition
    return session_key(to_uuid(tip.topic_id), tip.partition)


def _topics(partitions: Mapping[int, object]) -> list[dict[str, object]]:
    return [
        {"topic_id": KafkaUuid(number.to_bytes(16)), "partitions": positions}
        for number, positions in partitions.items()
    ]
