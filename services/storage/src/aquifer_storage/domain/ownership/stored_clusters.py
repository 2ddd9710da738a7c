"""The clusters that have used a key prefix."""

from aquifer_core.cluster_metadata.database_position import cluster_digest

from aquifer_storage.domain.cluster_manifests import ClusterManifests
from aquifer_storage.domain.journal_mirror import mirrored_clusters
from aquifer_storage.domain.ports import ObjectStore


class StoredClusters:
    """Finds the clusters of a store by their manifests, owner records and journal mirrors."""

    def __init__(self, objects: ObjectStore, key_prefix: str) -> None:
        self._manifests = ClusterManifests(objects, key_prefix, _unchecked)
        self._objects = objects
        self._key_prefix = key_prefix

    async def ids(self) -> set[str]:
        """Returns the ids of all clusters."""
        return {
            *(manifest.cluster_id for manifest in await self._manifests.stored()),
            *await self._manifests.owners.cluster_ids(),
            *await mirrored_clusters(self._objects, self._key_prefix),
        }

    async def has(self, digest: str) -> bool:
        """Whether a cluster in the store has this `cluster_digest`."""
        return digest in map(cluster_digest, await self.ids())


async def _unchecked() -> None:
    """Skips the check of the store's identity, which needs these listings first."""
