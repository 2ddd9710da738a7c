"""Keeps the copies of the partitions whose home this broker is in step with the coordinator, through one session."""

import asyncio
import secrets
from contextlib import suppress
from itertools import islice
from typing import Final

import structlog
from aquifer_client.journal.coordinator import CoordinatorClient
from aquifer_core.bounds.services import COORDINATOR_REQUEST
from aquifer_core.errors import AquiferError, ConcurrentUpdateError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.entries import Bounds
from aquifer_core.journal.following import Update
from aquifer_core.journal.logs import LogKey, log_key
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.diskless.coordinated.copy import Copy
from aquifer_broker.diskless.tasks import BackgroundTasks
from aquifer_broker.replication.follower import RemoteBootstrap
from aquifer_broker.replication.hosted_partitions import HostedPartitions, LeadershipListener
from aquifer_broker.replication.partition import Partition

logger = structlog.get_logger(__name__)

_MAX_WAIT_S: Final = 10.0
_RETRY_S: Final = 0.5
_RESTARTS: Final = 16


class Copies:
    """`loops`, entered by the owner, do the work."""

    def __init__(
        self,
        client: CoordinatorClient,
        partitions: HostedPartitions,
        bootstrap: RemoteBootstrap,
        tasks: BackgroundTasks,
    ) -> None:
        self._client = client
        self._partitions = partitions
        self._bootstrap = bootstrap
        self._tasks = tasks
        self._copies: dict[LogKey, Copy] = {}
        self._paused: set[Copy] = set()
        # Logs whose position, or absence, the session does not know yet.
        self._moved: dict[LogKey, None] = {}
        self._session: int | None = None
        self._waiting: asyncio.Timeout | None = None
        self._restarts = asyncio.Semaphore(_RESTARTS)
        self._follower = SupervisedLoop(
            "coordinated copies", self._follow, interval_s=_MAX_WAIT_S, backoff_max_s=_RETRY_S
        )
        self.loops = (
            self._follower,
            SupervisedLoop("coordinated bounds", self._propose, interval_s=1.0),
        )
        partitions.add_listener(LeadershipListener(on_hosted=self._add, on_stopped=self._remove))

    def _add(self, partition: Partition) -> None:
        if not partition.log.config.is_coordinated:
            return
        key = log_key(partition.topic_id_partition.topic_id, partition.info.partition)
        known = self._copies.get(key)
        if known is None or known.partition is not partition:
            self._remove(partition.topic_id_partition, False)
            self._copies[key] = partition.log.diskless.journal = Copy(partition, self._client)
        if partition.log.diskless.joined_epoch != partition.leader_epoch:
            self._move(key)

    def _remove(self, partition: TopicIdPartition, _is_deleted: bool) -> None:
        copy = self._copies.pop(log_key(partition.topic_id, partition.partition), None)
        if copy is not None:
            copy.is_closed = True
            self._move(copy.key)

    def _move(self, key: LogKey) -> None:
        self._moved[key] = None
        self._follower.wake()
        if self._waiting is not None and not self._waiting.expired():
            self._waiting.reschedule(0)

    async def _propose(self) -> None:
        for key, copy in self._copies.items():
            is_new = copy.known is not None and copy.proposal() != copy.known
            if is_new and copy.partition.is_leader:
                self._move(key)

    async def _follow(self) -> None:
        if self._copies:
            for update in await self._ask():
                copy = self._copies.get(update.key)
                if copy is not None and copy not in self._paused:
                    await self._apply(copy, update)
            self._follower.wake()

    async def _ask(self) -> list[Update]:
        """A request that waits is cancelled when there is more to tell."""
        opens, session = self._session is None, self._session or secrets.randbits(62) + 1
        if opens:
            self._moved = dict.fromkeys(self._copies)
        told = list(islice(self._moved, COORDINATOR_REQUEST.most))
        positions = {}
        for key in told:
            del self._moved[key]
            if (copy := self._copies.get(key)) is not None and copy not in self._paused:
                positions[key] = copy.position()
        forgotten = [key for key in told if key not in positions]
        # A request with news is answered at once and never cancelled, so that constant changes cannot starve it.
        is_urgent = opens or bool(self._moved) or any(p.version < 0 for p in positions.values())
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(None) as waiting:
                    self._waiting = None if is_urgent else waiting
                    updates = await self._client.follow(
                        session,
                        positions.values(),
                        forgotten,
                        opens=opens,
                        max_wait_s=0 if is_urgent else _MAX_WAIT_S,
                    )
                    self._session, told = session, []
                    return updates
        except ConcurrentUpdateError:
            self._session = None
        finally:
            self._waiting = None
            self._moved.update(dict.fromkeys(told))
        return []

    async def _apply(self, copy: Copy, update: Update) -> None:
        self._moved[copy.key] = None
        if copy.must_restart(update):
            self._pause(copy, update.bounds)
            return
        try:
            if await copy.apply(update):
                self._partitions.reconsider(copy.partition)
        except AquiferError as error:
            _log_failure(copy, error)
            self._pause(copy, None)

    def _pause(self, copy: Copy, restart_at: Bounds | None) -> None:
        """A copy that needs remote storage, or has failed, must not hold up the others."""

        async def work() -> None:
            try:
                if restart_at is None:
                    await asyncio.sleep(_RETRY_S)
                else:
                    async with self._restarts:
                        await copy.restart(restart_at, self._bootstrap)
            except (AquiferError, TimeoutError) as error:
                _log_failure(copy, error)
                await asyncio.sleep(_RETRY_S)
            finally:
                self._paused.remove(copy)
                self._move(copy.key)

        self._paused.add(copy)
        self._tasks.start(work())


def _log_failure(copy: Copy, error: Exception) -> None:
    if not copy.is_closed:
        partition = str(copy.partition.topic_id_partition)
        logger.warning("copy_not_updated", partition=partition, error=str(error) or "timed out")
