"""Keeps a broker's copies in step with the journal: those whose home it is, and those that its consumers read."""

import asyncio
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

import structlog
from aquifer_client.journal.coordinator import CoordinatorClient
from aquifer_core._concurrency.task_owner import TaskOwner
from aquifer_core.errors import AquiferError, UnavailableError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.entries import Bounds
from aquifer_core.journal.following import Position, Update
from aquifer_core.journal.logs import LogKey, log_key
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.diskless.coordinated.copy import Copy, DivergedError
from aquifer_broker.diskless.coordinated.end_offsets import EndOffsets
from aquifer_broker.diskless.coordinated.rereading import EntryReader
from aquifer_broker.diskless.coordinated.session import MAX_WAIT_S, FollowSession
from aquifer_broker.diskless.reads.downloads import WalDownloads
from aquifer_broker.diskless.sweeps import Sweeps
from aquifer_broker.log.waiters import LogWaiters
from aquifer_broker.replication.coordinated import CoordinatedPartition
from aquifer_broker.replication.follower import RemoteBootstrap
from aquifer_broker.replication.hosted_partitions import HostedPartitions, LeadershipListener
from aquifer_broker.replication.partition import Partition

logger = structlog.get_logger(__name__)

_CATCH_UP_S: Final = 5.0
_ACKNOWLEDGED_S: Final = 1.0
_IDLE_S: Final = 60.0
_RETRY_S: Final = 0.5
_RESTARTS: Final = 32
_STEP_BYTES: Final = 256 << 10


class Copies:
    """`loops`, entered by the owner, do the work."""

    def __init__(
        self,
        client: CoordinatorClient,
        partitions: HostedPartitions,
        bootstrap: RemoteBootstrap,
        tasks: TaskOwner,
        downloads: WalDownloads,
    ) -> None:
        self.reader = EntryReader(client)
        self._downloads = downloads
        self._client = client
        self._partitions = partitions
        self._bootstrap = bootstrap
        self._tasks = tasks
        self._copies: dict[LogKey, Copy] = {}
        self._paused: set[Copy] = set()
        self._behind: set[Copy] = set()
        self._restarts = asyncio.Semaphore(_RESTARTS)
        self._progress = LogWaiters()
        self._sweeps = Sweeps()
        self._session = FollowSession(client, self._position_of, self._doubt_all)
        self._ends = EndOffsets(client)
        self._follower = SupervisedLoop(
            "coordinated copies", self._follow, interval_s=MAX_WAIT_S, backoff_max_s=_RETRY_S
        )
        self.loops = (
            self._follower,
            self._ends.loop,
            SupervisedLoop("coordinated bounds", self._tend, interval_s=1.0),
        )
        partitions.add_listener(LeadershipListener(on_hosted=self._add, on_stopped=self._remove))
        partitions.catch_up_copies = self.catch_up

    @property
    def is_failing(self) -> bool:
        """Whether the last request for updates has failed."""
        return self._follower.failures_in_a_row > 0

    async def catch_up(self, partitions: Collection[TopicIdPartition]) -> set[TopicIdPartition]:
        """Waits until copies have all that the journal had at the call (J3). Returns the partitions that do not."""
        keys = {
            log_key(partition.topic_id, partition.partition): partition for partition in partitions
        }
        checks: dict[LogKey, Callable[[], bool]] = {}
        with suppress(TimeoutError):
            async with asyncio.timeout(_CATCH_UP_S):
                ends = await self._ends.of(keys)
                # Only an update shows the log start.
                request = self._session.requests + 1
                for key in keys.keys() & ends.keys():
                    checks[key] = partial(self._has_reached, key, ends[key], request)
                    if (copy := self._copies.get(key)) is not None:
                        copy.wanted_in = request
                        self._tell(key)
                for check in checks.values():
                    await self._progress.wait_until(check)
        return {
            partition for key, partition in keys.items() if key not in checks or not checks[key]()
        }

    def note_acknowledged(self, key: LogKey, end_offset: int) -> None:
        """Call before a producer is told of its batch, whose entry may reach the copy later."""
        copy = self._copies.get(key)
        if copy is not None and end_offset > (log := copy.log).acknowledged_end:
            log.acknowledged_end = end_offset
            if end_offset > log.log_end_offset:
                self._behind.add(copy)
                # Fetch sessions must no longer take the partition for idle.
                log.waiters.wake()

    async def await_acknowledged(self) -> None:
        """See `Journal`."""
        ends = {followed: followed.log.acknowledged_end for followed in self._behind - self._paused}
        try:
            async with asyncio.timeout(_ACKNOWLEDGED_S):
                await self._progress.wait_until(
                    lambda: all(
                        followed.log.high_watermark >= end or followed.is_closed
                        for followed, end in ends.items()
                    )
                )
        except TimeoutError:
            # Updates have stopped, and later fetches get what the copies have.
            for followed in ends:
                followed.log.acknowledged_end = 0
            self._behind -= ends.keys()

    async def await_mirror(self, copy: Copy) -> None:
        """See `Journal`."""
        end_offset = copy.log.log_end_offset
        await self.catch_up_one(copy)
        if (await self._client.sync([copy.key], mirrored=True))[0] < end_offset:
            raise _unavailable(copy, "has not mirrored")

    async def catch_up_one(self, copy: Copy) -> None:
        """See `Journal`."""
        if await self.catch_up([copy.log.topic_id_partition]) or copy.is_closed:
            raise _unavailable(copy, "has not sent")

    async def raise_start(self, copy: Copy, offset: int) -> None:
        """See `Journal`."""
        if offset <= copy.log.log_start_offset:
            return
        copy.wanted_start = max(copy.wanted_start, offset)
        self._tell(copy.key)
        with suppress(TimeoutError):
            async with asyncio.timeout(_CATCH_UP_S):
                await self._progress.wait_until(
                    lambda: copy.log.log_start_offset >= offset or copy.is_closed
                )
        if copy.log.log_start_offset < offset:
            raise _unavailable(copy, "has not recorded")

    def _has_reached(self, key: LogKey, end_offset: int, request: int) -> bool:
        copy = self._copies.get(key)
        return copy is not None and copy.has_reached(end_offset, request)

    def _add(self, partition: Partition) -> None:
        if not isinstance(partition, CoordinatedPartition):
            return
        key = log_key(partition.topic_id_partition.topic_id, partition.info.partition)
        copy = self._copies.get(key)
        if copy is None or copy.partition is not partition:
            self._remove(partition.topic_id_partition, False)
            copy = self._copies[key] = Copy(partition, self._downloads)
            partition.log.journal = _Link(self, copy)
        if copy.known is None or copy.proposal() is not None:
            self._tell(key)

    def _remove(self, partition: TopicIdPartition, _is_deleted: bool) -> None:
        copy = self._copies.pop(log_key(partition.topic_id, partition.partition), None)
        if copy is not None:
            copy.is_closed = True
            self._behind.discard(copy)
            self._tell(copy.key)
            self._progress.wake()

    def _discard(self, copy: Copy, *, reopen: bool) -> None:
        self._remove(copy.log.topic_id_partition, False)
        self._partitions.discard_copy(copy.partition, reopen=reopen)

    def _tell(self, key: LogKey) -> None:
        self._session.tell(key)
        self._follower.wake()

    def _position_of(self, key: LogKey) -> Position | None:
        copy = self._copies.get(key)
        return None if copy is None or copy in self._paused else copy.position()

    def _doubt_all(self) -> Iterable[LogKey]:
        for copy in self._copies.values():
            copy.doubt()
        return self._copies

    async def _tend(self) -> None:
        """Drops idle copies, and repeats what the coordinator has not taken."""
        if not self._sweeps.is_due(len(self._copies)):
            return
        now_s = asyncio.get_running_loop().time()
        for copy in tuple(self._copies.values()):
            partition = copy.partition
            if partition.was_read:
                partition.was_read, copy.read_s = False, now_s
            if now_s - copy.read_s >= _IDLE_S and not partition.is_assigned:
                self._discard(copy, reopen=False)
            elif copy.known is None or copy.proposal() is not None:
                self._tell(copy.key)

    async def _follow(self) -> None:
        if not (self._copies or self._session.has_news):
            return
        await self._apply_all(await self._session.updates())
        self._behind = {
            followed
            for followed in self._behind
            if followed.log.acknowledged_end > followed.log.log_end_offset
        }
        self._progress.wake()
        self._follower.wake()

    async def _apply_all(self, updates: Iterable[Update]) -> None:
        """Takes one step of the event loop for a round, so that each fetch is woken once."""
        size_bytes = 0
        for update in updates:
            self._session.tell(update.key)
            copy = self._copies.get(update.key)
            if copy is not None and copy not in self._paused:
                self._apply(copy, update)
            if (size_bytes := size_bytes + len(update.entries)) > _STEP_BYTES:
                size_bytes = 0
                await asyncio.sleep(0)

    def _apply(self, copy: Copy, update: Update) -> None:
        if copy.log.log_end_offset < update.bounds.released_offset:
            if copy.partition.is_ready:
                self._discard(copy, reopen=True)
            else:
                self._pause(copy, update.bounds)
            return
        try:
            if copy.apply(update):
                self._partitions.reconsider(copy.partition)
        except DivergedError as error:
            partition = str(copy.log.topic_id_partition)
            logger.error("copy_diverged_from_journal", partition=partition, error=str(error))
            self._discard(copy, reopen=True)
        except AquiferError as error:
            _log_failure(copy, error)
            self._pause(copy, None)
        else:
            copy.updated_in = self._session.requests
            copy.log.losses.load_failure = ""
            if update.version < 0 and not update.entries:
                # The coordinator did not find them, and asking again at once would spin.
                self._pause(copy, None)

    def _pause(self, copy: Copy, restart_at: Bounds | None) -> None:
        """A copy that needs remote storage, or has failed, must not hold up the others."""

        async def work() -> None:
            try:
                if restart_at is None:
                    await asyncio.sleep(_RETRY_S)
                else:
                    async with self._restarts:
                        if not copy.is_closed:
                            await copy.restart(restart_at, self._bootstrap)
            except (AquiferError, TimeoutError) as error:
                _log_failure(copy, error)
                await asyncio.sleep(_RETRY_S)
            finally:
                self._paused.remove(copy)
                self._tell(copy.key)

        self._paused.add(copy)
        self._tasks.start(work())


@dataclass(frozen=True, slots=True)
class _Link:
    """Implements `Journal`."""

    copies: Copies
    copy: Copy

    async def catch_up(self) -> None:
        await self.copies.catch_up_one(self.copy)

    async def await_acknowledged(self) -> None:
        await self.copies.await_acknowledged()

    async def await_mirror(self) -> None:
        await self.copies.await_mirror(self.copy)

    async def raise_start(self, offset: int) -> None:
        await self.copies.raise_start(self.copy, offset)

    async def entries(self, offsets: range) -> bytes:
        return await self.copies.reader.entries(self.copy.key, offsets)


def _unavailable(copy: Copy, what: str) -> UnavailableError:
    return UnavailableError(
        f"the batch coordinator {what} the latest changes to {copy.log.topic_id_partition};"
        " check it and PostgreSQL"
    )


def _log_failure(copy: Copy, error: Exception) -> None:
    if not copy.is_closed:
        partition = str(copy.log.topic_id_partition)
        copy.log.losses.load_failure = cause = str(error) or "timed out"
        logger.warning("copy_not_updated", partition=partition, error=cause)
