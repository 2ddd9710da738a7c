"""Verifies that the configured store is the one metadata describes.

In the wrong store every deletion "succeeds" while the real objects stay, and copies split a log
over two places. So a marker object holds an id, which metadata records. The id travels with a copy
of the bucket. Metadata chooses it, so replicas that start together write the same marker even to a
store without conditional writes. The contents are sampled at every start, since a copy may be
incomplete.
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
        """`address` tells stores with the same `location` apart, as far as the settings can."""
        self._places = StorePlaces(objects, keys.prefix, address)
        self._sampler = StoreSampler(objects, keys, metadata)
        self.owner = owner
        self._read_only = read_only
        self._objects = objects
        self._metadata = metadata
        self._location = location
        self._marker = keys.prefix + _MARKER
        self._lock = asyncio.Lock()
        self._has_result = False
        self.mismatch: str | None = None

    @property
    def refusal(self) -> str | None:
        """Cause and remedy, if the store may not be changed."""
        return self.mismatch or (self.owner.fenced if self.owner else None)

    async def require(self) -> None:
        """Return if the store may be changed. Makes no request while there is a recent result.

        Raises:
            PreconditionError: it is the wrong store, or another database owns the cluster (STORE_MISMATCH).
            UnavailableError: there is no result yet, and metadata or the store is unavailable.
        """
        await self.require_store()
        if self.owner is not None:
            await self.owner.require()

    async def require_store(self) -> None:
        """Like `require`, regardless of which database owns the cluster."""
        if not self._has_result:
            await self.refresh()
        await self.probe()

    async def probe(self) -> None:
        """Raise if the store is known to be wrong. Reads do not wait for metadata, so neither does readiness."""
        if self.mismatch is not None:
            raise PreconditionError(self.mismatch, reason=ErrorReason.STORE_MISMATCH)

    async def refresh(self) -> None:
        """Compare again, and bind the store if metadata has none."""
        async with self._lock:
            mismatch = await self._compare()
            if mismatch and not self.mismatch and self._has_result:
                logger.error("store_mismatch", error=mismatch)
            self.mismatch, self._has_result = mismatch, True

    async def _compare(self) -> str | None:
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
        if store_id is None and self._read_only:
            return None
        # Only a starting process records a move: one still running on the old copy must not undo it.
        is_starting = (
            bound is None or not bound.store_id or not self._has_result or bool(self.mismatch)
        )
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
        """Samples the contents, and records the place if they pass.

        A store that has moved must have the whole sample. One that has not is refused only if it has
        nothing of it, because a lost object must not keep the service from starting.
        """
        recorded, here = await self._places.read(), await self._places.here(self._marker)
        expected = bound.location if bound and bound.store_id else None
        has_moved = expected is not None and (
            expected != self._location or here not in (recorded.accepted or (here,))
        )
        try:
            segments, files = await self._sampler.segments(), await self._sampler.wal_files()
        except AquiferError as error:
            if has_moved or here not in recorded.accepted:
                raise
            logger.warning("store_not_sampled", error=error.message)
            return None
        missing = (*segments.missing, *files.missing)
        lost = [key for key in missing if key not in recorded.lacking]
        if lost and has_moved:
            return f"it is an incomplete copy of {expected} that lacks {lost[0]}"
        if expected and len(lost) > 1 and not segments.found and not files.found:
            for key in segments.missing:
                if key in lost and not await self._sampler.has_reached(key):
                    return (
                        f"it is an incomplete copy of {expected}, or was emptied: it has none of "
                        f"the newest objects, such as {key}"
                    )
        if lost:
            logger.warning("store_lacks_objects", objects=len(lost), example=lost[0])
        accepted = recorded.accepted if here in recorded.accepted else (here, *recorded.accepted)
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
