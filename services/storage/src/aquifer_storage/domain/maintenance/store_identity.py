"""Verifies that the configured store is the one that the metadata service describes.

In the wrong store every deletion "succeeds" while the real objects stay, and copies split a log
over two places. So a *marker* object holds a store id. Metadata records that id and the store's
location as its *binding*. Metadata also chooses the id, so instances that start together write the
same marker even to a store without conditional writes.

The id travels with a copy of the bucket, and a copy may be incomplete. So every start looks for a
sample of the newest objects. A *place* is a digest of the store's address and of the marker's write
time, which tells a copy from the original. The store has a record of the places where it was
accepted, and of the sampled objects that it lacked then.
"""

import asyncio
import json
import shlex
from typing import Final

import structlog
from aquifer_core.cluster_metadata.store_binding import StoreBinding
from aquifer_core.errors import (
    AquiferError,
    CorruptSegmentError,
    ErrorReason,
    PreconditionError,
    RemoteResourceNotFoundError,
)

from aquifer_storage.domain.maintenance.metadata_view import MetadataView
from aquifer_storage.domain.maintenance.store_places import MAX_PLACES, Places, StorePlaces
from aquifer_storage.domain.maintenance.store_sample import StoreSampler
from aquifer_storage.domain.manifest.json_fields import JsonFields
from aquifer_storage.domain.object_key import INTERNAL_FOLDER, ObjectKeys
from aquifer_storage.domain.ownership.cluster_owner import ClusterOwner
from aquifer_storage.domain.ports import ObjectStore

logger = structlog.get_logger(__name__)

_MARKER: Final = INTERNAL_FOLDER + "store.json"


class StoreIdentity:
    """Compares the store with metadata. The last result stands while either is unavailable.

    Attributes:
        mismatch: cause and remedy, if the last comparison found the wrong store.
        owner: decides whether this database may still change the cluster's objects.
    """

    def __init__(
        self,
        objects: ObjectStore,
        keys: ObjectKeys,
        metadata: MetadataView,
        location: str,
        *,
        address: str = "",
        owner: ClusterOwner | None = None,
        read_only: bool = False,
    ) -> None:
        """Creates the check. Nothing is compared until `refresh` or `require` is called.

        Args:
            location: The store's bucket or directory and its key prefix, as a URL.
            address: The store's endpoint or account. Two stores can have the same `location`, and
                this helps to tell them apart.
            read_only: Write nothing to the store.
        """
        self._places = StorePlaces(objects, keys.prefix, address)
        self._sampler = StoreSampler(objects, keys, metadata)
        self.owner = owner
        self._read_only = read_only
        self._objects = objects
        self._metadata = metadata
        self._location = location
        self._marker = keys.prefix + _MARKER
        self._lock = asyncio.Lock()
        self._has_result = False  # Whether a comparison has been completed.
        self.mismatch: str | None = None

    @property
    def refusal(self) -> str | None:
        """Cause and remedy, if the store may not be changed."""
        return self.mismatch or (self.owner.fenced if self.owner else None)

    async def require(self) -> None:
        """Raises unless the store may be changed. It makes no request while there is a recent result.

        Raises:
            PreconditionError: It is the wrong store, or another database owns the cluster
                (STORE_MISMATCH).
            UnavailableError: There is no result yet, and metadata or the store is unavailable.
        """
        await self.require_store()
        if self.owner is not None:
            await self.owner.require()

    async def require_store(self) -> None:
        """Raises unless this is the right store, whichever database owns the cluster."""
        if not self._has_result:
            await self.refresh()
        await self.probe()

    async def probe(self) -> None:
        """Raise if the store is known to be wrong. Reads do not wait for metadata, so neither does readiness."""
        if self.mismatch is not None:
            raise PreconditionError(self.mismatch, reason=ErrorReason.STORE_MISMATCH)

    async def refresh(self) -> None:
        """Compares the store with metadata again, and updates `mismatch`.

        If metadata has no binding yet, this store is recorded as the bound one.
        """
        async with self._lock:
            mismatch = await self._compare()
            # Log only when a store that was right turns wrong.
            if mismatch and not self.mismatch and self._has_result:
                logger.error("store_mismatch", error=mismatch)
            self.mismatch, self._has_result = mismatch, True

    async def _compare(self) -> str | None:
        """Returns the cause and remedy if this is the wrong store, and None if it is the right one.

        It compares the id in the store's marker with metadata's binding, and creates the marker if
        an acceptable store has none. If the process is starting, or the binding has another
        location, the store must also have a sample of the newest objects. A starting process then
        binds metadata to this store.
        """
        bound = await self._metadata.binding()
        if not self._has_result:
            await self._objects.check()
        try:
            store_id = await self._read_id()
        except RemoteResourceNotFoundError:
            store_id = None
        except CorruptSegmentError as error:
            return self._explain(f"{error.message} (restore or delete that object)")
        if cause := await self._refusal(bound, store_id):
            return self._explain(cause)
        if store_id is None and self._read_only:  # A read-only service cannot create the marker.
            return None
        # Only a starting process records that the store has moved. A process that still runs on
        # the old copy must not undo that.
        was_accepted_last_time = self._has_result and not self.mismatch
        metadata_has_store_id = bound is not None and bool(bound.store_id)
        is_starting = not (was_accepted_last_time and metadata_has_store_id)
        store_id = store_id or await self._create_id(bound)
        is_elsewhere = bound is not None and bound.location != self._location
        if (is_starting or is_elsewhere) and (cause := await self._incompleteness(bound)):
            return self._explain(cause)
        binding = StoreBinding(store_id=store_id, location=self._location)
        if is_starting and binding != bound:
            await self._metadata.bind(binding, bound)
            logger.info("store_bound", store_id=binding.store_id, location=binding.location)
        return None

    async def _refusal(self, bound: StoreBinding | None, store_id: str | None) -> str | None:
        """Returns why this store cannot be the one that metadata describes, or None if it can.

        - If metadata has no binding, the store is refused if it lacks all the newest segments.
        - If the binding has no store id, an operator has run `aquifer store adopt`. The store is
          refused unless it is at the adopted location.
        - Otherwise the store is refused unless its marker has the binding's store id.

        Args:
            bound: Metadata's binding, if there is one.
            store_id: The id in this store's marker; None if the marker is missing.
        """
        if bound is None:
            sample = await self._sampler.segments()
            if sample.missing and not sample.found:
                return f"it has none of the newest segments, such as {sample.missing[0]}"
        elif not bound.store_id:
            if bound.location != self._location:
                return f"an operator has adopted {bound.location}"
        elif bound.store_id != store_id:
            state = f"has id {store_id}" if store_id else "is missing"
            return f"metadata expects store {bound.store_id}, last seen at {bound.location}, but {self._marker} {state}"
        return None

    async def _incompleteness(self, bound: StoreBinding | None) -> str | None:
        """Looks for the newest objects, and returns why the store is incomplete, or None.

        A store has *moved* if it is at another location than the bound one, or at a place that was
        never accepted. A moved store may be an unfinished copy, so it must have the whole sample,
        apart from objects that it was already known to lack.

        A store that has not moved is refused only if it has nothing of the sample, because a lost
        object must not keep the service from starting.

        If the store passes, the current place is recorded as accepted.
        """
        recorded = await self._places.read()
        current_place = await self._places.here(self._marker)
        bound_location = bound.location if bound and bound.store_id else None
        # If no place is recorded yet, only a different location counts as a move.
        is_new_place = bool(recorded.accepted) and current_place not in recorded.accepted
        has_moved = bound_location is not None and (
            bound_location != self._location or is_new_place
        )
        try:
            segments, wal_files = await self._sampler.segments(), await self._sampler.wal_files()
        except AquiferError as error:
            # Only a store that was accepted at this place before may go without a sample.
            if has_moved or current_place not in recorded.accepted:
                raise
            logger.warning("store_not_sampled", error=error.message)
            return None
        missing = (*segments.missing, *wal_files.missing)
        newly_missing = [key for key in missing if key not in recorded.lacking]
        if newly_missing and has_moved:
            return f"it is an incomplete copy of {bound_location} that lacks {newly_missing[0]}"
        has_none_of_sample = not segments.found and not wal_files.found
        # A single missing object may simply be lost.
        looks_empty = bound_location and has_none_of_sample and len(newly_missing) > 1
        if looks_empty:
            # A store that has later segments is not empty; the database may be an old backup.
            for key in segments.missing:
                if key in newly_missing and not await self._sampler.has_reached(key):
                    return (
                        f"it is an incomplete copy of {bound_location}, or was emptied: it has none of "
                        f"the newest objects, such as {key}"
                    )
        if newly_missing:
            logger.warning(
                "store_lacks_objects", objects=len(newly_missing), example=newly_missing[0]
            )
        accepted = recorded.accepted
        if current_place not in accepted:
            accepted = (current_place, *accepted)
        places = Places(accepted=accepted[:MAX_PLACES], lacking=missing)
        if places != recorded and not self._read_only:
            await self._places.write(places)
        return None

    async def _read_id(self) -> str:
        fields = JsonFields.parse(await self._objects.get(self._marker), self._marker)
        return fields.text("store_id")

    async def _create_id(self, bound: StoreBinding | None) -> str:
        store_id = await self._metadata.new_store_id(self._location, bound)
        document = {"format_version": 1, "store_id": store_id}
        await self._objects.create(self._marker, json.dumps(document).encode())
        return await self._read_id()  # another cluster may have won

    def _explain(self, cause: str) -> str:
        return (
            f"{self._location} is not the store that metadata describes: {cause}. Nothing is copied or deleted."
            " Correct the endpoint, bucket or key prefix, or copy the whole store here. To use this store as it is,"
            f" run `aquifer store adopt {shlex.quote(self._location)}`"
        )
