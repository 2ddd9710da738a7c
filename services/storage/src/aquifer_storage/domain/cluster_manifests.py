"""Cluster manifests: immutable objects, numbered per cluster."""

import re
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

import structlog
from aquifer_core.errors import AquiferError, InvalidRequestError

from aquifer_storage.domain.hand_overs import HandOvers
from aquifer_storage.domain.object_key import INTERNAL_FOLDER
from aquifer_storage.domain.ownership.records import OwnerRecords
from aquifer_storage.domain.ports import ObjectStore

logger = structlog.get_logger(__name__)

_KEPT: Final = 3
_NAME: Final = re.compile(r"([\w-]{1,128})/(0[0-8]\d{18})\.json\.gz", re.ASCII)


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredManifest:
    """A manifest in the store."""

    cluster_id: str
    sequence: int
    modified_ms: int


class ClusterManifests:
    """Reads and writes the manifests under a key prefix."""

    def __init__(
        self,
        objects: ObjectStore,
        key_prefix: str,
        require_identity: Callable[[], Awaitable[None]],
        folder: str = "clusters",
    ) -> None:
        self._require_identity = require_identity
        self._objects = objects
        self.owners = OwnerRecords(objects, key_prefix)
        self.hand_overs = HandOvers(objects, key_prefix, require_identity)
        self._prefix = f"{key_prefix}{INTERNAL_FOLDER}{folder}/"

    async def put(self, cluster_id: str, sequence: int, data: bytes) -> bool:
        """Writes a manifest unless it exists, then deletes the cluster's oldest ones. Returns whether this data is the newest."""
        await self._require_identity()
        is_new = await self._objects.create(self._key(cluster_id, sequence), data)
        own = [manifest for manifest in await self.stored() if manifest.cluster_id == cluster_id]
        for old in own[_KEPT:]:
            try:
                await self._objects.delete([self._key(cluster_id, old.sequence)])
            except AquiferError as error:  # the new one is written, and the next write tries again
                logger.warning("cluster_manifest_kept", sequence=old.sequence, error=error.message)
        return bool(is_new) and all(each.sequence <= sequence for each in own)

    async def get(self, cluster_id: str, sequence: int) -> bytes:
        return await self._objects.get(self._key(cluster_id, sequence))

    async def stored(self) -> list[StoredManifest]:
        """Lists the manifests of all clusters, highest sequence number first."""
        manifests = [
            StoredManifest(cluster_id=name[1], sequence=int(name[2]), modified_ms=info.modified_ms)
            async for info in self._objects.list_objects(self._prefix)
            if (name := _NAME.fullmatch(info.key, len(self._prefix)))
        ]
        return sorted(manifests, key=lambda manifest: manifest.sequence, reverse=True)

    def _key(self, cluster_id: str, sequence: int) -> str:
        name = f"{cluster_id}/{sequence:020d}.json.gz"
        if not _NAME.fullmatch(name):
            raise InvalidRequestError(
                f"invalid cluster id {cluster_id!r} or sequence number {sequence}"
            )
        return self._prefix + name
