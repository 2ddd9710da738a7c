"""Keeps a broker's tails in step with the journal.

A *tail* is the in-memory log of a coordinated partition. A broker has one for each partition whose
home it is, and for each partition that its consumers read. The broker sends each tail's *position*
(its end offset) to the coordinator that owns the shard. The coordinator answers with *updates*: the
journal entries that the tail lacks, and the partition's *bounds* (leader epoch, log start and
released offset). Records below the *released offset* are tiered or deleted, so the coordinator does
not send their entries.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Final

import structlog
from aquifer_client.journal.coordinator import CoordinatorClient
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import AquiferError, UnavailableError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.entries import Bounds
from aquifer_core.journal.following import Position, Update
from aquifer_core.journal.logs import LogKey, log_key
from aquifer_core.journal.shards import name_in_shard
from aquifer_core.runtime.gathered import RequestBatcher
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.diskless.coordinated.end_offsets import EndOffsets
from aquifer_broker.diskless.coordinated.followed_log import DivergedError, FollowedLog
from aquifer_broker.diskless.coordinated.rereading import EntryReader
from aquifer_broker.diskless.coordinated.session import FollowSession
from aquifer_broker.diskless.reads.downloads import WalDownloads
from aquifer_broker.diskless.sweeps import Sweeps
from aquifer_broker.hosting.coordinated import CoordinatedPartition
from aquifer_broker.hosting.tail_host import TailHost
from aquifer_broker.hosting.tail_readers import TailReaders
from aquifer_broker.log.changed_logs import ChangedLogs
from aquifer_broker.log.waiters import LogWaiters
from aquifer_broker.replication.follower import RemoteBootstrap

logger = structlog.get_logger(__name__)

_CATCH_UP_S: Final = 5.0
_ACKNOWLEDGED_S: Final = 1.0
# Covers a standby's takeover.
_DOWN_AFTER_S: Final = 15.0
_IDLE_S: Final = 60.0
_RETRY_S: Final = 0.5
_REST_S: Final = 1.0
"""The time between requests for updates while no consumer reads. One response then covers several journal rounds."""
_RESUME_S: Final = 0.5
_MIRRORED_TOGETHER: Final = 256
_STEP_BYTES: Final = 256 << 10


class FollowedLogs:
    """Follows the journal of one shard for its partitions on this broker.

    The creator of this object must enter `loops`. While no consumer reads, the loop that asks for
    updates *rests*: it sleeps between requests. A *paused* tail is left out of the requests while
    it restarts from remote storage or backs off after a failure. A *dirty* tail has its position
    sent with the next request, which is made at once. Waiters for updates use `_progress`, which is
    woken after each request.
    """

    def __init__(
        self,
        shard: int,
        client: CoordinatorClient,
        *,
        tails: TailHost,
        readers: TailReaders,
        bootstrap: RemoteBootstrap,
        tasks: TaskOwner,
        downloads: WalDownloads,
        restarts: asyncio.Semaphore,
    ) -> None:
        """`restarts` limits the tails that start from remote storage at once."""
        self.reader = EntryReader(client)
        self._downloads = downloads
        self._tails = tails
        self._bootstrap = bootstrap
        self._tasks = tasks
        self._logs: dict[LogKey, FollowedLog] = {}
        self._paused: set[FollowedLog] = set()
        # The tails that lack a batch which this broker has already acknowledged to its producer.
        self._lacking_acknowledged: set[FollowedLog] = set()
        self._restarts = restarts
        self._progress = LogWaiters()
        self._sweeps = Sweeps()
        self._now_s = asyncio.get_running_loop().time
        self._last_success_s = self._now_s()
        self._readers = readers
        self._last_dirty_s = -inf
        # The tails that the next pass of `_evict_idle` checks. A change of its log adds a tail.
        self._to_review: ChangedLogs[FollowedLog] = ChangedLogs()
        self._session = FollowSession(client, self._position_of, self._mark_all_unverified)
        self._ends = EndOffsets(shard, client)
        # Asks the coordinator up to which offset the journal's mirror in the bucket covers a log.
        self._mirrored_ends: RequestBatcher[LogKey, int] = RequestBatcher(
            lambda keys: client.sync(keys, mirrored=True), most_together=_MIRRORED_TOGETHER
        )
        self._follower = SupervisedLoop(
            name_in_shard("coordinated copies", shard),
            self._follow,
            interval_s=_REST_S,
            backoff_max_s=_RETRY_S,
        )
        self.loops = (
            self._follower,
            self._ends.loop,
            SupervisedLoop(
                name_in_shard("coordinated bounds", shard), self._evict_idle, interval_s=1.0
            ),
        )

    @property
    def is_failing(self) -> bool:
        """Whether the last request for updates has failed."""
        return self._follower.failures_in_a_row > 0

    @property
    def _is_down(self) -> bool:
        """Whether requests for updates have failed for so long that callers should fail at once.

        Otherwise uploads, retention and loads would wait for this shard's coordinator while they
        occupy concurrency slots that all shards share.
        """
        return self.is_failing and self._now_s() >= self._last_success_s + _DOWN_AFTER_S

    async def catch_up(self, partitions: Collection[TopicIdPartition]) -> set[TopicIdPartition]:
        """Waits until the partitions' tails have every batch that was acknowledged before the call.

        Returns the partitions whose tails have not caught up within `_CATCH_UP_S`.
        """
        if self._is_down:
            return set(partitions)
        keys = {log_key(tip.topic_id, tip.partition): tip for tip in partitions}
        # Each check tells whether a tail has caught up. A log whose end is unknown has no check.
        checks: dict[LogKey, Callable[[], bool]] = {}
        with suppress(TimeoutError):
            async with asyncio.timeout(_CATCH_UP_S):
                ends = await self._ends.of(keys)
                checks = {
                    key: self._request_update(key, ends[key]) for key in keys.keys() & ends.keys()
                }
                for check in checks.values():
                    await self._progress.wait_until(check)
        return {tip for key, tip in keys.items() if key not in checks or not checks[key]()}

    def _request_update(self, key: LogKey, end_offset: int) -> Callable[[], bool]:
        """Asks the coordinator for a new update of a tail, and returns a predicate to wait for.

        The predicate is true once that update has arrived and the tail has reached `end_offset`.
        Even a tail that has all records needs the update, because the log start may have moved.
        """
        next_request = self._session.requests + 1
        if (followed := self._logs.get(key)) is not None:
            followed.wanted_in = next_request
            self._mark_dirty(key)
        return partial(self._has_reached, key, end_offset, next_request)

    def note_acknowledged(self, key: LogKey, end_offset: int) -> None:
        """Notes that a producer is about to be told of a commit that ends at `end_offset`.

        The batch's journal entry may reach the tail only after the producer has its response. A
        fetch must not miss an acknowledged batch, so it waits until the tail has that offset.
        """
        followed = self._logs.get(key)
        if followed is not None and end_offset > (log := followed.log).acknowledged_end:
            log.acknowledged_end = end_offset
            if end_offset > log.log_end_offset:
                self._lacking_acknowledged.add(followed)
                # Fetch sessions must no longer take the partition for idle.
                log.waiters.wake()

    async def await_acknowledged(self) -> None:
        """Waits until the tails that are not paused have every batch acknowledged by this broker.

        After `_ACKNOWLEDGED_S` it gives up without an error, and later calls do not wait for the
        same batches.
        """
        ends = {
            followed: followed.log.acknowledged_end
            for followed in self._lacking_acknowledged - self._paused
        }
        try:
            async with asyncio.timeout(_ACKNOWLEDGED_S):
                await self._progress.wait_until(
                    lambda: all(
                        followed.log.high_watermark >= end or followed.is_closed
                        for followed, end in ends.items()
                    )
                )
        except TimeoutError:
            # Updates have stopped, and later fetches get what the tails have.
            for followed in ends:
                followed.log.acknowledged_end = 0
            self._lacking_acknowledged -= ends.keys()

    async def await_mirror(self, followed: FollowedLog) -> None:
        """Waits until the mirror (the journal's copy in the bucket) covers all of a tail's records.

        Raises:
            UnavailableError: The coordinator has not confirmed this in time.
        """
        end_offset = followed.log.log_end_offset
        if self._is_down or await self._mirrored_ends.answer(followed.key) < end_offset:
            raise _unavailable(followed, "has not mirrored")
        # The tail could have come from another journal than the mirrored one, as before a rebuild.
        # A new update that the tail accepts rules that out.
        is_verified = self._request_update(followed.key, end_offset)
        with suppress(TimeoutError):
            async with asyncio.timeout(_CATCH_UP_S):
                await self._progress.wait_until(lambda: is_verified() or followed.is_closed)
        if followed.is_closed or not is_verified():
            raise _unavailable(followed, "has not sent")

    async def catch_up_one(self, followed: FollowedLog) -> None:
        """Waits until a tail has every batch acknowledged so far, or raises `UnavailableError`."""
        if await self.catch_up([followed.log.topic_id_partition]) or followed.is_closed:
            raise _unavailable(followed, "has not sent")

    async def raise_start(self, followed: FollowedLog, offset: int) -> None:
        """Proposes `offset` as the log start, and waits until an update brings it to the tail.

        Raises:
            UnavailableError: The coordinator has not recorded the new log start in time.
        """
        if offset <= followed.log.log_start_offset:
            return
        followed.wanted_start = max(followed.wanted_start, offset)
        self._to_review.mark(followed)
        self._mark_dirty(followed.key)
        with suppress(TimeoutError):
            async with asyncio.timeout(0 if self._is_down else _CATCH_UP_S):
                await self._progress.wait_until(
                    lambda: followed.log.log_start_offset >= offset or followed.is_closed
                )
        if followed.log.log_start_offset < offset:
            raise _unavailable(followed, "has not recorded")

    def _has_reached(self, key: LogKey, end_offset: int, request: int) -> bool:
        followed = self._logs.get(key)
        return followed is not None and followed.has_reached(end_offset, request)

    def add(self, partition: CoordinatedPartition) -> None:
        """Starts to follow a newly hosted partition, or takes note of a change to a followed one.

        The coordinator is contacted if the tail has had no update yet, or has new bounds to
        propose.
        """
        key = log_key(partition.topic_id_partition.topic_id, partition.info.partition)
        followed = self._logs.get(key)
        if followed is None or followed.partition is not partition:
            self.remove(partition.topic_id_partition)
            followed = self._logs[key] = FollowedLog(partition, self._downloads)
            partition.log.journal = _Link(self, followed)
        self._to_review.watch(followed, partition.log.waiters)
        if followed.journal_bounds is None or followed.proposal() is not None:
            self._mark_dirty(key)

    def remove(self, partition: TopicIdPartition) -> None:
        """Stops following a partition. Idempotent."""
        followed = self._logs.pop(log_key(partition.topic_id, partition.partition), None)
        if followed is not None:
            followed.is_closed = True
            self._to_review.forget(followed)
            self._lacking_acknowledged.discard(followed)
            self._mark_dirty(followed.key)
            self._progress.wake()

    def _discard(self, followed: FollowedLog, *, reopen: bool) -> None:
        self.remove(followed.log.topic_id_partition)
        self._tails.discard(followed.partition, reopen=reopen)

    def _mark_dirty(self, key: LogKey) -> None:
        """Has the tail's position sent to the coordinator without delay."""
        self._last_dirty_s = self._now_s()
        self._session.tell(key)
        self._follower.wake()

    def _position_of(self, key: LogKey) -> Position | None:
        followed = self._logs.get(key)
        return None if followed is None or followed in self._paused else followed.position()

    def _mark_all_unverified(self) -> Iterable[LogKey]:
        for followed in self._logs.values():
            followed.mark_unverified()
        return self._logs

    async def _evict_idle(self) -> None:
        """Drops idle tails, and contacts the coordinator for tails that still need an answer.

        A tail is idle if its partition is not assigned to this broker and no consumer has read it
        for `_IDLE_S`. A tail needs an answer if it has had no update yet, or has bounds to propose.
        """
        if not self._sweeps.is_due(len(self._to_review)):  # With many tails, some runs are skipped.
            return
        now_s = self._now_s()
        for followed in self._to_review.take():
            partition = followed.partition
            if not partition.is_assigned:
                # The tail may become idle, so the next pass checks it too.
                self._to_review.mark(followed)
            if partition.was_read:
                partition.was_read, followed.read_s = False, now_s
            if now_s - followed.read_s >= _IDLE_S and not partition.is_assigned:
                self._discard(followed, reopen=False)
            elif followed.journal_bounds is None or followed.proposal() is not None:
                self._to_review.mark(followed)
                self._mark_dirty(followed.key)

    async def _follow(self) -> None:
        """Makes one request for updates and applies the response.

        The next request follows at once, unless the loop may rest. During a rest, `_resume` is
        registered in `readers.resting`, so that the next fetch calls it and ends the rest.
        """
        resting, may_rest = self._readers.resting, False
        try:
            if not (self._logs or self._session.has_news):
                self._last_success_s = self._now_s()
                return
            # A fetch may be waiting for the first request after a rest, so that is no long poll.
            was_resting = self._resume in resting
            updates = await self._session.updates(may_wait=not was_resting)
            has_all_updates = await self._apply_all(updates)
            self._last_success_s = self._now_s()
            self._lacking_acknowledged = set(
                filter(_lacks_acknowledged, self._lacking_acknowledged)
            )
            was_dirty_recently = self._last_success_s - self._last_dirty_s <= _REST_S
            has_consumers = self._readers.are_present
            may_rest = has_all_updates and not was_dirty_recently and not has_consumers
            if not may_rest:
                self._follower.wake()
        finally:
            if may_rest:
                resting[self._resume] = None
            else:
                resting.pop(self._resume, None)
            self._progress.wake()

    async def _resume(self) -> None:
        """Wakes the resting loop, and waits until the tails have the updates that they missed.

        After `_RESUME_S` the rest counts as ended anyway, so a coordinator that does not answer
        delays only the first callers.
        """
        resting = self._readers.resting
        self._follower.wake()
        try:
            async with asyncio.timeout(_RESUME_S):
                await self._progress.wait_until(lambda: self._resume not in resting)
        except TimeoutError:
            resting.pop(self._resume, None)

    async def _apply_all(self, updates: Sequence[Update]) -> bool:
        """Applies the updates of one response to their tails.

        It yields to the event loop only after every `_STEP_BYTES` of entries. A fetch that waits
        for several tails is thus normally woken once, and not once for each tail.

        Returns:
            True if the coordinator evidently has nothing more to send: the response had updates,
                was at most `_STEP_BYTES` large, and brought each of its tails to the journal's end.
        """
        size_bytes, is_complete = 0, bool(updates)
        for update in updates:
            # The coordinator repeats an update until it is sent the tail's new position.
            self._session.tell(update.key)
            followed = self._logs.get(update.key)
            if followed is not None and followed not in self._paused:
                self._apply(followed, update)
                is_complete &= followed.is_complete
            size_bytes += len(update.entries)
            if size_bytes > _STEP_BYTES:
                size_bytes, is_complete = 0, False
                await asyncio.sleep(0)
        return is_complete

    def _apply(self, followed: FollowedLog, update: Update) -> None:
        """Applies one update to its tail, or discards or pauses a tail that cannot take the update."""
        if followed.log.log_end_offset < update.bounds.released_offset:
            # The entries that the tail needs next are released, so it must start again after them.
            # Only a tail that does not serve clients yet can be restarted in place.
            if followed.partition.is_ready:
                self._discard(followed, reopen=True)
            else:
                self._pause(followed, update.bounds)
            return
        try:
            may_change_role = followed.apply(update)
            if may_change_role:
                self._tails.reconsider(followed.partition)
        except DivergedError as error:
            partition = str(followed.log.topic_id_partition)
            logger.error("copy_diverged_from_journal", partition=partition, error=str(error))
            self._discard(followed, reopen=True)
        except AquiferError as error:
            _log_failure(followed, error)
            self._pause(followed, None)
        else:
            followed.updated_in = self._session.requests
            followed.log.losses.load_failure = ""
            if update.version < 0 and not update.entries:
                # A negative version says that more entries follow, yet the coordinator found none
                # to send. Asking again at once would spin.
                self._pause(followed, None)

    def _pause(self, followed: FollowedLog, restart_at: Bounds | None) -> None:
        """Leaves a tail out of the requests for updates for a while, so that it delays no other.

        Meanwhile a task restarts the tail from remote storage at the bounds `restart_at`, or only
        waits `_RETRY_S` if `restart_at` is None.
        """

        async def work() -> None:
            try:
                if restart_at is None:
                    await asyncio.sleep(_RETRY_S)
                else:
                    async with self._restarts:
                        if not followed.is_closed:
                            await followed.restart(restart_at, self._bootstrap)
            except (AquiferError, TimeoutError) as error:
                _log_failure(followed, error)
                await asyncio.sleep(_RETRY_S)
            finally:
                self._paused.remove(followed)
                self._mark_dirty(followed.key)

        self._paused.add(followed)
        self._tasks.start(work())


@dataclass(frozen=True, slots=True)
class _Link:
    """Implements `Journal` for one tail."""

    logs: FollowedLogs
    followed: FollowedLog

    async def catch_up(self) -> None:
        await self.logs.catch_up_one(self.followed)

    async def await_acknowledged(self) -> None:
        await self.logs.await_acknowledged()

    async def await_mirror(self) -> None:
        await self.logs.await_mirror(self.followed)

    async def raise_start(self, offset: int) -> None:
        await self.logs.raise_start(self.followed, offset)

    async def entries(self, offsets: range) -> bytes:
        return await self.logs.reader.entries(self.followed.key, offsets)


def _lacks_acknowledged(followed: FollowedLog) -> bool:
    return followed.log.acknowledged_end > followed.log.log_end_offset


def _unavailable(followed: FollowedLog, what: str) -> UnavailableError:
    return UnavailableError(
        f"the batch coordinator {what} the latest changes to {followed.log.topic_id_partition};"
        " check it and PostgreSQL"
    )


def _log_failure(followed: FollowedLog, error: Exception) -> None:
    if not followed.is_closed:
        partition = str(followed.log.topic_id_partition)
        followed.log.losses.load_failure = cause = str(error) or "timed out"
        logger.warning("copy_not_updated", partition=partition, error=cause)
