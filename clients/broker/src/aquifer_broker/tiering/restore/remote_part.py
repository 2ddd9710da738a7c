"""Looks up the remote state of a partition whose local log lost files.

A *lineage* is a list of leader epochs with their start offsets. Each segment is stored with its
leader's *checkpoint* of that list, and its metadata names the epochs of its own records.
"""

import asyncio
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

import structlog
from aquifer_core.errors import (
    CorruptIndexError,
    ErrorReason,
    RemoteResourceNotFoundError,
    RemoteStorageUnavailableError,
)
from aquifer_core.formats.log_dir.leader_epoch_checkpoint import parse_leader_epochs
from aquifer_core.ids import TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochCache, LeaderEpochEntry
from aquifer_core.ports import RemoteLogMetadataManager, RemoteStorageManager
from aquifer_core.runtime.streams import closing
from aquifer_core.segment import IndexType, RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState

logger = structlog.get_logger(__name__)

_TIMEOUT_S: Final = 15.0


@dataclass(frozen=True, slots=True, kw_only=True)
class RemotePart:
    """The remote side of a partition.

    Attributes:
        finished: Segments that can be read, by start offset.
        newest_epoch: Highest leader epoch that any segment names, unfinished ones included; -1: there is none.
        recorded_start: The log start offset that a leader recorded; None: none did.
    """

    finished: Sequence[RemoteLogSegmentMetadata]
    newest_epoch: int
    recorded_start: int | None

    @property
    def is_empty(self) -> bool:
        """Whether no copy of the partition is known to have ever started."""
        return self.newest_epoch < 0 and self.recorded_start is None

    @property
    def last(self) -> RemoteLogSegmentMetadata | None:
        """The segment that reaches furthest in the newest leader epoch; copies of older leaders may reach further."""
        return max(self.finished, key=_reach, default=None)

    @property
    def end_offset(self) -> int:
        """The offset after all remote or deleted records; 0 if there are none."""
        copied = self.last.end_offset + 1 if self.last is not None else 0
        return max(copied, self.recorded_start or 0)

    @property
    def start_offset(self) -> int:
        if self.recorded_start is not None:
            return self.recorded_start
        return self.finished[0].start_offset if self.finished else 0


async def find_remote_part(
    metadata: RemoteLogMetadataManager, topic_id_partition: TopicIdPartition
) -> RemotePart:
    """List all remote segments of a partition.

    Raises:
        RemoteStorageUnavailableError: There was no response in time.
    """
    try:
        async with asyncio.timeout(_TIMEOUT_S):
            async with closing(metadata.list_remote_log_segments(topic_id_partition)) as listing:
                listed = [segment async for segment in listing]
            recorded_start = await metadata.earliest_log_offset(topic_id_partition)
    except TimeoutError as error:
        raise _timed_out(f"metadata of {topic_id_partition}") from error
    return RemotePart(
        finished=[
            segment
            for segment in listed
            if segment.state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED
        ],
        newest_epoch=max((max(segment.segment_leader_epochs) for segment in listed), default=-1),
        recorded_start=recorded_start,
    )


async def fetch_leader_epochs(
    storage: RemoteStorageManager,
    last: RemoteLogSegmentMetadata,
    finished: Iterable[RemoteLogSegmentMetadata],
) -> Sequence[LeaderEpochEntry]:
    """Returns the lineage up to the end of the segment `last`.

    It is the segment's stored checkpoint, extended backwards with the epochs that the metadata of
    `finished` names. If the checkpoint is missing or corrupt, only those epochs are returned.

    Raises:
        RemoteStorageUnavailableError: There was no response in time.
        RemoteResourceNotFoundError: The segment does not exist.
    """
    stored = await _fetch(storage, last, IndexType.LEADER_EPOCH)
    checkpoint: Sequence[LeaderEpochEntry] = ()
    if stored is not None:
        try:
            checkpoint = parse_leader_epochs(stored)
        except CorruptIndexError as error:
            logger.warning(
                "remote_leader_epochs_corrupt",
                segment_id=str(last.segment_id.id),
                error=error.message,
            )
    first = checkpoint[0] if checkpoint else None
    named = epochs_named_by(finished)
    # These epochs precede the checkpoint. Without a checkpoint, they are all the named ones.
    older = [
        entry
        for entry in named
        if first is None or (entry.epoch < first.epoch and entry.start_offset < first.start_offset)
    ]
    if first is not None:
        # The checkpoint's first entry was cut at the log start when the segment was copied. Older
        # segments that returned from the trash may show that its epoch starts earlier.
        same = (entry for entry in named if entry.epoch == first.epoch)
        checkpoint = [min([first, *same], key=lambda entry: entry.start_offset), *checkpoint[1:]]
    return LeaderEpochCache([*older, *checkpoint]).entries


async def fetch_lineage(
    metadata: RemoteLogMetadataManager,
    storage: RemoteStorageManager,
    last: RemoteLogSegmentMetadata,
    log_start_offset: int,
) -> Sequence[LeaderEpochEntry]:
    """Returns the lineage from `log_start_offset` up to the end of the segment `last`.

    Older segments are listed only if the segment's checkpoint does not reach back to that start,
    which happens when a rebuild has set the start back.

    Raises:
        RemoteStorageUnavailableError: There was no response in time.
        RemoteResourceNotFoundError: The segment does not exist.
    """
    epochs = await fetch_leader_epochs(storage, last, [last])
    if epochs[0].start_offset <= log_start_offset:
        return epochs
    listed = await find_remote_part(metadata, last.topic_id_partition)
    older = [segment for segment in listed.finished if _reach(segment) < _reach(last)]
    return await fetch_leader_epochs(storage, last, [*older, last])


async def fetch_producer_snapshot(
    storage: RemoteStorageManager, last: RemoteLogSegmentMetadata
) -> bytes | None:
    """Returns the producer snapshot at the end of a segment, or None if none was stored.

    Raises:
        RemoteStorageUnavailableError: There was no response in time.
        RemoteResourceNotFoundError: The segment does not exist.
    """
    return await _fetch(storage, last, IndexType.PRODUCER_SNAPSHOT)


async def _fetch(
    storage: RemoteStorageManager, segment: RemoteLogSegmentMetadata, index_type: IndexType
) -> bytes | None:
    """Returns one index of a segment, or None if the segment was stored without it."""
    try:
        async with asyncio.timeout(_TIMEOUT_S):
            return await storage.fetch_index(segment, index_type)
    except RemoteResourceNotFoundError as error:
        if error.reason is not ErrorReason.INDEX_NOT_FOUND:
            raise
        logger.warning(
            "remote_index_missing",
            segment_id=str(segment.segment_id.id),
            index_type=index_type.name,
        )
        return None
    except TimeoutError as error:
        raise _timed_out(f"{index_type.name} of segment {segment.segment_id.id}") from error


def epochs_named_by(segments: Iterable[RemoteLogSegmentMetadata]) -> list[LeaderEpochEntry]:
    """The leader epochs in the metadata of segments, each with its first offset there."""
    starts: dict[int, int] = {}
    for segment in segments:
        for epoch, start_offset in segment.segment_leader_epochs.items():
            starts[epoch] = min(start_offset, starts.get(epoch, start_offset))
    return [LeaderEpochEntry(epoch, start_offset) for epoch, start_offset in sorted(starts.items())]


def _reach(segment: RemoteLogSegmentMetadata) -> tuple[int, int]:
    return max(segment.segment_leader_epochs), segment.end_offset


def _timed_out(what: str) -> RemoteStorageUnavailableError:
    return RemoteStorageUnavailableError(
        f"{what}: timed out after {_TIMEOUT_S:g} s", reason=ErrorReason.PEER_UNAVAILABLE
    )
