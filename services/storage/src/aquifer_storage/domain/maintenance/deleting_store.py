"""The object store as the deletion of segments sees it."""

from collections.abc import Mapping, Sequence

from aquifer_core._concurrency.batcher import Batcher

from aquifer_storage.domain.limits.limited_store import LimitedObjectStore
from aquifer_storage.domain.limits.work_limits import Work, WorkLimit, WorkLimits
from aquifer_storage.domain.maintenance.bulk_deleter import BulkDeleter
from aquifer_storage.domain.ports import ObjectStore


class DeletingStore(LimitedObjectStore):
    """Limits the requests of all deletions together, so that copies and reads always find a connection.

    Deletions that wait for their turn share the store's bulk requests. Each caller's objects still go one after the other, so an
    interruption leaves a segment in a state that a single deletion could have left.
    """

    def __init__(
        self, objects: ObjectStore, limits: WorkLimits, deleter: BulkDeleter, *, max_requests: int
    ) -> None:
        share = WorkLimits()
        share.apply({Work.DELETE: WorkLimit(concurrency=max_requests)})
        super().__init__(LimitedObjectStore(objects, limits, Work.DELETE), share, Work.DELETE)
        self._deleter = deleter
        self._batches = Batcher(self._send, self._gate.request, max_items=deleter.bulk_keys)

    async def delete(self, keys: Sequence[str]) -> None:
        """Deletes objects in order. One that a bulk request has left gets a request of its own, and fails only its caller."""
        for key in keys:
            if not await self._batches.submit(key):
                await super().delete([key])

    async def _send(self, keys: Sequence[str]) -> Mapping[str, bool]:
        """Returns whether each object is gone."""
        if len(keys) == 1:
            await self._objects.delete(keys)
            return dict.fromkeys(keys, True)
        gone = set(await self._deleter.delete_in_bulk(keys))
        return {key: key in gone for key in keys}
