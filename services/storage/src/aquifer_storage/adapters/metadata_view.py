"""The metadata service over gRPC."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import aclosing
from dataclasses import asdict
from typing import Final

from aquifer.common.v1 import segment_pb2
from aquifer.metadata.v1 import remote_log_metadata_service_pb2 as log_pb
from aquifer.metadata.v1 import remote_store_service_pb2 as pb
from aquifer.metadata.v1 import trash_service_pb2 as trash_pb
from aquifer.metadata.v1.cluster_recovery_service_pb2 import ExportKeptStartsRequest
from aquifer.metadata.v1.cluster_recovery_service_pb2_grpc import ClusterRecoveryServiceStub
from aquifer.metadata.v1.remote_log_metadata_service_pb2_grpc import RemoteLogMetadataServiceStub
from aquifer.metadata.v1.remote_store_service_pb2_grpc import RemoteStoreServiceStub
from aquifer.metadata.v1.trash_service_pb2_grpc import TrashServiceStub
from aquifer_core.capabilities.bulk_deletion import DeletionStep
from aquifer_core.cluster_metadata.gaps import without
from aquifer_core.cluster_metadata.recovery import EPOCH_GAP
from aquifer_core.cluster_metadata.store_binding import OwnerState, StoreBinding
from aquifer_core.cluster_metadata.trash import Disposal
from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.errors import ConcurrentUpdateError, RemoteResourceNotFoundError
from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId, TopicIdPartition
from aquifer_core.journal.logs import wal_namespace
from aquifer_core.runtime.gathered import RequestBatcher
from aquifer_core.segment import RemoteLogSegmentMetadata, RemoteLogSegmentMetadataUpdate
from aquifer_core.state import RemoteLogSegmentState
from aquifer_rpc import convert
from aquifer_rpc.channel import Channel
from aquifer_rpc.client.bulk_deletion import record_deletions
from aquifer_rpc.client.calls import call_stream, call_unary

from aquifer_storage.domain.maintenance.last_batch import LastBatch
from aquifer_storage.domain.wal.keys import WalAddress

_LISTING_DEADLINE_S: Final = 600.0
_OWNER_DEADLINE_S: Final = 5.0
_MAX_DISPOSALS: Final = 100
_LIVE: Final = segment_pb2.REMOTE_LOG_SEGMENT_STATE_COPY_SEGMENT_FINISHED


class GrpcMetadataView:
    """Implements `domain.maintenance.metadata_view.MetadataView`."""

    def __init__(self, channel: Channel, gather_s: Callable[[], float] = lambda: 0) -> None:
        """`gather_s` returns how long a call of `disposal` waits for others to share its request."""
        self._store = RemoteStoreServiceStub(channel)
        self._trash = TrashServiceStub(channel)
        self._recovery = ClusterRecoveryServiceStub(channel)
        self._log = RemoteLogMetadataServiceStub(channel)
        asking = asyncio.Lock()
        self._disposals = RequestBatcher(
            self._ask_disposals,
            most_together=_MAX_DISPOSALS,
            slot=lambda: asking,
            gather_s=gather_s,
        )

    async def kept_starts(self) -> AsyncIterator[tuple[str, bytes]]:
        """Yields the cluster's id with each page of its kept starts."""
        request = ExportKeptStartsRequest()
        pages = call_stream(
            self._recovery.ExportKeptStarts, request, deadline_s=_LISTING_DEADLINE_S
        )
        async with aclosing(pages):
            async for each in pages:
                yield each.cluster_id, each.page

    async def binding(self) -> StoreBinding | None:
        response = await call_unary(self._store.GetStoreBinding, pb.GetStoreBindingRequest())
        return _binding(response)

    async def new_store_id(self, location: str, expected: StoreBinding | None) -> str:
        """The id for a store that has none."""
        request = pb.GetStoreBindingRequest(new_location=location)
        response = await call_unary(self._store.GetStoreBinding, request)
        if _binding(response) != expected:
            raise ConcurrentUpdateError("the store binding was changed concurrently; try again")
        return response.new_store_id

    async def owner(self, topic_id: KafkaUuid | None = None) -> OwnerState:
        request = pb.DescribeOwnerRequest(topic_id="" if topic_id is None else str(topic_id))
        response = await call_unary(
            self._store.DescribeOwner, request, deadline_s=_OWNER_DEADLINE_S
        )
        return OwnerState(
            cluster_id=response.cluster_id,
            version=response.version,
            running=response.running,
            has_topic=response.has_topic,
            storage_claims=response.storage_claims,
            is_new=response.is_new,
        )

    async def admit(self, cluster_id: str, *, store_is_used: bool) -> None:
        request = pb.AdmitNewClusterRequest(cluster_id=cluster_id, store_is_used=store_is_used)
        await call_unary(self._store.AdmitNewCluster, request, deadline_s=_OWNER_DEADLINE_S)

    async def sample_wal_files(self) -> list[WalAddress]:
        """The newest WAL files that are still needed."""
        request = pb.SampleSegmentsRequest(with_coordinated=True)
        response = await call_unary(self._store.SampleSegments, request)
        return [
            WalAddress(namespace, WalFileId.parse(name))
            for namespace, names in (
                (response.cluster_id, response.wal_files),
                (wal_namespace(response.cluster_id), response.coordinated_wal_files),
            )
            for name in names
        ]

    async def bind(self, binding: StoreBinding, expected: StoreBinding | None) -> None:
        request = pb.PutStoreBindingRequest(
            binding=pb.StoreBinding(**asdict(binding)),
            expected=pb.StoreBinding(**asdict(expected)) if expected else None,
        )
        await call_unary(self._store.PutStoreBinding, request)

    async def disposal(self, segment_id: RemoteLogSegmentId) -> Disposal:
        """Asks what to do with a segment that is being deleted. Concurrent calls share requests."""
        return await self._disposals.answer(segment_id)

    async def _ask_disposals(self, segment_ids: Sequence[RemoteLogSegmentId]) -> list[Disposal]:
        request = trash_pb.GetDisposalsRequest(
            segment_ids=map(convert.segment_id_to_pb, segment_ids)
        )
        response = await call_unary(self._trash.GetDisposals, request, deadline_s=_OWNER_DEADLINE_S)
        return [
            Disposal(
                keep_ms=disposal.keep_ms,
                reason=disposal.reason,
                cluster_id=disposal.cluster_id,
                grace_ms=disposal.grace_ms,
                is_topic_erased=disposal.is_topic_erased,
            )
            for _, disposal in zip(segment_ids, response.disposals, strict=True)
        ]

    async def sample_segments(self) -> list[RemoteLogSegmentMetadata]:
        response = await call_unary(self._store.SampleSegments, pb.SampleSegmentsRequest())
        return [convert.segment_metadata_from_pb(segment) for segment in response.segments]

    async def stalled_deletions(self, min_age_ms: int) -> AsyncIterator[RemoteLogSegmentMetadata]:
        """Unfinished deletions that no manager is responsible for."""
        request = pb.ListStalledDeletionsRequest(min_age_ms=min_age_ms)
        pages = call_stream(
            self._store.ListStalledDeletions, request, deadline_s=_LISTING_DEADLINE_S
        )
        async with aclosing(pages):
            async for page in pages:
                for segment in page.segments:
                    yield convert.segment_metadata_from_pb(segment)

    async def update(self, update: RemoteLogSegmentMetadataUpdate) -> None:
        request = log_pb.UpdateRemoteLogSegmentMetadataRequest(
            update=convert.segment_update_to_pb(update)
        )
        await call_unary(self._log.UpdateRemoteLogSegmentMetadata, request)

    async def record_deletions(
        self, topic_id_partition: TopicIdPartition, ids: Sequence[KafkaUuid], step: DeletionStep
    ) -> bool:
        return await record_deletions(self._log, topic_id_partition, ids, step)

    async def is_live(self, segment_id: RemoteLogSegmentId) -> bool:
        return await self.state_of(segment_id) is RemoteLogSegmentState.COPY_SEGMENT_FINISHED

    async def state_of(self, segment_id: RemoteLogSegmentId) -> RemoteLogSegmentState | None:
        request = log_pb.GetSegmentHistoryRequest(segment_id=convert.segment_id_to_pb(segment_id))
        events = (await call_unary(self._log.GetSegmentHistory, request)).events
        return convert.segment_state_from_pb(events[-1].to_state) if events else None

    async def may_be_only_copy(
        self, segment_id: RemoteLogSegmentId, start_offset: int, last: LastBatch | None
    ) -> bool:
        """Compares the segment's offsets with those of the live segments.

        A merged or compacted segment can reach beyond all that a rebuild has found. So one whose
        end is unknown stays until the log start has passed its start, and then every later offset
        of the partition counts.
        """
        where = convert.tip_to_pb(segment_id.topic_id_partition)
        try:
            pages = call_stream(
                self._log.ListRemoteLogSegments,
                log_pb.ListRemoteLogSegmentsRequest(topic_id_partition=where),
                deadline_s=_LISTING_DEADLINE_S,
            )
            held = [
                range(segment.start_offset, segment.end_offset + 1)
                async for page in pages
                for segment in page.segments
                if segment.state == _LIVE and not _may_differ(segment, start_offset, last)
            ]
            request = log_pb.GetEarliestLogOffsetRequest(topic_id_partition=where)
            log_start = (await call_unary(self._log.GetEarliestLogOffset, request)).offset
        except RemoteResourceNotFoundError:
            return False  # the partition's deletion has finished
        if last is None and start_offset >= log_start:
            return True
        held.append(range(log_start))
        end_offset = last.offset + 1 if last else max(offsets.stop for offsets in held)
        return bool(without([range(start_offset, end_offset)], held))


def _may_differ(
    segment: segment_pb2.RemoteLogSegmentMetadata, start_offset: int, last: LastBatch | None
) -> bool:
    """Whether a live segment may have other records than an unknown one, because a rebuild has
    assigned their offsets again.
    """
    offset = last.offset if last else start_offset
    epochs = (epoch for epoch, start in segment.segment_leader_epochs.items() if start <= offset)
    epoch = max(epochs, default=0)
    is_same = last is not None and epoch == last.leader_epoch
    return offset <= segment.end_offset and epoch >= EPOCH_GAP and not is_same


def _binding(response: pb.GetStoreBindingResponse) -> StoreBinding | None:
    if not response.HasField("binding"):
        return None
    return StoreBinding(store_id=response.binding.store_id, location=response.binding.location)
