"""The clusters that have used a key prefix."""

from aquifer_core.cluster_metadata.database_position import cluster_digest

from aquifer_storage.domain.cluster_manifests import ClusterManifests
from aquifer_storage.domain.journal_mirror import JournalMirrors
from aquifer_storage.domain.ports import ObjectStore


class StoredClusters:
    """Finds them by their manifests, owner records and journal mirrors."""

    def __init__(self, objects: ObjectStore, key_prefix: str) -> None:
        self._manifests = ClusterManifests(objects, key_prefix, _unchecked)
        self._mirrors = JournalMirrors(objects, key_prefix, _unchecked, _unchecked)

    async def ids(self) -> set[str]:
        """Their cluster ids."""
        return {
            *(each.cluster_id for each in await self._manifests.stored()),
            *await self._manifests.owners.cluster_ids(),
            *await self._mirrors.cluster_ids(),
        }

    async def has(self, digest: str) -> bool:
        """Whether one of them has this `cluster_digest`."""
        return digest in map(cluster_digest, await self.ids())


async def _unchecked() -> None:
    """These listings come before the check of the store."""
