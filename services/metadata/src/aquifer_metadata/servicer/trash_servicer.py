"""gRPC front end of `TrashStore`."""

from collections.abc import AsyncIterator
from dataclasses import asdict
from typing import Final

from aquifer.metadata.v1 import trash_service_pb2 as pb
from aquifer.metadata.v1.trash_service_pb2_grpc import TrashServiceServicer
from aquifer_core.bounds.services import DELETED_SEGMENTS
from aquifer_core.errors import InvalidRequestError
from aquifer_rpc import convert

from aquifer_metadata.domain.topic_names import check_topic_name
from aquifer_metadata.domain.trash import KEEPING_CONFIGS, KeptStartStore, TrashStore

_MAX_SEGMENTS: Final = 500
_MAX_PARTITIONS: Final = 500


class TrashServicer(TrashServiceServicer):
    """Serves `TrashService`."""

    def __init__(self, store: TrashStore, kept_starts: KeptStartStore) -> None:
        self._store = store
        self._kept_starts = kept_starts

    async def DescribeTrash(
        self, request: pb.DescribeTrashRequest, context: object
    ) -> pb.DescribeTrashResponse:
        if request.topic:
            check_topic_name(request.topic)
        topic_id = convert.uuid_from_pb(request.topic_id, "topic_id") if request.topic_id else None
        configs = {key: request.configs[key] for key in KEEPING_CONFIGS if key in request.configs}
        if any("\0" in value for value in configs.values()):
            raise InvalidRequestError("a config's value cannot contain NUL")
        state = await self._store.describe(request.topic, topic_id, configs)
        return pb.DescribeTrashResponse(**state._asdict())

    async def GetDisposals(
        self, request: pb.GetDisposalsRequest, context: object
    ) -> pb.GetDisposalsResponse:
        DELETED_SEGMENTS.check(len(request.segment_ids))
        segment_ids = [convert.segment_id_from_pb(message) for message in request.segment_ids]
        disposals = await self._store.disposals(segment_ids)
        return pb.GetDisposalsResponse(
            disposals=(pb.Disposal(**asdict(disposal)) for disposal in disposals)
        )

    async def ListTrashedTopics(
        self, request: pb.ListTrashedTopicsRequest, context: object
    ) -> AsyncIterator[pb.ListTrashedTopicsResponse]:
        if request.topic:
            check_topic_name(request.topic)
        async for page in self._store.deleted_topics(request.topic, with_sizes=request.with_sizes):
            yield pb.ListTrashedTopicsResponse(
                topics=(pb.DeletedTopic(**topic._asdict()) for topic in page)
            )

    async def GetTopicFates(
        self, request: pb.GetTopicFatesRequest, context: object
    ) -> pb.GetTopicFatesResponse:
        fates = await self._store.fates(
            [convert.uuid_from_pb(topic_id, "topic_ids") for topic_id in request.topic_ids]
        )
        return pb.GetTopicFatesResponse(
            kept=(str(topic_id) for topic_id, is_kept in fates.items() if is_kept),
            gone=(str(topic_id) for topic_id, is_kept in fates.items() if not is_kept),
        )

    async def ReleaseDeletedTopics(
        self, request: pb.ReleaseDeletedTopicsRequest, context: object
    ) -> pb.ReleaseDeletedTopicsResponse:
        await self._store.release(
            {
                convert.uuid_from_pb(topic_id, "topic_ids"): request.deleted_ms.get(topic_id)
                for topic_id in request.topic_ids
            }
        )
        return pb.ReleaseDeletedTopicsResponse()

    async def GetKeptStart(
        self, request: pb.GetKeptStartRequest, context: object
    ) -> pb.GetKeptStartResponse:
        partition = convert.tip_from_pb(request.partition)
        offset = await self._kept_starts.kept_start(partition, request.log_start_offset)
        return pb.GetKeptStartResponse(kept_start_offset=offset)

    async def ListKeptRecords(
        self, request: pb.ListKeptRecordsRequest, context: object
    ) -> AsyncIterator[pb.ListKeptRecordsResponse]:
        if request.topic:
            check_topic_name(request.topic)
        async for page in self._kept_starts.kept_records(request.topic):
            yield pb.ListKeptRecordsResponse(
                partitions=(
                    pb.KeptRecords(
                        **row._asdict() | {"partition": convert.tip_to_pb(row.partition)}
                    )
                    for row in page
                )
            )

    async def RaiseKeptStarts(
        self, request: pb.RaiseKeptStartsRequest, context: object
    ) -> pb.RaiseKeptStartsResponse:
        if len(request.starts) > _MAX_PARTITIONS:
            raise InvalidRequestError(
                f"a request raises at most {_MAX_PARTITIONS} starts; send them in parts"
            )
        await self._kept_starts.raise_to(
            {convert.tip_from_pb(start.partition): start.offset for start in request.starts}
        )
        return pb.RaiseKeptStartsResponse()

    async def ReserveRestoredTopic(
        self, request: pb.ReserveRestoredTopicRequest, context: object
    ) -> pb.ReserveRestoredTopicResponse:
        given = request.source_topic_id
        source = convert.uuid_from_pb(given, "source_topic_id") if given else None
        reserved = await self._store.reserve(request.name, source, request.partitions)
        return pb.ReserveRestoredTopicResponse(**reserved._asdict())

    async def RecordRestoredSegments(
        self, request: pb.RecordRestoredSegmentsRequest, context: object
    ) -> pb.RecordRestoredSegmentsResponse:
        if len(request.segments) > _MAX_SEGMENTS:
            raise InvalidRequestError(
                f"a request records at most {_MAX_SEGMENTS} segments; send them in parts"
            )
        segments = [convert.segment_metadata_from_pb(segment) for segment in request.segments]
        for segment in segments:
            check_topic_name(segment.topic_id_partition.topic)
        is_recorded = await self._store.record_restored(segments)
        return pb.RecordRestoredSegmentsResponse(is_recorded=is_recorded)
