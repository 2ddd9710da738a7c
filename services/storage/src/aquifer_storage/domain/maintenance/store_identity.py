"""Verifies that the configured store is the one metadata describes.

In the wrong store every deletion "succeeds" while the real objects stay, and copies split a log over two places. So a marker object holds
an id, which metadata records. The id travels with a copy of the bucket. Metadata chooses it, so replicas that start together write the same
marker even to a store without conditional writes.
"""

import asyncio
import json
import shlex
from typing import Final

import structlog
from aquifer_core.cluster_metadata.store_binding import StoreBinding
from aquifer_core.errors import (
    CorruptSegmentError,
    ErrorReason,
    PreconditionError,
    RemoteResourceNotFoundError,
)
from aquifer_core.ids import RemoteLogSegmentId

from aquifer_storage.domain.maintenance.metadata_view import BindingUnsupportedError, MetadataView
from aquifer_storage.domain.manifest.json_fields import JsonFields
from aquifer_storage.domain.object_key import INTERNAL_FOLDER, ObjectKeys
from aquifer_storage.domain.ownership.cluster_owner import ClusterOwner
from aquifer_storage.domain.ports import ObjectStore
from aquifer_storage.domain.wal.keys import WalKeys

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
        owner: ClusterOwner | None = None,
        read_only: bool = False,
    ) -> None:
        self.owner = owner
        self._read_only = read_only
        self._objects = objects
        self._keys = keys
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
            try:
                mismatch = await self._compare()
            except BindingUnsupportedError:
                mismatch = self.mismatch
                if not self._has_result:
                    logger.warning("store_not_verified", remedy="upgrade the metadata service")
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
        if bound is None or not bound.store_id or not self._has_result or self.mismatch:
            binding = StoreBinding(
                store_id=store_id or await self._create_id(bound), location=self._location
            )
            if binding != bound:
                await self._metadata.bind(binding, bound)
                logger.info("store_bound", store_id=binding.store_id, location=binding.location)
        return None

    async def _refusal(self, bound: StoreBinding | None, store_id: str | None) -> str | None:
        if bound is None:
            found, missing = await self._sample()
            if missing and not found:
                return f"it has none of the newest segments, such as {missing[0]}"
        elif not bound.store_id:
            if bound.location != self._location:
                return f"an operator has adopted {bound.location}"
        elif bound.store_id != store_id:
            state = f"has id {store_id}" if store_id else "is missing"
            return f"metadata expects store {bound.store_id}, last seen at {bound.location}, but {self._marker} {state}"
        elif bound.location != self._location:
            _, missing = await self._sample()
            if missing := missing or await self._missing_wal_files():
                return f"it is an incomplete copy of {bound.location} that lacks {missing[0]}"
        return None

    async def _sample(self) -> tuple[int, list[str]]:
        """How many sampled segments the store has, and the manifest keys of the others."""
        sampled = await self._sampled_keys()
        missing = [key for key in sampled if await self._objects.size_bytes(key) is None]
        found = len(sampled) - len(missing)
        if missing:  # retention may have deleted them since
            missing = [key for key in missing if await self._metadata.is_live(sampled[key])]
        return found, missing

    async def _missing_wal_files(self) -> list[str]:
        key_of = WalKeys(self._keys.prefix).of
        sampled = map(key_of, await self._metadata.sample_wal_files())
        missing = [key for key in sampled if await self._objects.size_bytes(key) is None]
        if missing:  # they may have been released since
            pinned = set(map(key_of, await self._metadata.sample_wal_files()))
            missing = [key for key in missing if key in pinned]
        return missing

    async def _sampled_keys(self) -> dict[str, RemoteLogSegmentId]:
        segments = await self._metadata.sample_segments()
        return {self._keys.of(each).manifest: each.segment_id for each in segments}

    async def _read_id(self) -> str:
        return JsonFields.parse(await self._objects.get(self._marker), self._marker).text(
            "store_id"
        )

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
