"""Drops placeholders that a later leader gave up, from a log that leads after all.

A *placeholder* is a log entry that says where a batch is in a WAL file. A partition *pins* the
files that it needs in the *catalog* of WAL files, and *releases* them to allow their deletion. Only
files at or below the *WAL floor* are deleted. See rule W7 of docs/internals/wal.md.
"""

import asyncio
from collections.abc import Callable, Iterator, Mapping
from typing import Final

import structlog
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_core.cluster_metadata.wal import WalFileId, WalStore
from aquifer_core.errors import RemoteResourceNotFoundError
from aquifer_core.ids import TopicIdPartition
from aquifer_rpc.channel import Channel

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.log.partition_log import PartitionLog

logger = structlog.get_logger(__name__)

_DEADLINE_S: Final = 60.0

_Pins = Mapping[WalFileId, tuple[TopicIdPartition, ...]]


class ReleasedTails:
    """Truncates uncommitted placeholders at the end of a replica that missed a leader change.

    The later leader has released their files. Committing them now would leave offsets that can be
    neither read nor tiered.
    """

    def __init__(self, metadata: Channel, store: WalStore, view: ClusterView) -> None:
        self._metadata = MetadataServiceClient(metadata)
        self._store = store
        self._view = view
        self._listing = asyncio.Lock()
        self._next_pins: list[_Pins] = []

    def may_have_one(self, log: PartitionLog, remote_end_offset: int) -> bool:
        """Whether `drop` has anything to check."""
        return any(self._suspects(log, remote_end_offset))

    async def drop(
        self, log: PartitionLog, remote_end_offset: int, admit: Callable[[], None]
    ) -> None:
        """Truncates the placeholders at the log's end whose WAL files were released. Idempotent.

        Only placeholders that are neither remote nor known to be committed qualify. They are
        checked from the newest backwards, until one is found whose file is still kept. A file is
        kept if the partition pins it, or if the catalog lacks the file but the store has it.

        The placeholders before that one stay even if their files are missing. Such a file may have
        been lost and not released, and after a crash the high watermark is too old to show whether
        its records were committed.

        Raises:
            AquiferError, TimeoutError: The catalog or the store is unavailable; nothing was
                changed.
        """
        if not (suspects := list(self._suspects(log, remote_end_offset))):
            return
        # `earliest_released` becomes the (offset, file) at which the log is truncated.
        pins, released, earliest_released = await self._pins(), set[WalFileId](), None
        for offset, file in suspects:
            if file not in released and await self._is_kept(file, log.topic_id_partition, pins):
                break
            released.add(file)
            earliest_released = offset, file
        if earliest_released is not None:
            logger.warning(
                "released_placeholders_dropped",
                partition=str(log.topic_id_partition),
                offset=earliest_released[0],
                log_end_offset=log.log_end_offset,
                file=str(earliest_released[1]),
            )
            await log.truncate_to(earliest_released[0], admit=admit)

    def _suspects(
        self, log: PartitionLog, remote_end_offset: int
    ) -> Iterator[tuple[int, WalFileId]]:
        """Yields the offset and WAL file of each placeholder that may be released, newest first.

        It stops at the first record that cannot have been released: one that is committed, remote,
        stored on the disk instead of in a WAL file, or in a WAL file above the floor.
        """
        # `end` moves back with each segment, so that only the log's unbroken tail is examined.
        start, end = max(log.high_watermark, remote_end_offset), log.log_end_offset
        later = (segment for segment in log.diskless.segments if segment.end_offset > start)
        for segment in sorted(later, key=lambda segment: -segment.base_offset):
            if segment.end_offset < end:
                return  # The records that follow are on the disk.
            for index in reversed(range(len(segment.files))):
                offset, file = segment.offsets[index], segment.files[index]
                if offset < start or (file is not None and file.epoch > self._view.wal_floor):
                    return
                if file is not None:
                    yield offset, file
            end = segment.base_offset

    async def _is_kept(self, file: WalFileId, partition: TopicIdPartition, pins: _Pins) -> bool:
        # A file is missing from the catalog before it is registered, and after it was deleted.
        return partition in pins[file] if file in pins else await self._exists(file)

    async def _pins(self) -> _Pins:
        """Returns the partitions that pin each WAL file.

        Concurrent callers share a listing, but only one that began after their call.
        """
        # Callers that arrive before the next listing begins get the same list. The first of them
        # to hold the lock puts the result in it.
        shared = self._next_pins
        async with self._listing:
            if not shared:
                self._next_pins = []
                files = self._metadata.wal_files(with_pins=True, deadline_s=_DEADLINE_S)
                shared.append({file.id: file.partitions async for file in files})
        return shared[0]

    async def _exists(self, file: WalFileId) -> bool:
        try:
            async with asyncio.timeout(_DEADLINE_S):
                await self._store.read(file, 0, 1)
        except RemoteResourceNotFoundError:
            return False
        return True
