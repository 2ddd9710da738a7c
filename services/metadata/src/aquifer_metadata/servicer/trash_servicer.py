"""gRPC front end of `TrashStore`."""

from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from dataclasses import asdict
from typing import Final, Protocol

from aquifer.metadata.v1 import trash_service_pb2 as pb
from aquifer.metadata.v1.trash_service_pb2_grpc import TrashServiceServicer
from aquifer_core.bounds.services import DELETED_SEGMENTS
from aquifer_core.cluster_metadata._trash import Disposal
from aquifer_core.errors import InvalidRequestError
from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId, TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_rpc import convert

from aquifer_metadata.domain.topic_names import check_topic_name
from aquifer_metadata.domain.trash import KEEPING_CONFIGS, KeptRecords

_MAX_SEGMENTS: Final = 500
_MAX_PARTITIONS: Final = 500


class TrashStore(Protocol):
    """Keeps deleted topics, and decides what happens to deleted segments. Its methods are those of `TrashService`."""

    async def describe(
        self, name: str, topic_id: KafkaUuid | None, configs: Mapping[str, str]
    ) -> pb.DescribeTrashResponse: ...
    async def disposals(self, segment_ids: Sequence[RemoteLogSegmentId]) -> list[Disposal]: ...
    def deleted_topics(
        self, name: str, *, with_sizes: bool
    ) -> AsyncIterator[list[pb.DeletedTopic]]: ...
    async def fates(self, topic_ids: Sequence[KafkaUuid]) -> Mapping[KafkaUuid, bool]: ...
    async def release(self, deleted_ms: Mapping[KafkaUuid, int | None]) -> None: ...
    async def reserve(
        self, name: str, source: KafkaUuid | None, partitions: int
    ) -> pb.ReserveRestoredTopicResponse: ...
    async def record_restored(self, segments: Sequence[RemoteLogSegmentMetadata]) -> bool: ...


class KeptStartStore(Protocol):
    """Keeps the second start of tiered logs. Its methods are those of `TrashService`."""

    async def kept_start(self, partition: TopicIdPartition, log_start_offset: int) -> int: ...
    def kept_records(self, name: str) -> AsyncIterator[Sequence[KeptRecords]]: ...
    async def raise_to(self, offsets: Mapping[TopicIdPartition, int]) -> None: ...


class TrashRequests(Protocol):
    """Keeps restores and erasures. Its methods are those of `TrashService`."""

    async def arrivals(
        self, name: str, until_ms: int, *, for_restore: bool
    ) -> Mapping[str, int]: ...
    def listed(self, name: str, *, with_finished: bool) -> AsyncIterator[pb.TrashRequest]: ...
    async def submit(self, given: pb.TrashRequest) -> pb.TrashRequest: ...
    async def update(self, given: pb.TrashRequest) -> pb.TrashRequest: ...


class TrashServicer(TrashServiceServicer):
    """Serves `TrashService`."""

    def __init__(
        self, store: TrashStore, kept_starts: KeptStartStore, requests: TrashRequests, clock: Clock
    ) -> None:
        self._requests = requests
        self._clock = clock
        self._store = store
        self._kept_starts = kept_starts

    async def DescribeTrash(
        self, request: pb.DescribeTrashRequest, context: object
    ) -> pb.DescribeTrashResponse:
        topic_id = convert.uuid_from_pb(request.topic_id, "topic_id") if request.topic_id else None
        configs = {key: request.configs[key] for key in KEEPING_CONFIGS if key in request.configs}
        if any("\0" in value for value in configs.values()):
            raise InvalidRequestError("a config's value cannot contain NUL")
        return await self._store.describe(_name(request.topic), topic_id, configs)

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
        async for page in self._store.deleted_topics(
            _name(request.topic), with_sizes=request.with_sizes
        ):
            yield pb.ListTrashedTopicsResponse(topics=page)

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
        async for page in self._kept_starts.kept_records(_name(request.topic)):
            yield pb.ListKeptRecordsResponse(partitions=map(_records_to_pb, page))

    async def RaiseKeptStarts(
        self, request: pb.RaiseKeptStartsRequest, context: object
    ) -> pb.RaiseKeptStartsResponse:
        if len(request.starts) > _MAX_PARTITIONS:
            raise InvalidRequestError(
                f"a request raises at most {_MAX_PARTITIONS} starts; send them in parts"
            )
        await self._raise(request.starts)
        return pb.RaiseKeptStartsResponse()

    async def ReserveRestoredTopic(
        self, request: pb.ReserveRestoredTopicRequest, context: object
    ) -> pb.ReserveRestoredTopicResponse:
        given = request.source_topic_id
        source = convert.uuid_from_pb(given, "source_topic_id") if given else None
        return await self._store.reserve(request.name, source, request.partitions)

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

    async def CountArrivals(
        self, request: pb.CountArrivalsRequest, context: object
    ) -> pb.CountArrivalsResponse:
        until_ms = request.begun_until_ms or self._clock.now_ms()
        segments = await self._requests.arrivals(
            _name(request.topic), until_ms, for_restore=request.for_restore
        )
        return pb.CountArrivalsResponse(segments=segments, begun_until_ms=until_ms)

    async def SubmitTrashRequest(
        self, request: pb.SubmitTrashRequestRequest, context: object
    ) -> pb.SubmitTrashRequestResponse:
        given = request.request
        check_topic_name(given.topic)
        topic_id = convert.uuid_from_pb(given.topic_id, "topic_id")
        new = pb.TrashRequest(
            topic=given.topic, topic_id=str(topic_id), requested_ms=self._clock.now_ms()
        )
        if given.HasField("erasure"):
            if any(
                convert.tip_from_pb(e.partition).topic_id != topic_id for e in given.kept_starts
            ):
                raise InvalidRequestError("an erasure raises only the kept starts of its own topic")
            new.MergeFrom(pb.TrashRequest(erasure=given.erasure, kept_starts=given.kept_starts))
        else:
            check_topic_name(given.restore.name)
            for field in ("name", "reasons", "is_partial", "min_partitions"):
                new.restore.MergeFrom(pb.Restore(**{field: getattr(given.restore, field)}))
            new.restore.cluster_id = (await self._store.describe("", None, {})).cluster_id
            async for page in self._kept_starts.kept_records(given.topic):
                own = (row for row in page if row.partition.topic_id == topic_id)
                new.restore.starts.extend(map(_records_to_pb, own))
        recorded = await self._requests.submit(new)
        await self._raise(recorded.kept_starts)
        return pb.SubmitTrashRequestResponse(request=recorded)

    async def ListTrashRequests(
        self, request: pb.ListTrashRequestsRequest, context: object
    ) -> AsyncIterator[pb.ListTrashRequestsResponse]:
        name, with_finished = _name(request.topic), request.with_finished
        async for each in self._requests.listed(name, with_finished=with_finished):
            yield pb.ListTrashRequestsResponse(requests=[each])

    async def UpdateTrashRequest(
        self, request: pb.UpdateTrashRequestRequest, context: object
    ) -> pb.UpdateTrashRequestResponse:
        convert.uuid_from_pb(request.request.topic_id, "topic_id")
        check_topic_name(request.request.topic)
        _name(request.request.restore.name)
        return pb.UpdateTrashRequestResponse(request=await self._requests.update(request.request))

    async def _raise(self, starts: Iterable[pb.KeptStart]) -> None:
        rising = sorted(starts, key=lambda each: each.offset)
        await self._kept_starts.raise_to(
            {convert.tip_from_pb(e.partition): e.offset for e in rising}
        )


def _name(topic: str) -> str:
    """Checks a topic name that may be empty."""
    if topic:
        check_topic_name(topic)
    return topic


def _records_to_pb(row: KeptRecords) -> pb.KeptRecords:
    final = [pb.MissingOffsets(start_offset=e.start, end_offset=e.stop) for e in row.final]
    converted = {"partition": convert.tip_to_pb(row.partition), "final": final}
    return pb.KeptRecords(**row._asdict() | converted)
