"""gRPC front end of `AuditStore`."""

from collections.abc import AsyncIterator
from typing import Final

from aquifer.metadata.v1 import audit_service_pb2 as pb
from aquifer.metadata.v1.audit_service_pb2_grpc import AuditServiceServicer
from aquifer_rpc.convert import tip_to_pb, uuid_from_pb
from aquifer_rpc.convert.health import gap_from_pb

from aquifer_metadata.domain.audit import AuditStore

_PAGE_NUMBERS: Final = 100_000


class AuditServicer(AuditServiceServicer):
    """Serves `AuditService`."""

    def __init__(self, store: AuditStore) -> None:
        self._store = store

    async def ListStoredOffsets(
        self, request: pb.ListStoredOffsetsRequest, context: object
    ) -> AsyncIterator[pb.ListStoredOffsetsResponse]:
        async for partitions in self._store.stored_offsets(request.topic):
            page, numbers = pb.ListStoredOffsetsResponse(), 0
            for each in partitions:
                if numbers >= _PAGE_NUMBERS:
                    yield page
                    page, numbers = pb.ListStoredOffsetsResponse(), 0
                page.partitions.add(
                    **each._asdict() | {"topic_id_partition": tip_to_pb(each.topic_id_partition)}
                )
                numbers += len(each.segment_runs)
            yield page

    async def AcceptGaps(
        self, request: pb.AcceptGapsRequest, context: object
    ) -> pb.AcceptGapsResponse:
        await self._store.accept(
            uuid_from_pb(request.topic_id, "topic_id"), list(map(gap_from_pb, request.gaps))
        )
        return pb.AcceptGapsResponse()
