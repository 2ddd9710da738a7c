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
        # This cap of `max_requests` applies on top of the operator's `limits`.
        deletion_limits = WorkLimits()
        deletion_limits.apply({Work.DELETE: WorkLimit(concurrency=max_requests)})
        super().__init__(
            LimitedObjectStore(objects, limits, Work.DELETE), deletion_limits, Work.DELETE
        )
        self._deleter = deleter
        self._batches = RequestBatcher(
            self._send,
            most_together=deleter.bulk_keys,
            slot=self._gate.request,
            gather_s=self.gather_s,
        )
        self._clock = clock
        # The number of `delete` calls in progress.
        self._callers = 0
        # Until this time, deletions wait for others to share a request; see `gather_s`.
        self._busy_until_s = -math.inf

    def gather_s(self) -> float:
        """Returns how long a deletion should wait for others with which to share a request.

        The wait is 0 unless many deletions are running. Without it, most requests would be for one
        or two segments, and their CPU time would limit the rate.
        """
        return _GATHER_S if self._clock.monotonic_s() < self._busy_until_s else 0

    async def delete(self, keys: Sequence[str]) -> None:
        """Deletes objects one after the other, each in a request shared with other callers.

        An object that the shared request did not delete gets a request of its own, whose error
        reaches only this caller.
        """
        self._callers += 1
        if self._callers >= _BUSY_CALLERS:
            # With this many callers, it pays to wait briefly and gather fuller requests.
            self._busy_until_s = self._clock.monotonic_s() + _BUSY_FOR_S
        try:
            for key in keys:
                is_gone = await self._batches.answer(key)
                if not is_gone:
                    await super().delete([key])
        finally:
            self._callers -= 1

    async def _send(self, keys: Sequence[str]) -> list[bool]:
        """Deletes the gathered keys with one request, and returns whether each object is gone."""
        distinct = list(dict.fromkeys(keys))
        if len(distinct) == 1:
            await self._objects.delete(distinct)
            return [True] * len(keys)
        gone = set(await self._deleter.delete_in_bulk(distinct))
        return [key in gone for key in keys]
