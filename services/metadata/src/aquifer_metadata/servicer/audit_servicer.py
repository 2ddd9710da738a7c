"""gRPC front end of `AuditStore`, for the audit that accounts for every offset.

A *gap* is a range of offsets whose records are lost. A log's *known bounds* are its last recorded
start and end.
"""

from collections.abc import AsyncIterator, Sequence
from typing import Any, Final

from aquifer.metadata.v1 import audit_service_pb2 as pb
from aquifer.metadata.v1.audit_service_pb2_grpc import AuditServiceServicer
from aquifer_core.bounds.services import REQUEST_ELEMENTS
from aquifer_core.errors import InvalidRequestError
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.convert import tip_to_pb, uuid_from_pb
from aquifer_rpc.convert.health import gap_from_pb
from aquifer_rpc.convert.known_bounds import bounds_from_pb, bounds_to_pb

from aquifer_metadata.domain.audit import AuditStore, DeclaredStart, StoredBounds

_MAX_INTEGERS_PER_PAGE: Final = 100_000
_MAX_CHANGED_TOPICS: Final = 100_000


class AuditServicer(AuditServiceServicer):
    """Serves `AuditService`."""

    def __init__(self, store: AuditStore) -> None:
        self._store = store

    async def ListChangedTopics(
        self, request: pb.ListChangedTopicsRequest, context: object
    ) -> pb.ListChangedTopicsResponse:
        """Lists the topics that have changed since a cursor.

        If they are unknown or too many, the response has no ids and `is_complete` stays false.
        """
        cursor, topic_ids, version = await self._store.changed_topics(request.cursor)
        response = pb.ListChangedTopicsResponse(cursor=cursor, cluster_version=version)
        if topic_ids is not None and len(topic_ids) <= _MAX_CHANGED_TOPICS:
            response.is_complete = True
            response.topic_ids.extend(map(str, topic_ids))
        return response

    async def ListStoredOffsets(
        self, request: pb.ListStoredOffsetsRequest, context: object
    ) -> AsyncIterator[pb.ListStoredOffsetsResponse]:
        """Streams the offsets that segments and the journal hold of each partition.

        To bound the size of a message, a page ends once its `segment_runs` hold
        `_MAX_INTEGERS_PER_PAGE` integers.
        """
        async for partitions in self._store.stored_offsets(request.topic, _ids(request.topic_ids)):
            page, integers_in_page = pb.ListStoredOffsetsResponse(), 0
            for partition in partitions:
                if integers_in_page >= _MAX_INTEGERS_PER_PAGE:
                    yield page
                    page, integers_in_page = pb.ListStoredOffsetsResponse(), 0
                page.partitions.add(
                    **partition._asdict()
                    | {"topic_id_partition": tip_to_pb(partition.topic_id_partition)}
                )
                integers_in_page += len(partition.segment_runs)
            yield page

    async def ReviseGaps(
        self, request: pb.ReviseGapsRequest, context: object
    ) -> pb.ReviseGapsResponse:
        await self._store.revise(
            uuid_from_pb(request.topic_id, "topic_id"),
            lost=list(map(gap_from_pb, request.lost)),
            found=list(map(gap_from_pb, request.found)),
        )
        return pb.ReviseGapsResponse()

    async def AcceptGaps(
        self, request: pb.AcceptGapsRequest, context: object
    ) -> pb.AcceptGapsResponse:
        await self._store.accept(
            uuid_from_pb(request.topic_id, "topic_id"),
            list(map(gap_from_pb, request.gaps)),
            set(request.moved_partitions),
        )
        return pb.AcceptGapsResponse()

    async def ListKnownBounds(
        self, request: pb.ListKnownBoundsRequest, context: object
    ) -> AsyncIterator[pb.ListKnownBoundsResponse]:
        async for page in self._store.known_bounds(request.topic, _ids(request.topic_ids)):
            yield pb.ListKnownBoundsResponse(bounds=map(_to_pb, page))

    async def RecordKnownBounds(
        self, request: pb.RecordKnownBoundsRequest, context: object
    ) -> pb.RecordKnownBoundsResponse:
        """Records the known bounds of logs, and returns those that have losses afterwards."""
        bounds = [
            StoredBounds(
                uuid_from_pb(reported.topic_id, "topic_id"),
                reported.partition,
                reported.version,
                bounds_from_pb(reported),
            )
            for reported in request.bounds
        ]
        if len({(reported.topic_id, reported.partition) for reported in bounds}) < len(bounds):
            raise InvalidRequestError("a request can record the bounds of a partition only once")
        return pb.RecordKnownBoundsResponse(
            with_losses=map(_to_pb, await self._store.record_bounds(bounds))
        )

    async def DeclareLogStarts(
        self, request: pb.DeclareLogStartsRequest, context: object
    ) -> pb.DeclareLogStartsResponse:
        """Records the offsets to which log starts are about to rise on purpose."""
        starts = [
            DeclaredStart(
                uuid_from_pb(start.topic_id, "topic_id"),
                start.partition,
                start.offset,
                start.is_untiered,
            )
            for start in request.starts
        ]
        if any(start.offset < 0 for start in starts):
            raise InvalidRequestError("a log start offset cannot be negative")
        await self._store.declare_starts(starts)
        return pb.DeclareLogStartsResponse()

    async def ListFutureSegments(
        self, request: pb.ListFutureSegmentsRequest, context: object
    ) -> pb.ListFutureSegmentsResponse:
        rows = [pb.FutureSegments(**row._asdict()) for row in await self._store.future_segments()]
        return pb.ListFutureSegmentsResponse(partitions=rows)

    async def ListEarlyDeletions(
        self, request: pb.ListEarlyDeletionsRequest, context: object
    ) -> pb.ListEarlyDeletionsResponse:
        """Lists the offsets of segments that were deleted well before their retention time."""
        deletions = await self._store.early_deletions(
            {
                uuid_from_pb(topic_id, "retention_ms"): retention_ms
                for topic_id, retention_ms in request.retention_ms.items()
            }
        )
        message_fields: list[dict[str, Any]] = [
            deletion._asdict() | {"topic_id": str(deletion.topic_id)} for deletion in deletions
        ]
        return pb.ListEarlyDeletionsResponse(
            partitions=[pb.EarlyDeletion(**fields) for fields in message_fields]
        )


def _ids(topic_ids: Sequence[str]) -> list[KafkaUuid]:
    REQUEST_ELEMENTS.check(len(topic_ids))
    return [uuid_from_pb(topic_id, "topic_ids") for topic_id in topic_ids]


def _to_pb(stored: StoredBounds) -> pb.KnownBounds:
    return bounds_to_pb(str(stored.topic_id), stored.partition, stored.version, stored.known)
