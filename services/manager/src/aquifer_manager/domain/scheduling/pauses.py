"""Keeps the pauses with which operators stop the tasks of a topic or a partition.

Pauses are stored in metadata and checked before each task run.
"""

import asyncio
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Final

import structlog
from aquifer_core.capabilities.task_pauses import (
    PauseTarget,
    TaskPause,
    TaskPauses,
    check_new_pauses,
)
from aquifer_core.errors import AquiferError, InvalidRequestError, RemoteStorageUnavailableError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.runtime.gathered import RequestBatcher
from aquifer_core.runtime.streams import closing

from aquifer_manager.domain.backoff import RETRIABLE

logger = structlog.get_logger(__name__)

_MAX_CALLERS: Final = 1000
_MAX_LOGGED_NAMES: Final = 20


class PausedTasks:
    """Loads all pauses from metadata and caches them briefly.

    A *durable* pause is stored in metadata, and applies to all managers. A *local* pause is held
    only in this manager's memory: until it is stored, because metadata is unavailable, or because
    `metadata` is None since its plugin does not store pauses.
    """

    def __init__(self, metadata: TaskPauses | None, *, clock: Clock, fresh_for_s: float) -> None:
        """The cache is reloaded before a task runs if it is at least `fresh_for_s` old."""
        self._metadata = metadata
        self._clock = clock
        self._fresh_for_s = fresh_for_s
        self._durable: dict[PauseTarget, TaskPause] = {}
        self._local: dict[PauseTarget, TaskPause] = {}
        self._refreshed_s = float("-inf")
        self._on_resumed: Callable[[Collection[PauseTarget]], None] = lambda _: None
        # Without the lock, a listing that began before a change would undo that change in the cache.
        self._lock = asyncio.Lock()
        # Lets concurrent callers share one listing. Its requests and results carry no data.
        self._refreshes: RequestBatcher[None, None] = RequestBatcher(
            self._refresh, most_together=_MAX_CALLERS
        )

    def watch(self, on_resumed: Callable[[Collection[PauseTarget]], None]) -> None:
        """Register a callback for resumed partitions, wherever they were resumed."""
        self._on_resumed = on_resumed

    def of(self, tip: TopicIdPartition) -> tuple[TaskPause, ...]:
        """The cached pauses that apply to a partition: its own, its topic's, or both."""
        pauses = (
            self._durable.get(target) or self._local.get(target) for target in (tip, tip.topic)
        )
        return tuple(pause for pause in pauses if pause is not None)

    def is_paused(self, tip: TopicIdPartition) -> bool:
        """Whether a partition is paused, according to the cache."""
        return bool(self.of(tip))

    async def refresh_if_stale(self) -> None:
        """Refreshes the cache if it is too stale for a run.

        Raises:
            AquiferError: metadata did not respond: nothing may begin.
        """
        age_s = self._clock.monotonic_s() - self._refreshed_s
        if self._metadata is not None and age_s >= self._fresh_for_s:
            await self._refreshes.answer(None)

    async def refresh(self) -> None:
        """Refresh from metadata; called periodically.

        Raises:
            AquiferError: metadata did not respond. The cached pauses are kept.
        """
        if self._metadata is not None:
            await self._refreshes.answer(None)

    async def pause(
        self, targets: Collection[PauseTarget], *, paused_by: str = "", reason: str = ""
    ) -> bool:
        """Pauses this manager's tasks at once, and then those of all managers.

        Returns whether the pause is durable. Idempotent: a target that is already paused keeps its
        existing pause, with that pause's author and time.

        Raises:
            InvalidRequestError: `check_new_pauses` or metadata refused the request.
            RemoteStorageUnavailableError: metadata could not be updated; the pause applies to this
                manager only.
        """
        check_new_pauses(targets, paused_by, reason)
        new_pauses = {
            target: TaskPause(
                target=target, since_ms=self._clock.now_ms(), paused_by=paused_by, reason=reason
            )
            for target in targets
        }
        added_targets = new_pauses.keys() - self._local.keys()
        self._local = new_pauses | self._local
        if self._metadata is None:
            return False
        try:
            async with self._lock:
                await self._metadata.pause_tasks(targets, paused_by=paused_by, reason=reason)
                self._durable = new_pauses | self._durable
        except InvalidRequestError:
            self._forget_local(added_targets)  # a refused pause must not apply locally either
            raise
        except RETRIABLE as error:
            raise _not_stored("paused at this manager only", error) from error
        self._forget_local(targets)  # the durable pauses take the place of the local ones
        _log("tasks_paused", targets, paused_by=paused_by, reason=reason)
        # Another manager may have paused a target earlier, so load the stored authors and times.
        # If this refresh fails, the periodic refresh loads them.
        with suppress(AquiferError):
            await self.refresh()
        return True

    async def resume(self, targets: Collection[PauseTarget]) -> bool:
        """Ends pauses for all managers. Returns whether the change is durable. Idempotent.

        Raises:
            RemoteStorageUnavailableError: metadata could not be updated; the pause remains.
        """
        if self._metadata is not None:
            try:
                async with self._lock:
                    await self._metadata.resume_tasks(targets)
                    self._durable = _without(self._durable, targets)
            except RETRIABLE as error:
                raise _not_stored("still paused", error) from error
        self._forget_local(targets)
        _log("tasks_resumed", targets)
        self._on_resumed(targets)
        return self._metadata is not None

    async def _refresh(self, asked: Sequence[None]) -> list[None]:
        """Reloads the durable pauses once for a batch of concurrent callers.

        `RequestBatcher` expects one result for each request, so this returns a None for each.
        """
        assert self._metadata is not None
        async with self._lock:
            started_s = self._clock.monotonic_s()
            async with closing(self._metadata.list_task_pauses()) as listing:
                pauses = {pause.target: pause async for pause in listing}
            self._take(pauses)
            self._refreshed_s = started_s
        return [None] * len(asked)

    def _take(self, pauses: dict[PauseTarget, TaskPause]) -> None:
        """Caches a new listing of durable pauses, logs the changes, and reports resumed targets."""
        begun = pauses.keys() - self._durable.keys()
        ended = self._durable.keys() - pauses.keys()
        self._durable = pauses
        if begun:
            _log("tasks_paused", begun)
        if ended:
            _log("tasks_resumed", ended)
            self._on_resumed(ended)

    def _forget_local(self, targets: Collection[PauseTarget]) -> None:
        """Forgets the local pauses of these targets."""
        self._local = _without(self._local, targets)


def _without(
    pauses: dict[PauseTarget, TaskPause], targets: Collection[PauseTarget]
) -> dict[PauseTarget, TaskPause]:
    gone = set(targets)
    return {target: pause for target, pause in pauses.items() if target not in gone}


def _log(event: str, targets: Collection[PauseTarget], **fields: str) -> None:
    names = sorted(map(str, targets))[:_MAX_LOGGED_NAMES]
    logger.info(event, pauses=len(targets), some=names, **fields)


def _not_stored(what: str, error: AquiferError) -> RemoteStorageUnavailableError:
    return RemoteStorageUnavailableError(
        f"{what}: metadata could not be updated; retry when it is available: {error.message}",
        reason=error.reason,
    )
