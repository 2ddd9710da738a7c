"""gRPC front end of the trash, where deleted topics and records stay for a grace period.

A log's *kept start* is the offset below which its deleted records are erased. A *trash request* is
an operator's request to *restore* a topic's deleted data, or to *erase* it before the grace period
ends. A *disposal* tells a storage service what to do with a segment that is being deleted.
"""

from collections.abc import AsyncIterator, Iterable, Mapping, Sequence, Sized
from dataclasses import asdict, dataclass
from typing import Final, Protocol

from aquifer.metadata.v1 import trash_service_pb2 as pb
from aquifer.metadata.v1.trash_service_pb2_grpc import TrashServiceServicer
from aquifer_core.bounds.services import DELETED_SEGMENTS
from aquifer_core.cluster_metadata.trash import Disposal
from aquifer_core.errors import InvalidRequestError
from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId, TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_rpc import convert

from aquifer_metadata.domain.topic_names import check_topic_name
from aquifer_metadata.domain.trash import KEEPING_CONFIGS

_MAX_ITEMS: Final = 500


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


class Reservations(Protocol):
    """Keeps the topics that restores fill. Its methods are those of `TrashService`."""

    async def record_restored(self, segments: Sequence[RemoteLogSegmentMetadata]) -> bool: ...


class KeptStartStore(Protocol):
    """Stores the kept starts of tiered logs. Its methods are those of `TrashService`."""

    async def kept_start(self, partition: TopicIdPartition, log_start_offset: int) -> int: ...
    def kept_records(self, name: str) -> AsyncIterator[Sequence[pb.KeptRecords]]: ...
    async def raise_to(self, offsets: Mapping[TopicIdPartition, int]) -> None: ...


class TrashRequests(Protocol):
    """Keeps restores and erasures. Its methods are those of `TrashService`."""

    async def arrivals(self, name: str, until_ms: int, for_restore: bool) -> Mapping[str, int]: ...
    def listed(self, name: str, *, with_finished: bool) -> AsyncIterator[pb.TrashRequest]: ...
    async def submit(self, given: pb.TrashRequest) -> pb.TrashRequest: ...
    async def update(self, given: pb.TrashRequest) -> pb.TrashRequest: ...


@dataclass(frozen=True)
class TrashServicer(TrashServiceServicer):
    """Serves `TrashService`."""

    _store: TrashStore
    _reservations: Reservations
    _kept_starts: KeptStartStore
    _requests: TrashRequests
    _clock: Clock

    async def DescribeTrash(
        self, request: pb.DescribeTrashRequest, context: object
    ) -> pb.DescribeTrashResponse:
        """Returns the cluster's grace period, and what it means for a topic with the given configs."""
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
        return pb.GetDisposalsResponse(disposals=(pb.Disposal(**asdict(e)) for e in disposals))

    async def ListTrashedTopics(
        self, request: pb.ListTrashedTopicsRequest, context: object
    ) -> AsyncIterator[pb.ListTrashedTopicsResponse]:
        name = _name(request.topic)
        async for page in self._store.deleted_topics(name, with_sizes=request.with_sizes):
            yield pb.ListTrashedTopicsResponse(topics=page)

    async def GetTopicFates(
        self, request: pb.GetTopicFatesRequest, context: object
    ) -> pb.GetTopicFatesResponse:
        """Tells a broker which deleted topics are in the trash (`kept`), and which it may erase (`gone`)."""
        fates = await self._store.fates(_ids(request.topic_ids))
        return pb.GetTopicFatesResponse(
            kept=(str(topic_id) for topic_id, is_kept in fates.items() if is_kept),
            gone=(str(topic_id) for topic_id, is_kept in fates.items() if not is_kept),
        )

    async def ReleaseDeletedTopics(
        self, request: pb.ReleaseDeletedTopicsRequest, context: object
    ) -> pb.ReleaseDeletedTopicsResponse:
        times = map(request.deleted_ms.get, request.topic_ids)
        await self._store.release(dict(zip(_ids(request.topic_ids), times, strict=True)))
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
            yield pb.ListKeptRecordsResponse(partitions=page)

    async def RaiseKeptStarts(
        self, request: pb.RaiseKeptStartsRequest, context: object
    ) -> pb.RaiseKeptStartsResponse:
        _check_count(request.starts, "starts")
        await self._raise_kept_starts(request.starts)
        return pb.RaiseKeptStartsResponse()

    async def RecordRestoredSegments(
        self, request: pb.RecordRestoredSegmentsRequest, context: object
    ) -> pb.RecordRestoredSegmentsResponse:
        """Records a restore's segments as finished, all or none, and says whether it did."""
        _check_count(request.segments, "segments")
        segments = [convert.segment_metadata_from_pb(segment) for segment in request.segments]
        for segment in segments:
            check_topic_name(segment.topic_id_partition.topic)
        is_recorded = bool(segments) and await self._reservations.record_restored(segments)
        return pb.RecordRestoredSegmentsResponse(is_recorded=is_recorded)

    async def CountArrivals(
        self, request: pb.CountArrivalsRequest, context: object
    ) -> pb.CountArrivalsResponse:
        name, until_ms = _name(request.topic), request.begun_until_ms or self._clock.now_ms()
        segments = await self._requests.arrivals(name, until_ms, request.for_restore)
        return pb.CountArrivalsResponse(segments=segments, begun_until_ms=until_ms)

    async def SubmitTrashRequest(
        self, request: pb.SubmitTrashRequestRequest, context: object
    ) -> pb.SubmitTrashRequestResponse:
        """Records a request to restore or to erase a topic's deleted data, and returns the record.

        Only the fields that a caller may choose are copied from the request. An erasure raises the
        kept starts that it names. A restore is recorded with the cluster's id, and with each
        partition's present `KeptRecords`, which say which deleted offsets can still be restored.
        """
        given = request.request
        check_topic_name(given.topic)
        topic_id = convert.uuid_from_pb(given.topic_id, "topic_id")
        now_ms = self._clock.now_ms()
        to_record = pb.TrashRequest(topic=given.topic, topic_id=str(topic_id), requested_ms=now_ms)
        if given.HasField("erasure"):
            named_ids = {
                convert.tip_from_pb(entry.partition).topic_id for entry in given.kept_starts
            }
            if named_ids - {topic_id}:
                raise InvalidRequestError("an erasure raises only the kept starts of its own topic")
            to_record.MergeFrom(
                pb.TrashRequest(erasure=given.erasure, kept_starts=given.kept_starts)
            )
        else:
            check_topic_name(given.restore.name)
            for field in ("name", "reasons", "is_partial", "min_partitions"):
                to_record.restore.MergeFrom(pb.Restore(**{field: getattr(given.restore, field)}))
            cluster = await self._store.describe("", None, {})  # The empty name selects no topic.
            to_record.restore.cluster_id = cluster.cluster_id
            async for page in self._kept_starts.kept_records(given.topic):
                to_record.restore.starts.extend(
                    entry for entry in page if entry.partition.topic_id == to_record.topic_id
                )
        recorded = await self._requests.submit(to_record)
        await self._raise_kept_starts(recorded.kept_starts)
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
        """Validates the ids and names in a request, and saves a storage service's progress on it."""
        convert.uuid_from_pb(request.request.topic_id, "topic_id")
        check_topic_name(request.request.topic)
        _name(request.request.restore.name)
        return pb.UpdateTrashRequestResponse(request=await self._requests.update(request.request))

    async def _raise_kept_starts(self, starts: Iterable[pb.KeptStart]) -> None:
        """Raises partitions' kept starts. If a partition occurs twice, the higher offset counts."""
        rising = sorted(starts, key=lambda each: each.offset)
        offsets = {convert.tip_from_pb(each.partition): each.offset for each in rising}
        await self._kept_starts.raise_to(offsets)


def _ids(texts: Iterable[str]) -> list[KafkaUuid]:
    return [convert.uuid_from_pb(each, "topic_ids") for each in texts]


def _check_count(items: Sized, noun: str) -> None:
    if len(items) > _MAX_ITEMS:
        raise InvalidRequestError(f"a request has at most {_MAX_ITEMS} {noun}; send them in parts")


def _name(topic: str) -> str:
    """Checks a topic name that may be empty."""
    if topic:
        check_topic_name(topic)
    return topic
