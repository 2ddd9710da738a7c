"""Client of the journal's mirror, which is its copy in the bucket, through the storage service."""

from collections.abc import Sequence
from typing import Final

from aquifer_core.journal.store import MirrorObject
from aquifer_rpc.channel import Channel
from aquifer_rpc.convert.journal import mirror_object_from_pb, mirror_object_to_pb
from aquifer_rpc.group_pages import PAGE_SIZE

from aquifer_client.services.storage import StorageServiceClient

_DEADLINE_S: Final = 10.0
_LIST_DEADLINE_S: Final = 120.0


class GrpcJournalMirror:
    """Implements `JournalMirror`."""

    def __init__(self, channel: Channel, cluster_id: str) -> None:
        self._storage = StorageServiceClient(channel)
        self._cluster_id = cluster_id

    async def put(self, name: MirrorObject, rounds: bytes) -> None:
        await self._storage.put_mirror_object.within(_DEADLINE_S)(
            cluster_id=self._cluster_id, name=mirror_object_to_pb(name), rounds=rounds
        )

    async def objects(self) -> Sequence[MirrorObject]:
        listing = self._storage.list_mirror_objects.within(_LIST_DEADLINE_S)
        async with listing.open(cluster_id=self._cluster_id) as pages:
            return [mirror_object_from_pb(name) async for page in pages for name in page.names]

    async def get(self, name: MirrorObject) -> bytes:
        response = await self._storage.get_mirror_object.within(_DEADLINE_S)(
            cluster_id=self._cluster_id, name=mirror_object_to_pb(name)
        )
        return response.rounds

    async def delete(self, names: Sequence[MirrorObject]) -> None:
        for start in range(0, len(names), PAGE_SIZE):
            await self._storage.delete_mirror_objects(
                cluster_id=self._cluster_id,
                names=map(mirror_object_to_pb, names[start : start + PAGE_SIZE]),
            )

    async def delete_each(self, names: Sequence[MirrorObject]) -> dict[MirrorObject, str]:
        """Deletes objects with one call, and returns the cause of failure for each object that remains."""
        response = await self._storage.delete_mirror_objects(
            cluster_id=self._cluster_id, names=map(mirror_object_to_pb, names), allow_partial=True
        )
        return {mirror_object_from_pb(failure.name): failure.cause for failure in response.failures}
