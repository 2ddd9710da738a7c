"""Starts a follower inside a remote segment, whose later records may have been given up in an unclean election.

The leader vouches only for the offsets below its local log. The segment's producer snapshot and leader epochs
describe its end, so the state at an earlier offset is rebuilt from an older snapshot and the batches after it.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import structlog
from aquifer_core.errors import (
    CorruptDataError,
    CorruptIndexError,
    ErrorReason,
    RemoteResourceNotFoundError,
    RemoteStorageUnavailableError,
)
from aquifer_core.formats.batches.control_records import marker_of
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_core.leader_epoch import LeaderEpochCache
from aquifer_core.ports import RemoteLogMetadataManager, RemoteStorageManager
from aquifer_core.producers.state import ProducerState
from aquifer_core.remote_log.lineage import readable_until
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_broker.log.base import Log
from aquifer_broker.log.values import AppendedBatch
from aquifer_broker.tiering.restore.remote_part import fetch_lineage, fetch_producer_snapshot

logger = structlog.get_logger(__name__)

_READ_BYTES: Final = 4 << 20
_CALL_TIMEOUT_S: Final = 30.0
_MAX_REPLAY_MS: Final = 3_600_000
"""How far back a log without snapshots is read. It is four times the longest transaction that Kafka
allows by default.
"""


class _Part(NamedTuple):
    """A segment and the last offset to read from it."""

    segment: RemoteLogSegmentMetadata
    last_offset: int


class SegmentPrefix:
    """The state of a log up to an offset of a remote segment."""

    def __init__(self, metadata: RemoteLogMetadataManager, storage: RemoteStorageManager) -> None:
        self._metadata = metadata
        self._storage = storage

    async def restart(
        self,
        log: Log,
        segment: RemoteLogSegmentMetadata,
        *,
        last_offset: int,
        log_start_offset: int,
        admit: Callable[[], None],
    ) -> None:
        """Empties a log and continues it after `last_offset`, which ends a batch of the segment.

        Raises:
            AquiferError: Remote storage failed or did not respond in time; nothing was changed.
        """
        epochs = LeaderEpochCache(
            await fetch_lineage(self._metadata, self._storage, segment, log_start_offset)
        )
        epochs.truncate_from_end(last_offset + 1)
        producers = await self.producers(segment, last_offset, epochs, log_start_offset)
        await log.restart_from_remote(
            last_offset + 1,
            log_start_offset=min(log_start_offset, last_offset + 1),
            epochs=epochs.entries,
            producer_snapshot=producers.to_snapshot(),
            admit=admit,
        )
        log.update_highest_offset_in_remote_storage(last_offset)

    async def producers(
        self,
        segment: RemoteLogSegmentMetadata,
        last_offset: int,
        epochs: LeaderEpochCache,
        log_start_offset: int,
    ) -> ProducerState:
        """Rebuilds the producer state after `last_offset`, without using the segment's own snapshot.

        Raises:
            AquiferError: Remote storage failed or did not respond in time.
        """
        try:
            producers, parts = await self._base(
                _Part(segment, last_offset), epochs, log_start_offset
            )
            await self._replay(producers, parts)
        except TimeoutError as error:
            raise RemoteStorageUnavailableError(
                f"rebuilding the producer state of {segment.topic_id_partition} at offset {last_offset}:"
                f" a call timed out after {_CALL_TIMEOUT_S:g} s",
                reason=ErrorReason.PEER_UNAVAILABLE,
            ) from error
        return producers

    async def _base(
        self, last: _Part, epochs: LeaderEpochCache, log_start_offset: int
    ) -> tuple[ProducerState, list[_Part]]:
        """Returns the producer state to start from, and the parts to replay on it, oldest first.

        It walks back from `last`, segment by segment, until it finds a usable producer snapshot.
        The returned state is empty if the walk first reaches the log start, an offset without a
        segment, or a segment that is more than `_MAX_REPLAY_MS` older than `last`.
        """
        parts = [last]
        while (offset := parts[0].segment.start_offset - 1) >= log_start_offset:
            epoch = epochs.epoch_for_offset(offset)
            if epoch is None:
                break
            async with asyncio.timeout(_CALL_TIMEOUT_S):
                previous = await self._metadata.remote_log_segment_metadata(
                    last.segment.topic_id_partition, epoch, offset
                )
            if previous is None:
                break
            # A snapshot describes its segment's end. It is usable only if that end is in the
            # lineage, and is not beyond the offset whose state is wanted.
            if previous.end_offset <= min(
                readable_until(previous, epochs.entries, offset), last.last_offset
            ):
                if (producers := await self._snapshot_of(previous)) is not None:
                    return producers, parts
                if previous.max_timestamp_ms < parts[-1].segment.max_timestamp_ms - _MAX_REPLAY_MS:
                    break
            parts.insert(0, _Part(previous, offset))
        return ProducerState(parts[0].segment.start_offset), parts

    async def _snapshot_of(self, segment: RemoteLogSegmentMetadata) -> ProducerState | None:
        """Returns the producer state at the end of a segment, or None if it has no usable snapshot.

        For a lost segment the state is empty: a retried batch may then be duplicated, but the
        follower can start.
        """
        try:
            snapshot = await fetch_producer_snapshot(self._storage, segment)
        except RemoteResourceNotFoundError, CorruptDataError:
            return ProducerState(segment.end_offset + 1)
        if snapshot is not None:
            try:
                return ProducerState.from_snapshot(segment.end_offset + 1, snapshot)
            except CorruptIndexError as error:
                logger.error(
                    "remote_producer_snapshot_corrupt",
                    partition=str(segment.topic_id_partition),
                    error=error.message,
                )
        return None

    async def _replay(self, producers: ProducerState, parts: Sequence[_Part]) -> None:
        """Applies the batches of the parts to `producers`, from where that state ends."""
        for segment, last_offset in parts:
            while (offset := max(producers.map_end_offset, segment.start_offset)) <= last_offset:
                async with asyncio.timeout(_CALL_TIMEOUT_S):
                    pieces = self._storage.fetch_records(segment, offset, _READ_BYTES)
                    data = b"".join([piece async for piece in pieces])
                batches = [
                    batch for batch in iter_batches(data) if batch.last_offset <= last_offset
                ]
                if not batches:
                    break
                for batch in batches:
                    producers.apply(batch, AppendedBatch.of(batch), marker_of(batch))
