"""The storage service's client of the metadata service, over gRPC.

A segment is *live* if metadata records its copy as finished, and *unknown* if the store has it but
metadata does not. A *disposal* says what to do with a segment that is being deleted. The *binding*
names the store that the metadata describes.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import asdict
from typing import Final

from aquifer.common.v1 import segment_pb2
from aquifer.metadata.v1 import remote_log_metadata_service_pb2 as log_pb
from aquifer.metadata.v1 import remote_store_service_pb2 as pb
from aquifer_client.services.metadata import MetadataServiceClient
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

from aquifer_storage.domain.maintenance.last_batch import LastBatch
from aquifer_storage.domain.wal.keys import WalAddress

_LISTING_DEADLINE_S: Final = 600.0
_OWNER_DEADLINE_S: Final = 5.0
_MAX_DISPOSALS: Final = 100
_LIVE: Final = segment_pb2.REMOTE_LOG_SEGMENT_STATE_COPY_SEGMENT_FINISHED


class GrpcMetadataView:
    """Implements `domain.maintenance.metadata_view.MetadataView`."""

    def __init__(self, channel: Channel, gather_s: Callable[[], float] = lambda: 0) -> None:
        """Creates the client.

        Concurrent calls of `disposal` share one request. `gather_s` returns how long a call waits
        for others to join it.
        """
        self._metadata = MetadataServiceClient(channel)
        asking = asyncio.Lock()  # Only one request for disposals is in flight at a time.
        self._disposals = RequestBatcher(
            self._ask_disposals,
            most_together=_MAX_DISPOSALS,
            slot=lambda: asking,
            gather_s=gather_s,
        )

    async def kept_starts(self) -> AsyncIterator[tuple[str, bytes]]:
        """Yields the cluster's id with each page of its kept starts."""
        async with self._metadata.export_kept_starts.within(_LISTING_DEADLINE_S).open() as pages:
            async for each in pages:
                yield each.cluster_id, each.page

    async def binding(self) -> StoreBinding | None:
        response = await self._metadata.get_store_binding()
        return _binding(response)

    async def new_store_id(self, location: str, expected: StoreBinding | None) -> str:
        """The id for a store that has none."""
        response = await self._metadata.get_store_binding(new_location=location)
        if _binding(response) != expected:
            raise ConcurrentUpdateError("the store binding was changed concurrently; try again")
        return response.new_store_id

    async def owner(self, topic_id: KafkaUuid | None = None) -> OwnerState:
        """Returns the cluster's identity and state, and whether it has the given topic."""
        response = await self._metadata.describe_owner.within(_OWNER_DEADLINE_S)(
            topic_id="" if topic_id is None else str(topic_id)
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
        await self._metadata.admit_new_cluster.within(_OWNER_DEADLINE_S)(
            cluster_id=cluster_id, store_is_used=store_is_used
        )

    async def sample_wal_files(self) -> list[WalAddress]:
        """Returns the newest WAL files that are still needed.

        The files of coordinated topics have a namespace of their own.
        """
        response = await self._metadata.sample_segments(with_coordinated=True)
        names_by_namespace = (
            (response.cluster_id, response.wal_files),
            (wal_namespace(response.cluster_id), response.coordinated_wal_files),
        )
        return [
            WalAddress(namespace, WalFileId.parse(name))
            for namespace, names in names_by_namespace
            for name in names
        ]

    async def bind(self, binding: StoreBinding, expected: StoreBinding | None) -> None:
        await self._metadata.put_store_binding(
            binding=pb.StoreBinding(**asdict(binding)),
            expected=pb.StoreBinding(**asdict(expected)) if expected else None,
        )

    async def disposal(self, segment_id: RemoteLogSegmentId) -> Disposal:
        """Asks what to do with a segment that is being deleted. Concurrent calls share requests."""
        return await self._disposals.answer(segment_id)

    async def _ask_disposals(self, segment_ids: Sequence[RemoteLogSegmentId]) -> list[Disposal]:
        """Returns the disposal of each segment, in order, from one request."""
        response = await self._metadata.get_disposals.within(_OWNER_DEADLINE_S)(
            segment_ids=map(convert.segment_id_to_pb, segment_ids)
        )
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
        response = await self._metadata.sample_segments()
        return [convert.segment_metadata_from_pb(segment) for segment in response.segments]

    async def stalled_deletions(self, min_age_ms: int) -> AsyncIterator[RemoteLogSegmentMetadata]:
        """Unfinished deletions that no manager is responsible for."""
        listing = self._metadata.list_stalled_deletions.within(_LISTING_DEADLINE_S)
        async with listing.open(min_age_ms=min_age_ms) as pages:
            async for page in pages:
                for segment in page.segments:
                    yield convert.segment_metadata_from_pb(segment)

    async def update(self, update: RemoteLogSegmentMetadataUpdate) -> None:
        await self._metadata.update_remote_log_segment_metadata(
            update=convert.segment_update_to_pb(update)
        )

    async def record_deletions(
        self, topic_id_partition: TopicIdPartition, ids: Sequence[KafkaUuid], step: DeletionStep
    ) -> bool:
        return await self._metadata.record_deletions(topic_id_partition, ids, step)

    async def is_live(self, segment_id: RemoteLogSegmentId) -> bool:
        return await self.state_of(segment_id) is RemoteLogSegmentState.COPY_SEGMENT_FINISHED

    async def state_of(self, segment_id: RemoteLogSegmentId) -> RemoteLogSegmentState | None:
        response = await self._metadata.get_segment_history(
            segment_id=convert.segment_id_to_pb(segment_id)
        )
        events = response.events
        return convert.segment_state_from_pb(events[-1].to_state) if events else None

    async def may_be_only_copy(
        self, segment_id: RemoteLogSegmentId, start_offset: int, last: LastBatch | None
    ) -> bool:
        """Returns whether an unknown segment may hold records that the log lacks.

        That is so if any of its offsets is neither in a live segment nor below the log start.
        `last` is the segment's last batch, or None if its data cannot be read.

        Without `last`, the segment's end is unknown. A merged or compacted segment can even reach
        beyond all offsets that a rebuild has found. So the result is True until the log start has
        passed the segment's start. After that, the segment is assumed to reach the end of the live
        segments, so the result is True only if those leave a hole.
        """
        partition = convert.tip_to_pb(segment_id.topic_id_partition)
        try:
            listing = self._metadata.list_remote_log_segments.within(_LISTING_DEADLINE_S)
            pages = listing.send(log_pb.ListRemoteLogSegmentsRequest(topic_id_partition=partition))
            # The offsets of the live segments, except those that may have other records.
            covered = [
                range(segment.start_offset, segment.end_offset + 1)
                async for page in pages
                for segment in page.segments
                if segment.state == _LIVE and not _may_differ(segment, start_offset, last)
            ]
            response = await self._metadata.get_earliest_log_offset(topic_id_partition=partition)
            log_start = response.offset
        except RemoteResourceNotFoundError:
            return False  # the partition's deletion has finished
        if last is None and start_offset >= log_start:
            return True
        covered.append(range(log_start))  # Offsets below the log start are deleted anyway.
        end_offset = last.offset + 1 if last else max(offsets.stop for offsets in covered)
        uncovered = without([range(start_offset, end_offset)], covered)
        return bool(uncovered)


def _may_differ(
    segment: segment_pb2.RemoteLogSegmentMetadata, start_offset: int, last: LastBatch | None
) -> bool:
    """Returns whether a live segment may have other records than an unknown one at the same offsets.

    After a rebuild, new records can get offsets that lost records had. A rebuild also raises the
    leader epochs by `EPOCH_GAP`, so only records with an epoch that high can be such new ones.

    The two segments are compared at one offset. The records may differ if the live segment's epoch
    there is from after a rebuild, and is not known to equal the unknown segment's.

    Args:
        segment: The live segment.
        start_offset: The unknown segment's first offset, which is compared if `last` is None.
        last: The unknown segment's last batch, whose offset is compared; None if it is unreadable.
    """
    offset = last.offset if last else start_offset
    epochs = (
        live_epoch for live_epoch, start in segment.segment_leader_epochs.items() if start <= offset
    )
    live_epoch = max(epochs, default=0)
    has_same_epoch = last is not None and live_epoch == last.leader_epoch
    return offset <= segment.end_offset and live_epoch >= EPOCH_GAP and not has_same_epoch


def _binding(response: pb.GetStoreBindingResponse) -> StoreBinding | None:
    if not response.HasField("binding"):
        return None
    return StoreBinding(store_id=response.binding.store_id, location=response.binding.location)
