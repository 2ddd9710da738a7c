"""Reads a partition of a link's source: from its tiered segments if possible, else from its leader.

A `SourceLog` holds a partition's offsets as they were last listed. Its *decided* records are those
below its last stable offset. The link's quota limits the bytes that are read per second.
"""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Final, NamedTuple

from aquifer_core.errors import CorruptDataError, RemoteResourceNotFoundError, UnavailableError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.remote_log.lineage import batches_until
from aquifer_core.runtime.streams import closing
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_manager.adapters.links.parts import LinkContext
from aquifer_manager.adapters.links.source import FETCH_BYTES, Source, SourceLog
from aquifer_manager.domain.links.configs import LinkedConfigs
from aquifer_manager.domain.links.history import is_emptied, may_be_emptied
from aquifer_manager.domain.links.next_segment import has_offset
from aquifer_manager.domain.links.pacing import read_bytes

_WAITS_S: Final = (0.5, 4.0, 30.0)
"""The waits of the fetches for one offset. Kafka 3.6 and 3.7 cancel a read from the bucket after that time."""


class SilentError(UnavailableError):
    """The source returns no batch for an offset, and has not shown that it has none."""


class Fetched(NamedTuple):
    """The batches from an offset up to the last stable offset of a log as it was seen."""

    log: SourceLog
    offset: int
    data: bytes


async def fetch_rests(
    context: LinkContext, source: Source, offsets: Mapping[SourceLog, int]
) -> dict[SourceLog, Fetched]:
    """Fetches several logs of one leader in one request, each from its offset in `offsets`.

    Returns only the logs for which the response reaches the last stable offset.
    """
    if not offsets:
        return {}
    max_bytes = read_bytes(context.link.max_bytes_per_second, FETCH_BYTES)
    async with _charged(context, max_bytes) as sizes:
        found = await source.fetch_together(
            {log.partition: offset for log, offset in offsets.items()}, max_bytes
        )
        sizes.extend(map(len, found.values()))
    context.broker_bytes += sum(sizes)
    return {
        log: Fetched(log, offset, data)
        for log, offset in offsets.items()
        if has_offset(data := found.get(log.partition, b""), log.stable - 1)
    }


@asynccontextmanager
async def _charged(context: LinkContext, max_bytes: int) -> AsyncIterator[list[int]]:
    """Reserves `max_bytes` of the link's quota for a read, and waits if the quota is used up.

    The caller appends the sizes that it has read to the yielded list. The rest of the reservation
    is given back on exit.
    """
    sizes: list[int] = []
    try:
        if (quota_s := context.quota.charge(max_bytes)) > 0:
            await context.clock.sleep(quota_s)
        yield sizes
    finally:
        context.quota.give_back(max_bytes - sum(sizes))


class SourceReader:
    """Reads ascending offsets of a log as it was seen, within the link's quota."""

    def __init__(
        self,
        context: LinkContext,
        source: Source,
        seen: SourceLog,
        configs: LinkedConfigs,
        fetched: Fetched | None = None,
    ) -> None:
        """`fetched` has batches that were fetched in advance. Only the first `read` uses them."""
        self._fetched = fetched
        self._context = context
        self._source = source
        self._partition, self._stable = seen.partition, seen.stable
        self._configs = configs
        self._may_be_tiered = configs.is_tiered
        # The source's tiered segment that is being read, and the last offset to read from it.
        self._segment: RemoteLogSegmentMetadata | None = None
        self._last_offset = -1

    async def read(self, offset: int, lowest_epoch: int) -> bytes | None:
        """Returns batches from the one that holds `offset`, or from the next one.

        `lowest_epoch` is a known lower bound of the batches' leader epochs.

        A read that returns no batch is repeated with longer waits, because the source may be slow.
        The waits stay short if the cause may be that compaction has emptied the end of the log.

        Returns:
            None if the source has throttled the link. Empty bytes if the source has shown that it
                has no decided record from `offset` on.

        Raises:
            SilentError: The source returns no batch for another reason.
        """
        fetched, self._fetched = self._fetched, None
        if fetched and fetched.offset == offset:
            return fetched.data
        may_be_empty = may_be_emptied(self._configs)
        for wait_s in _WAITS_S:
            data = await self.read_once(
                offset, lowest_epoch, _WAITS_S[0] if may_be_empty else wait_s
            )
            if data is None or has_offset(data, offset):
                return data
        # The rest of the log counts as empty if the source's newest record is not in it either.
        offsets = range(offset, self._stable)
        if may_be_empty and is_emptied(offsets, await self._source.newest_offset(self._partition)):
            return b""
        raise SilentError(f"the source returns no batch for offset {offset}")

    async def read_once(self, offset: int, lowest_epoch: int, wait_s: float) -> bytes | None:
        """Reads once from `offset`, within the quota. The leader waits up to `wait_s` for records.

        Returns the batches, which may be none, or None if the source has throttled the link.
        """
        max_bytes = read_bytes(self._context.link.max_bytes_per_second, FETCH_BYTES)
        async with _charged(self._context, max_bytes) as sizes:
            data = await self._read(offset, lowest_epoch, max_bytes, wait_s)
            sizes.append(len(data or b""))
        return data

    async def _read(
        self, offset: int, lowest_epoch: int, max_bytes: int, wait_s: float
    ) -> bytes | None:
        """Reads from the source's tiered segments, or else from its brokers, and counts the bytes.

        After the first miss in the segments, this reader asks only brokers. Returns None if the
        source has throttled the link.
        """
        context = self._context
        data: bytes | None = (
            await self._read_tiered(offset, lowest_epoch, max_bytes) if self._may_be_tiered else b""
        )
        if data:
            context.bucket_bytes += len(data)
        else:
            self._may_be_tiered = False
            data = await self._source.fetch(
                self._partition, offset, max_bytes, until=self._stable, wait_s=wait_s
            )
            context.broker_bytes += len(data or b"")
        return data

    async def _read_tiered(self, offset: int, lowest_epoch: int, max_bytes: int) -> bytes:
        """Reads from the source's tiered segment for `offset`. Returns no bytes if there is none.

        It uses the segment that the leader itself would choose, and only up to the end of the
        offset's leader epoch. Records that an unclean election gave up are thus left out.
        """
        (metadata, storage), partition = self._context.parts.history, self._partition
        if offset > self._last_offset:
            epoch, epoch_end = await self._source.epoch_at(partition, offset, lowest_epoch)
            assert partition.topic_id is not None  # A link copies only topics that have an id.
            where = TopicIdPartition(
                KafkaUuid(partition.topic_id.bytes), partition.topic, partition.number
            )
            self._segment = await metadata.remote_log_segment_metadata(where, epoch, offset)
            if self._segment is not None:
                _, last_offset_of_epoch = self._segment.epoch_ranges()[epoch]
                self._last_offset = min(last_offset_of_epoch, epoch_end - 1)
        if self._segment is None:
            return b""
        try:
            async with closing(storage.fetch_records(self._segment, offset, max_bytes)) as pieces:
                return b"".join([data async for data in batches_until(pieces, self._last_offset)])
        except RemoteResourceNotFoundError, CorruptDataError:
            return b""  # The leader may still have the records.
