"""gRPC servicer of SegmentTrashService."""

from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from typing import Final

from aquifer.storage.v1 import segment_trash_service_pb2 as pb
from aquifer.storage.v1.segment_trash_service_pb2_grpc import SegmentTrashServiceServicer
from aquifer_core.errors import ErrorReason, PreconditionError
from aquifer_rpc import convert

from aquifer_storage.domain.object_key import check_topic_name
from aquifer_storage.domain.remote_storage import RemoteStorage
from aquifer_storage.domain.trash.entries import TrashEntries, TrashEntry

_PAGE: Final = 900
"""A page ends with the partition that reaches this number of totals."""


@dataclass(frozen=True)
class SegmentTrashServicer(SegmentTrashServiceServicer):
    """Serves the trash. `_wake` starts the requests that are due, if this service can carry them out."""

    _storage: RemoteStorage
    _entries: TrashEntries
    _wake: Callable[[], None] | None = None

    async def ListTrash(
        self, request: pb.ListTrashRequest, context: object
    ) -> AsyncIterator[pb.ListTrashResponse]:
        """Streams totals of the trashed segments, one per partition, deletion reason and cluster.

        A page ends only between partitions, so that no total is split.
        """
        if request.topic:
            check_topic_name(request.topic)
        # (partition's folder, deletion reason, cluster digest) -> the total, for the current page.
        totals: dict[tuple[str, str, str], pb.TrashedSegments] = {}
        last_folder = ""
        async for entry in self._entries.of_topic(request.topic):
            partition_folder = entry.keys.log.rpartition("/")[0]
            if partition_folder != last_folder and len(totals) >= _PAGE:
                yield pb.ListTrashResponse(entries=totals.values())
                totals.clear()
            last_folder = partition_folder
            key = (partition_folder, entry.reason, entry.cluster_digest)
            if key not in totals:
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

    async def RewrapTrash(
        self, request: pb.RewrapTrashRequest, context: object
    ) -> pb.RewrapTrashResponse:
        await self._storage.require_identity()
        rewrapped = await self._storage.trash_keys.rewrap(request.key_id)
        return pb.RewrapTrashResponse(rewrapped=rewrapped)

    async def CheckTrashRequests(
        self, request: pb.CheckTrashRequestsRequest, context: object
    ) -> pb.CheckTrashRequestsResponse:
        """Makes this service look at once for restores and erasures that are waiting.

        Raises:
            PreconditionError: This service is read-only or has no metadata service.
        """
        if self._wake is None:
            raise PreconditionError(
                (
                    "it can neither restore nor erase records; use one that may write, and has "
                    "AQUIFER_STORAGE_METADATA__ENDPOINTS"
                ),
                reason=ErrorReason.INVALID_CONFIGURATION,
            )
        await self._storage.require_identity()
        self._wake()
        return pb.CheckTrashRequestsResponse()


def _add(total: pb.TrashedSegments, entry: TrashEntry) -> None:
    """Adds a segment to a total. The segment must start at or after all that were added before."""
    total.segments += 1
    total.stored_bytes += entry.stored_bytes
    # Segments may overlap, so count only the offsets after the total's end.
    first_new_offset = max(entry.start_offset, total.end_offset + 1)
    total.offsets += max(0, entry.end_offset + 1 - first_new_offset)
    total.end_offset = max(total.end_offset, entry.end_offset)
    total.first_deleted_ms = min(total.first_deleted_ms, entry.deleted_ms)
    total.last_deleted_ms = max(total.last_deleted_ms, entry.deleted_ms)
    total.kept_until_ms = min(total.kept_until_ms, entry.kept_until_ms)
