"""The object store as the deletion of segments sees it."""

import math
from collections.abc import Sequence
from typing import Final

from aquifer_core.ports import Clock
from aquifer_core.runtime.gathered import RequestBatcher

from aquifer_storage.domain.limits.limited_store import LimitedObjectStore
from aquifer_storage.domain.limits.work_limits import Work, WorkLimit, WorkLimits
from aquifer_storage.domain.maintenance.bulk_deleter import BulkDeleter
from aquifer_storage.domain.ports import ObjectStore

_BUSY_CALLERS: Final = 16
"""More than the threads of one broker's retention, which delete one segment after the other and
would be slowed by a wait.
"""
_BUSY_FOR_S: Final = 1.0
_GATHER_S: Final = 0.025


class DeletingStore(LimitedObjectStore):
    """Limits the requests of all deletions together, so that copies and reads always find a
    connection.

    Deletions that wait for their turn share the store's bulk requests. Each caller's objects still
    go one after the other, so an interruption leaves a segment in a state that a single deletion
    could have left.
    """

    def __init__(
        self,
        objects: ObjectStore,
        limits: WorkLimits,
        deleter: BulkDeleter,
        clock: Clock,
        *,
        max_requests: int,
    ) -> None:
        share = WorkLimits()
        share.apply({Work.DELETE: WorkLimit(concurrency=max_requests)})
        super().__init__(LimitedObjectStore(objects, limits, Work.DELETE), share, Work.DELETE)
        self._deleter = deleter
        self._batches = RequestBatcher(
            self._send,
            most_together=deleter.bulk_keys,
            slot=self._gate.request,
            gather_s=self.gather_s,
        )
        self._clock = clock
        self._callers = 0
        self._busy_until_s = -math.inf

    def gather_s(self) -> float:
        """Returns how long a step of a deletion should wait for others to share its request; 0
        unless many deletions are running.

        Without the wait most requests would be for one or two segments, and their CPU time would
        limit the rate.
        """
        return _GATHER_S if self._clock.monotonic_s() < self._busy_until_s else 0

    async def delete(self, keys: Sequence[str]) -> None:
        """Deletes objects in order.

        One that a bulk request has left gets a request of its own, and fails only its caller.
        """
        self._callers += 1
        if self._callers >= _BUSY_CALLERS:
            self._busy_until_s = self._clock.monotonic_s() + _BUSY_FOR_S
        try:
            for key in keys:
                if not await self._batches.answer(key):
                    await super().delete([key])
        finally:
            self._callers -= 1

    async def _send(self, keys: Sequence[str]) -> list[bool]:
        """Returns whether each object is gone."""
        distinct = list(dict.fromkeys(keys))
        if len(distinct) == 1:
            await self._objects.delete(distinct)
            return [True] * len(keys)
        gone = set(await self._deleter.delete_in_bulk(distinct))
        return [key in gone for key in keys]
