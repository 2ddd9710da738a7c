"""gRPC servicer of RemoteStorageService."""

from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, Final

from aquifer.storage.v1 import remote_storage_service_pb2 as pb
from aquifer.storage.v1.remote_storage_service_pb2_grpc import RemoteStorageServiceServicer
from aquifer_core.cluster_metadata.store_binding import Safeguard, SegmentOwner
from aquifer_core.errors import CorruptSegmentError, InvalidRequestError
from aquifer_core.segment import IndexType, StoredSegment
from aquifer_rpc import convert
from aquifer_rpc.convert import storage as storage_convert
from aquifer_rpc.large_messages import MAX_DATA_BYTES, encoded_pieces

from aquifer_storage import __version__
from aquifer_storage.domain.maintenance.remains import Remains
from aquifer_storage.domain.maintenance.store_check import StoreCheck
from aquifer_storage.domain.manifest.bulk_listing import BulkListing
from aquifer_storage.domain.options import MAX_SEGMENT_BYTES
from aquifer_storage.domain.ownership.read_only_store import refuse_write
from aquifer_storage.domain.remote_storage import RemoteStorage
from aquifer_storage.servicer.check_results import check_result_to_pb
from aquifer_storage.servicer.copy_stream import CopyStream

if TYPE_CHECKING:
    import grpc.aio

    Context = grpc.aio.ServicerContext[Any, Any]

_BATCH_BYTES: Final = 128 * 1024


class RemoteStorageServicer(RemoteStorageServiceServicer):
    """Serves a RemoteStorage."""

    def __init__(
        self,
        storage: RemoteStorage,
        *,
        backend: str,
        store_check: StoreCheck,
        location: str = "",
        read_only: bool = False,
        bulk_listing: BulkListing | None = None,
        remains: Remains | None = None,
    ) -> None:
        self._storage = storage
        self._backend = backend
        self._store_check = store_check
        self._location = location
        self._read_only = read_only
        self._bulk_listing = bulk_listing
        self._remains = remains

    async def CopyLogSegmentData(
        self, request_iterator: AsyncIterator[pb.CopyLogSegmentDataRequest], context: Context
    ) -> pb.CopyLogSegmentDataResponse:
        """Copies a segment while its bytes arrive."""
        stream = CopyStream(aiter(request_iterator))
        metadata = await stream.begin()
        await stream.await_data()
        result = await self._storage.copy_received(metadata, stream.small_bytes, stream.receive)
        return storage_convert.copy_result_to_pb(result)

    async def FetchLogSegment(
        self, request: pb.FetchLogSegmentRequest, context: Context
    ) -> AsyncIterator[pb.FetchLogSegmentResponse]:
        """Streams a byte range of a segment's log, in messages that each carry their position."""
        metadata = convert.segment_metadata_from_pb(request.metadata)
        end = request.end_position if request.HasField("end_position") else None
        position = request.start_position
        chunks = self._storage.fetch_log_segment(
            metadata, position, end, may_continue=request.may_continue
        )
        async with aclosing(chunks):
            async for data in chunks:
                for piece in encoded_pieces(pb.FetchLogSegmentResponse, position, data):
                    yield piece
                position += len(data)

    async def FetchRecords(
        self, request: pb.FetchRecordsRequest, context: Context
    ) -> AsyncIterator[pb.FetchRecordsResponse]:
        """Streams whole batches from an offset on, in messages that each carry their log position."""
        next_segment = (
            convert.segment_metadata_from_pb(request.next_segment, "next_segment")
            if request.HasField("next_segment")
            else None
        )
        async with aclosing(
            self._storage.fetch_positioned_records(
                convert.segment_metadata_from_pb(request.metadata),
                request.fetch_offset,
                request.max_bytes,
                min_one_batch=request.min_one_batch,
                next_segment=next_segment,
            )
        ) as pieces:
            async for start, data in pieces:
                for piece in encoded_pieces(pb.FetchRecordsResponse, start, data):
                    yield piece

    async def FetchIndex(
        self, request: pb.FetchIndexRequest, context: Context
    ) -> AsyncIterator[pb.FetchIndexResponse]:
        """Streams an index. With `for_seeking`, the offset index has each chunk's first offset."""
        metadata = convert.segment_metadata_from_pb(request.metadata)
        index_type = convert.index_type_from_pb(request.index_type)
        if request.for_seeking and index_type is IndexType.OFFSET:
            data = await self._storage.fetch_seek_index(metadata)
        else:
            data = await self._storage.fetch_index(metadata, index_type)
        for piece in encoded_pieces(pb.FetchIndexResponse, 0, data):
            yield piece

    async def DeleteLogSegmentData(
        self, request: pb.DeleteLogSegmentDataRequest, context: Context
    ) -> pb.DeleteLogSegmentDataResponse:
        metadata = convert.segment_metadata_from_pb(request.metadata)
        await self._storage.delete_log_segment_data(metadata)
        return pb.DeleteLogSegmentDataResponse()

    async def DeleteRemains(
        self, request: pb.DeleteRemainsRequest, context: Context
    ) -> pb.DeleteRemainsResponse:
        """Deletes a partition's objects that metadata does not list.

        Normally the partition's topic has been deleted. With `superseded`, the partition is live,
        and an object is deleted only if other segments have its offsets.
        """
        partition = convert.tip_from_pb(request.topic_id_partition)
        # Without a metadata service this is None, because nothing could prove an object unwanted.
        if remains := self._remains:
            if request.superseded:
                await remains.delete_superseded(partition)
            else:
                await remains.delete(partition)
        return pb.DeleteRemainsResponse()

    async def DescribeSegment(
        self, request: pb.DescribeSegmentRequest, context: Context
    ) -> pb.DescribeSegmentResponse:
        metadata = convert.segment_metadata_from_pb(request.metadata)
        stored = await self._storage.describe_segment(metadata)
        return pb.DescribeSegmentResponse(segment=convert.stored_segment_to_pb(stored))

    async def VerifySegment(
        self, request: pb.VerifySegmentRequest, context: Context
    ) -> AsyncIterator[pb.VerifySegmentResponse]:
        metadata = convert.segment_metadata_from_pb(request.metadata)
        async for progress in self._storage.verify_segment(metadata):
            yield storage_convert.verify_progress_to_pb(progress)

    async def ListStoredSegments(
        self, request: pb.ListStoredSegmentsRequest, context: Context
    ) -> AsyncIterator[pb.ListStoredSegmentsResponse]:
        """Streams the segments in the store, one per message or, with `in_bulk`, in batches.

        If some manifests are corrupt, all other segments are sent before the error.
        """
        if not (request.in_bulk and self._bulk_listing):
            async for stored, owner in self._storage.list_owned_segments(request.prefix):
                yield _listed(stored, owner)
            return
        response, size_bytes = pb.ListStoredSegmentsResponse(), 0
        try:
            async with aclosing(self._bulk_listing.list(request.prefix)) as listing:
                async for found in listing:
                    response.batch.append(_listed(found.stored_segment(), found.manifest.owner))
                    size_bytes += response.batch[-1].ByteSize()
                    if size_bytes >= _BATCH_BYTES:
                        yield response
                        response, size_bytes = pb.ListStoredSegmentsResponse(), 0
        except CorruptSegmentError:
            if size_bytes:
                yield response
            raise
        if size_bytes:
            yield response

    async def RewrapSegment(
        self, request: pb.RewrapSegmentRequest, context: Context
    ) -> pb.RewrapSegmentResponse:
        metadata = convert.segment_metadata_from_pb(request.metadata)
        done = await self._storage.rewrap_segment(metadata)
        return pb.RewrapSegmentResponse(
            previous_key_id=done.previous_key_id, key_id=done.key_id, is_rewrapped=done.is_rewrapped
        )

    async def WarmSegment(
        self, request: pb.WarmSegmentRequest, context: Context
    ) -> AsyncIterator[pb.WarmSegmentResponse]:
        metadata = convert.segment_metadata_from_pb(request.metadata)
        end = request.end_position if request.HasField("end_position") else None
        warming = self._storage.warm_segment(metadata, request.start_position, end)
        async with aclosing(warming) as steps:
            async for step in steps:
                yield pb.WarmSegmentResponse(
                    warmed_bytes=step.warmed_bytes, total_bytes=step.total_bytes, done=step.done
                )

    async def CheckStore(
        self, request: pb.CheckStoreRequest, context: Context
    ) -> AsyncIterator[pb.CheckStoreResponse]:
        if self._read_only:
            refuse_write()
        async with aclosing(self._store_check.run(request.names)) as results:
            async for result in results:
                yield check_result_to_pb(result)

    async def WaiveSafeguard(
        self, request: pb.WaiveSafeguardRequest, context: Context
    ) -> pb.WaiveSafeguardResponse:
        """Stops requiring a safeguard, such as encryption, of the processes that write to the store."""
        if request.safeguard not in set(Safeguard):
            raise InvalidRequestError(f"the safeguard must be one of {', '.join(Safeguard)}")
        # Only a read-only service has no safeguards.
        if (safeguards := self._storage.safeguards) is None:
            refuse_write()
        await self._storage.require_identity()
        was_required = await safeguards.waive(Safeguard(request.safeguard))
        return pb.WaiveSafeguardResponse(was_required=was_required)

    async def ListKeyReferences(
        self, request: pb.ListKeyReferencesRequest, context: Context
    ) -> AsyncIterator[pb.ListKeyReferencesResponse]:
        async with aclosing(self._storage.key_references()) as references:
            async for reference in references:
                yield pb.ListKeyReferencesResponse(
                    key_id=reference.key_id, kind=reference.kind, object_key=reference.object_key
                )

    async def GetCapabilities(
        self, request: pb.GetCapabilitiesRequest, context: Context
    ) -> pb.GetCapabilitiesResponse:
        return pb.GetCapabilitiesResponse(
            max_message_data_bytes=MAX_DATA_BYTES,
            max_segment_bytes=MAX_SEGMENT_BYTES,
            backend=self._backend,
            compression=self._storage.options.codec,
            encryption=self._storage.encryption,
            chunk_size_bytes=self._storage.options.chunk_size_bytes,
            version=__version__,
            location=self._location,
            verifies_store=self._storage.identity is not None,
            store_mismatch=self._storage.refusal or "",
            active_key_id=await self._storage.active_key_id() or "",
            key_ids=await self._storage.key_ids(),
            read_only=self._read_only,
            knows_mirror_keys=True,
            has_trash=True,
        )


def _listed(stored: StoredSegment, owner: SegmentOwner | None) -> pb.ListStoredSegmentsResponse:
    return pb.ListStoredSegmentsResponse(
        segment=convert.stored_segment_to_pb(stored),
        cluster_id=owner.cluster_id if owner else "",
        external=owner is not None and owner.external,
        restored_for=owner.restored_for if owner else "",
        restored_from=owner.restored_from if owner else "",
    )
