"""Results of queries, shared by all visitors, so that open pages add little load and a slow service
delays none for long.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass, replace
from typing import Any, Final

import structlog
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import AquiferError, InternalError
from aquifer_rpc.request_context import untraced

logger = structlog.get_logger(__name__)


FRESH_S: Final = 1.0
"""A result this young is used without asking again."""
SLOW_S: Final = 0.4
"""A page does not wait for a query that took longer than this the last time."""
_SLOW_IF_OUTDATED_S: Final = 1.5
"""The same, if the page would otherwise have only an outdated result."""
WAIT_S: Final = 4.0
"""The longest that a page waits for a query."""
_REST_FACTOR: Final = 4
"""A result is also used for this many times its query's duration, which bounds the load on a large cluster."""
_LONGEST_REST_S: Final = 10.0
OUTDATED_S: Final = 15.0
"""A result this old is no longer current, apart from the time that its query takes."""
_OVERDUE_S: Final = WAIT_S - 0.5
_MAX_KEPT: Final = 64


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading[T]:
    """What a query returned or raised; neither before its first answer.

    Attributes:
        is_pending: a newer result is on its way.
        is_stale: the result may no longer hold, because it is old or the newer one is overdue.
    """

    value: T | None = None
    error: AquiferError | None = None
    age_ms: int = 0
    is_pending: bool = False
    is_stale: bool = False

    @property
    def is_missing(self) -> bool:
        """Whether the query has not ended yet."""
        return self.value is None and self.error is None

    @property
    def current(self) -> Reading[T]:
        """This reading, or a missing one if it is stale. For results that would mislead, such as "up" or a lag of 0."""
        return Reading(is_pending=True) if self.is_stale else self


@dataclass(slots=True, kw_only=True)
class _Entry:
    """A query's last result, the times of its runs, and its task while it runs."""

    last: Reading[Any] | None = None
    started_s: float = 0.0
    ended_s: float = 0.0
    took_s: float = 0.0
    running: asyncio.Task[None] | None = None


class Readings:
    """A cache of query results by key, which runs at most one query for each key at a time.

    When it is full, it evicts the key that was used least recently.
    """

    def __init__(self) -> None:
        self._entries: OrderedDict[Hashable, _Entry] = OrderedDict()
        self._tasks = TaskOwner()

    async def aclose(self) -> None:
        """Cancels the queries that run."""
        await self._tasks.cancel()

    async def read[T](
        self, key: Hashable, query: Callable[[], Awaitable[T]], wait_s: float = WAIT_S
    ) -> Reading[T]:
        """Returns the cached result of `query`, and refreshes it if it is not recent.

        The refresh runs in the background, and outlives the page that started it. If the query was
        quick the last time, this waits for the refresh, until `wait_s` after its start. If the
        refresh is still running, the last result is returned, marked as pending.
        """
        now = asyncio.get_running_loop().time
        entry = self._entry(key)
        # A slow query's result is reused for longer, which bounds the load on a large cluster.
        reuse_for_s = min(max(FRESH_S, _REST_FACTOR * entry.took_s), _LONGEST_REST_S)
        if entry.running is None and (entry.last is None or now() - entry.ended_s >= reuse_for_s):
            entry.started_s = now()
            entry.running = self._tasks.start(self._run(entry, query))
        # If the last result is outdated, even a slower query is worth waiting for.
        worth_waiting_s = _SLOW_IF_OUTDATED_S if now() - entry.ended_s > OUTDATED_S else SLOW_S
        if entry.running is not None and entry.took_s <= worth_waiting_s:
            await asyncio.wait([entry.running], timeout=max(0, entry.started_s + wait_s - now()))
        if entry.last is None:
            return Reading(is_pending=True)
        age_s, is_pending = now() - entry.ended_s, entry.running is not None
        # While a refresh runs, the last result is stale if the refresh takes too long, or if the
        # result is too old. Both limits are higher for a query that is usually slow.
        is_overdue = now() - entry.started_s >= max(_OVERDUE_S, _REST_FACTOR * entry.took_s)
        is_too_old = age_s > OUTDATED_S + 2 * entry.took_s
        is_stale = is_pending and (is_overdue or is_too_old)
        return replace(
            entry.last, age_ms=round(age_s * 1000), is_pending=is_pending, is_stale=is_stale
        )

    def _entry(self, key: Hashable) -> _Entry:
        """Returns the entry for `key`, new if necessary, and evicts the least recently used if there are too many."""
        entry = self._entries.setdefault(key, _Entry())
        self._entries.move_to_end(key)
        if len(self._entries) > _MAX_KEPT:
            _, oldest = self._entries.popitem(last=False)
            if oldest.running is not None:
                oldest.running.cancel()
        return entry

    async def _run(self, entry: _Entry, query: Callable[[], Awaitable[Any]]) -> None:
        """Runs `query`, and records in `entry` its value or error and how long it took."""
        try:
            # An open page would otherwise fill the list of traces with the console's own queries.
            with untraced():
                entry.last = Reading(value=await query())
        except AquiferError as error:
            entry.last = Reading(error=error)
        except Exception:
            logger.exception("console_query_failed")
            entry.last = Reading(error=InternalError("the console failed; see its log"))
        entry.ended_s = asyncio.get_running_loop().time()
        # `took_s` predicts the next run's duration, which the duration of a failure does not.
        entry.took_s = 0 if entry.last.error else entry.ended_s - entry.started_s
        entry.running = None
