"""Cluster manifests: immutable objects, numbered per cluster."""

import re
from collections.abc import Awaitable, Callable, Sequence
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
_SPACING_MS: Final = 30_000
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
        """Writes a manifest and prunes old ones. Returns whether it was written and is the newest."""
        is_new = await self.create(cluster_id, sequence, data)
        return await self.prune(cluster_id) <= sequence and is_new

    async def create(self, cluster_id: str, sequence: int, data: bytes) -> bool:
        """Writes a manifest unless it exists, and returns whether it did."""
        await self._require_identity()
        return bool(await self._objects.create(self._key(cluster_id, sequence), data))

    async def prune(self, cluster_id: str) -> int:
        """Deletes a cluster's surplus manifests, and returns its highest sequence number (0 if none).

        Call it only after `create`, which checks that the store may be changed.
        """
        newest_first = [
            manifest for manifest in await self.stored() if manifest.cluster_id == cluster_id
        ]
        if keys := [self._key(cluster_id, old.sequence) for old in _surplus(newest_first)]:
            try:
                await self._objects.delete(keys)
            except AquiferError as error:  # the new one is written, and the next write tries again
                logger.warning("cluster_manifest_kept", error=error.message)
        return newest_first[0].sequence if newest_first else 0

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


def _surplus(newest_first: Sequence[StoredManifest]) -> list[StoredManifest]:
    """Returns the manifests that may be deleted.

    The three newest manifests stay. Up to three *spaced* manifests stay too. To find those, it
    walks from the oldest manifest to the newest, picks one whenever half a minute has passed since
    the previous pick, and keeps the last three picks.

    The spaced manifests are for replicas of the bucket. Transactions can cause many manifests in a
    second, so the newest three may be short-lived. A replica gets writes and deletions late and in
    any order, so at a given moment it might have none of them.
    """
    spaced: list[StoredManifest] = []
    for manifest in reversed(newest_first):
        if not spaced or manifest.modified_ms - spaced[-1].modified_ms >= _SPACING_MS:
            spaced.append(manifest)
    return [manifest for manifest in newest_first[_KEPT:] if manifest not in spaced[-_KEPT:]]
