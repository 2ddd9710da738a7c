"""gRPC servicer of SegmentTrashService."""

from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from dataclasses import dataclass
from typing import Final

from aquifer.storage.v1 import segment_trash_service_pb2 as pb
from aquifer.storage.v1.segment_trash_service_pb2_grpc import SegmentTrashServiceServicer
from aquifer_core.errors import ErrorReason, InvalidRequestError, PreconditionError
from aquifer_rpc import convert

from aquifer_storage.domain.object_key import check_topic_name
from aquifer_storage.domain.remote_storage import RemoteStorage
from aquifer_storage.domain.trash.entries import TrashEntries, TrashEntry
from aquifer_storage.domain.trash.parts import Part, copy_parts
from aquifer_storage.domain.trash.purge import TrashPurge
from aquifer_storage.domain.trash.restore import Restoration, TrashRestore

_PAGE: Final = 900
"""A page ends with the partition that reaches this number of totals."""


@dataclass(frozen=True)
class SegmentTrashServicer(SegmentTrashServiceServicer):
    """Serves the trash. `_wake` starts the requests that are due, if this service can carry them out."""

    _storage: RemoteStorage
    _entries: TrashEntries
    _purge: TrashPurge
    _restore: TrashRestore
    _wake: Callable[[], None] | None = None

    async def ListTrash(
        self, request: pb.ListTrashRequest, context: object
    ) -> AsyncIterator[pb.ListTrashResponse]:
        if request.topic:
            check_topic_name(request.topic)
        totals: dict[tuple[str, str, str], pb.TrashedSegments] = {}
        last_folder = ""
        async for entry in self._entries.of_topic(request.topic):
            folder = entry.keys.log.rpartition("/")[0]
            if folder != last_folder and len(totals) >= _PAGE:
                yield pb.ListTrashResponse(entries=totals.values())
                totals.clear()
            last_folder = folder
            if (key := (folder, entry.reason, entry.cluster_digest)) not in totals:
                totals[key] = pb.TrashedSegments(
                    partition=convert.tip_to_pb(self._entries.partition_of(entry)),
                    reason=entry.reason,
                    cluster_digest=entry.cluster_digest,
                    start_offset=entry.start_offset,
                    end_offset=-1,
                    first_deleted_ms=entry.deleted_ms,
                    kept_until_ms=entry.kept_until_ms,
                )
            _add(totals[key], entry)
        yield pb.ListTrashResponse(entries=totals.values())

    async def RestoreSegments(
        self, request: pb.RestoreSegmentsRequest, context: object
    ) -> AsyncIterator[pb.RestoreSegmentsResponse]:
        check_topic_name(request.topic)
        check_topic_name(request.target_topic)
        wanted = Restoration(
            topic=request.topic,
            topic_id=convert.uuid_from_pb(request.topic_id, "topic_id"),
            reasons=frozenset(request.reasons),
            target_topic=request.target_topic,
            target_topic_id=convert.uuid_from_pb(request.target_topic_id, "target_topic_id"),
            cluster_id=request.cluster_id,
            external=request.external,
            kafka_cluster_id=request.kafka_cluster_id,
        )
        if wanted.topic_id == wanted.target_topic_id or not request.cluster_id:
            raise InvalidRequestError("give a cluster_id, and a target with an id of its own")
        parts = [_part_from_pb(part, wanted) for part in request.parts]
        await self._storage.require_identity()
        pages = copy_parts(self._storage, wanted, parts) if parts else self._restore.restore(wanted)
        async with aclosing(pages):
            async for page in pages:
                stored = [convert.stored_segment_to_pb(e) for e in page if not isinstance(e, str)]
                failures = [each for each in page if isinstance(each, str)]
                yield pb.RestoreSegmentsResponse(segments=stored, failures=failures)

    async def EmptyTrash(
        self, request: pb.EmptyTrashRequest, context: object
    ) -> pb.EmptyTrashResponse:
        if request.topic:
            check_topic_name(request.topic)
        topic_id = convert.uuid_from_pb(request.topic_id, "topic_id") if request.topic_id else None
        if topic_id is None and not request.cluster_digest:
            raise InvalidRequestError("clusters may share a trash; give cluster_digest or topic_id")
        if topic_id is None and request.below_offsets:
            raise InvalidRequestError("offsets belong to one topic; give topic_id")

        def is_chosen(entry: TrashEntry) -> bool:
            below, number = request.below_offsets, self._entries.partition_of(entry).partition
            is_below = not below or entry.end_offset < below.get(number, 0)
            is_own = request.cluster_digest in ("", entry.cluster_digest)
            return is_below and is_own and entry.deleted_ms <= request.deleted_until_ms

        await self._storage.require_identity()
        listed = self._entries.of_topic(request.topic, topic_id)
        segments, stored_bytes = await self._purge.erase(e async for e in listed if is_chosen(e))
        return pb.EmptyTrashResponse(segments=segments, stored_bytes=stored_bytes)

    async def RewrapTrash(
        self, request: pb.RewrapTrashRequest, context: object
    ) -> pb.RewrapTrashResponse:
        await self._storage.require_identity()
        rewrapped = await self._storage.trash_keys.rewrap(request.key_id)
        return pb.RewrapTrashResponse(rewrapped=rewrapped)

    async def CheckTrashRequests(
        self, request: pb.CheckTrashRequestsRequest, context: object
    ) -> pb.CheckTrashRequestsResponse:
        if self._wake is None:
            raise PreconditionError(
                "it can neither restore nor erase records; use one that may write, and has AQUIFER_STORAGE_METADATA__ENDPOINTS",
                reason=ErrorReason.INVALID_CONFIGURATION,
            )
        await self._storage.require_identity()
        self._wake()
        return pb.CheckTrashRequestsResponse()


def _add(total: pb.TrashedSegments, entry: TrashEntry) -> None:
    """Adds a segment that starts at or after all earlier ones."""
    total.segments += 1
    total.stored_bytes += entry.stored_bytes
    total.offsets += max(0, entry.end_offset - max(total.end_offset, entry.start_offset - 1))
    total.end_offset = max(total.end_offset, entry.end_offset)
    total.first_deleted_ms = min(total.first_deleted_ms, entry.deleted_ms)
    total.last_deleted_ms = max(total.last_deleted_ms, entry.deleted_ms)
    total.kept_until_ms = min(total.kept_until_ms, entry.kept_until_ms)


def _part_from_pb(part: pb.DeletedPart, wanted: Restoration) -> Part:
    segment = convert.segment_metadata_from_pb(part.metadata)
    where = segment.topic_id_partition
    if (where.topic, where.topic_id) != (wanted.topic, wanted.topic_id):
        raise InvalidRequestError(f"segment {segment.segment_id.id} belongs to another topic")
    return Part(segment, min(segment.end_offset, part.log_start_offset - 1))
