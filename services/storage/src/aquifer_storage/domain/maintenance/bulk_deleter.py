"""Deletes many objects that do not depend on each other, with a result for each."""

import asyncio
from collections.abc import Callable, Collection, Coroutine, Sequence
from functools import partial
from typing import Final

import structlog
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import (
    AquiferError,
    InternalError,
    PreconditionError,
    RemoteStorageUnavailableError,
)

from aquifer_storage.domain.limits.work_limits import Work, WorkLimits
from aquifer_storage.domain.ports import BulkStore, ObjectStore

logger = structlog.get_logger(__name__)


_PATIENCE_S: Final = 5.0
_BULK_PATIENCE: Final = 3
"""A bulk request may take this many times as long, since falling back to single requests would add
to a slow store's load.
"""


class BulkDeleter:
    """Deletes with the store's bulk request where it has one, and deletes what remains with
    concurrent single requests.
    """

    def __init__(
        self,
        objects: ObjectStore,
        limits: WorkLimits,
        *,
        max_requests: int,
        patience_s: float = _PATIENCE_S,
    ) -> None:
        """Creates a deleter.

        Args:
            max_requests: The most requests in progress, for all callers together.
            patience_s: How long a single request and its retries may delay the other results before
                the request is given up.
        """
        self._objects = objects
        self._bulk = objects if isinstance(objects, BulkStore) else None
        self.bulk_keys = self._bulk.bulk_keys if self._bulk else 1
        self._gate = limits.of(Work.DELETE)
        self._slots = asyncio.Semaphore(max_requests)
        self._patience_s = patience_s
        self._requests = TaskOwner()

    async def delete(self, keys: Sequence[str]) -> dict[str, AquiferError]:
        """Deletes objects, and returns the error of each key whose object may still exist.

        Missing objects count as deleted.

        Raises:
            PreconditionError: The service may not change the store at all.
        """
        gone: set[str] = set()
        # Try bulk requests first. Each key that they leave then gets a request of its own.
        if len(keys) > 1:
            size = self.bulk_keys
            groups = (self.delete_in_bulk(keys[at : at + size]) for at in range(0, len(keys), size))
            gone.update(*await asyncio.gather(*groups))
        left = [key for key in keys if key not in gone]
        results = await asyncio.gather(*map(self._delete_one, left))
        failed = {key: error for key, error in zip(left, results, strict=True) if error}
        for error in failed.values():
            if isinstance(error, PreconditionError):
                raise error
        return failed

    async def close(self) -> None:
        """Waits for the requests that were given up. The store stays open."""
        await self._requests.cancel()

    async def delete_in_bulk(self, keys: Sequence[str]) -> Collection[str]:
        """Makes one bulk request for up to `bulk_keys` objects, and returns the keys that are gone.

        The result is empty if the request fails or the store has no bulk request. After an
        `InternalError`, the store is treated as having none.
        """
        if (bulk := self._bulk) is None:
            return ()
        try:
            return await self._request(
                partial(bulk.delete_in_bulk, keys), _BULK_PATIENCE * self._patience_s
            )
        except AquiferError as error:
            if isinstance(error, InternalError) and self._bulk is not None:
                logger.warning("object_store_cannot_delete_in_bulk", error=error.message)
                self._bulk = None
            return ()

    async def _delete_one(self, key: str) -> AquiferError | None:
        try:
            await self._request(partial(self._objects.delete, [key]), self._patience_s)
        except AquiferError as error:
            return error
        return None

    async def _request[T](
        self, send: Callable[[], Coroutine[None, None, T]], patience_s: float
    ) -> T:
        """Calls `send` within the concurrency limits, and returns its result.

        After `patience_s` the request is cancelled, and is not waited for. It keeps its slot until
        its thread ends.

        Raises:
            RemoteStorageUnavailableError: The request took longer than `patience_s`.
        """
        async with self._gate.request():
            await self._slots.acquire()
            task = self._requests.start(send())
            task.add_done_callback(lambda _: self._slots.release())
            try:
                await asyncio.wait([task], timeout=patience_s)
            finally:
                is_late = task.cancel()  # `cancel` returns False if the task has already ended.
        if is_late:
            raise RemoteStorageUnavailableError(
                f"the store did not carry out the deletion within {patience_s:g} s"
            )
        return task.result()
