"""Reads a source partition from its tiered segments where it has any, and otherwise from its leader."""

from aquifer_core.errors import CorruptDataError, RemoteResourceNotFoundError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.remote_log.lineage import batches_until
from aquifer_core.runtime._streams import closing
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_manager.adapters.links.parts import LinkContext
from aquifer_manager.adapters.links.source import FETCH_BYTES, Source, SourcePartition
from aquifer_manager.domain.links.pacing import read_bytes


class SourceReader:
    """Reads ascending offsets for one segment of the copy, within the link's quota."""

    def __init__(
        self, context: LinkContext, source: Source, partition: SourcePartition, *, is_tiered: bool
    ) -> None:
        self._context = context
        self._source = source
        self._partition = partition
        self._may_be_tiered = is_tiered
        self._segment: RemoteLogSegmentMetadata | None = None
        self._last_offset = -1

    async def read(self, offset: int, lowest_epoch: int) -> bytes | None:
        """Returns batches from the one that holds an offset, like `Source.fetch`. None of them has an epoch below `lowest_epoch`."""
        context, data = self._context, None
        max_bytes = read_bytes(context.link.max_bytes_per_second, FETCH_BYTES)
        wait_s = context.quota.charge(max_bytes)
        try:
            if wait_s > 0:
                await context.clock.sleep(wait_s)
            data = await self._read(offset, lowest_epoch, max_bytes)
        finally:
            context.quota.give_back(max_bytes - len(data or b""))
        return data

    async def _read(self, offset: int, lowest_epoch: int, max_bytes: int) -> bytes | None:
        context = self._context
        data: bytes | None = (
            await self._tiered(offset, lowest_epoch, max_bytes) if self._may_be_tiered else b""
        )
        if data:
            context.bucket_bytes += len(data)
        else:
            self._may_be_tiered = False
            data = await self._source.fetch(self._partition, offset, max_bytes)
            context.broker_bytes += len(data or b"")
        return data

    async def _tiered(self, offset: int, lowest_epoch: int, max_bytes: int) -> bytes:
        """Reads from the segment that the leader itself would choose. Records that an unclean election gave up are thus left out."""
        (metadata, storage), partition = self._context.parts.history, self._partition
        if offset > self._last_offset:
            epoch, epoch_end = await self._source.epoch_at(partition, offset, lowest_epoch)
            where = TopicIdPartition(
                KafkaUuid(partition.topic_id.bytes), partition.topic, partition.number
            )
            self._segment = await metadata.remote_log_segment_metadata(where, epoch, offset)
            if self._segment is not None:
                self._last_offset = min(self._segment.epoch_ranges()[epoch][1], epoch_end - 1)
        if self._segment is None:
            return b""
        try:
            async with closing(storage.fetch_records(self._segment, offset, max_bytes)) as pieces:
                return b"".join([data async for data in batches_until(pieces, self._last_offset)])
        except (RemoteResourceNotFoundError, CorruptDataError):
            return b""  # The leader may still have the records.
