"""Client of the journal's mirror in the storage service."""

from collections.abc import Sequence
from contextlib import aclosing
from typing import Final

from aquifer.storage.v1 import journal_mirror_service_pb2 as pb
from aquifer.storage.v1.journal_mirror_service_pb2_grpc import JournalMirrorServiceStub
from aquifer_core.journal.store import MirrorObject
from aquifer_rpc.channel import Channel
from aquifer_rpc.client.calls import call_stream, call_unary
from aquifer_rpc.convert.journal import mirror_object_from_pb, mirror_object_to_pb
from aquifer_rpc.group_pages import PAGE_SIZE

_DEADLINE_S: Final = 10.0
_LIST_DEADLINE_S: Final = 120.0


class GrpcJournalMirror:
    """Implements `JournalMirror`."""

    def __init__(self, channel: Channel, cluster_id: str) -> None:
        self._stub = JournalMirrorServiceStub(channel)
        self._cluster_id = cluster_id

    async def put(self, name: MirrorObject, rounds: bytes) -> None:
        request = pb.PutMirrorObjectRequest(
            cluster_id=self._cluster_id, name=mirror_object_to_pb(name), rounds=rounds
        )
        await call_unary(self._stub.PutMirrorObject, request, deadline_s=_DEADLINE_S)

    async def objects(self) -> Sequence[MirrorObject]:
        request = pb.ListMirrorObjectsRequest(cluster_id=self._cluster_id)
        pages = call_stream(self._stub.ListMirrorObjects, request, deadline_s=_LIST_DEADLINE_S)
        async with aclosing(pages):
            return [mirror_object_from_pb(name) async for page in pages for name in page.names]

    async def get(self, name: MirrorObject) -> bytes:
        request = pb.GetMirrorObjectRequest(
            cluster_id=self._cluster_id, name=mirror_object_to_pb(name)
        )
        response = await call_unary(self._stub.GetMirrorObject, request, deadline_s=_DEADLINE_S)
        return response.rounds

    async def delete(self, names: Sequence[MirrorObject]) -> None:
        for start in range(0, len(names), PAGE_SIZE):
            request = pb.DeleteMirrorObjectsRequest(
                cluster_id=self._cluster_id,
                names=map(mirror_object_to_pb, names[start : start + PAGE_SIZE]),
            )
            await call_unary(self._stub.DeleteMirrorObjects, request)

    async def delete_each(self, names: Sequence[MirrorObject]) -> dict[MirrorObject, str]:
        """Deletes objects with one call, and returns the cause for each that is left."""
        request = pb.DeleteMirrorObjectsRequest(
            cluster_id=self._cluster_id, names=map(mirror_object_to_pb, names), allow_partial=True
        )
        response = await call_unary(self._stub.DeleteMirrorObjects, request)
        return {mirror_object_from_pb(failure.name): failure.cause for failure in response.failures}
