"""Reads and writes segments in the metadata service during import and export."""

from collections.abc import Iterable, Mapping, Sequence

from aquifer.common.v1 import partition_pb2
from aquifer_client.topic_metadata.records import Segment, Update
from aquifer_core.errors import (
    AquiferError,
    CorruptDataError,
    InvalidRequestError,
    PreconditionError,
    RemoteResourceNotFoundError,
)
from aquifer_core.remote_log.origins import ANOTHER_PLUGIN, IMPORTED, IMPORTED_UNCHECKED

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.metadata_topic.highest import EpochHighestOffset
from aquifer_admin.metadata_topic.moving import (
    DELETED,
    FINISHED,
    Action,
    Move,
    PartitionKey,
    SegmentKey,
    segment_key,
)
from aquifer_admin.output.progress import Progress
from aquifer_admin.services.metadata import Metadata
from aquifer_admin.services.peer import Storage


async def known_segments(
    metadata: Metadata, partitions: Iterable[PartitionKey]
) -> dict[SegmentKey, Segment]:
    """The partitions' segments in metadata, excluding deleted ones."""
    listings = await in_parallel(
        metadata.list_remote_log_segments(
            topic_id_partition=partition_pb2.TopicIdPartition(**key._asdict())
        )
        for key in partitions
    )
    segments = (segment for pages in listings for page in pages for segment in page.segments)
    return {segment_key(segment.segment_id): segment for segment in segments}


async def deleted_segments(
    metadata: Metadata, segments: Sequence[Segment]
) -> dict[SegmentKey, Segment]:
    """Returns those of `segments` whose history in metadata ends with their deletion.

    Each is returned as a copy in the state `DELETED`.
    """

    async def deleted(segment: Segment) -> Segment | None:
        events = (await metadata.get_segment_history(segment_id=segment.segment_id)).events
        if not events or events[-1].to_state != DELETED:
            return None
        found = Segment()
        found.CopyFrom(segment)
        found.state = DELETED
        return found

    answers = await in_parallel(deleted(segment) for segment in segments)
    return {segment_key(answer.segment_id): answer for answer in answers if answer is not None}


async def higher_peaks(metadata: Metadata, peaks: Sequence[EpochHighestOffset]) -> set[SegmentKey]:
    """Returns the segments of the peaks that are above what metadata has for their leader epoch.

    A peak is the highest copied offset of a leader epoch.
    """

    async def is_higher(peak: EpochHighestOffset) -> bool:
        answer = await metadata.get_highest_offset_for_epoch(
            topic_id_partition=peak.segment.segment_id.topic_id_partition,
            leader_epoch=peak.leader_epoch,
        )
        return not answer.HasField("offset") or answer.offset < peak.highest_offset

    answers = await in_parallel(is_higher(peak) for peak in peaks)
    return {peak.key for peak, higher in zip(peaks, answers, strict=True) if higher}


async def write_moves(
    metadata: Metadata,
    planned: Mapping[PartitionKey, Sequence[Move]],
    progress: Progress,
    storage: Storage | None = None,
) -> dict[str, str]:
    """Writes the planned segment states to metadata, and returns the rejections by segment id.

    It is safe to repeat after an interruption.

    Args:
        storage: Used to tell which finished segments another plugin wrote.
    """
    total = sum(move.action is not Action.KNOWN for moves in planned.values() for move in moves)
    advance = progress("writing metadata", total)
    refused: dict[str, str] = {}
    origins = _Origins(storage)

    async def write_partition(moves: Sequence[Move]) -> None:
        for move in moves:
            if move.action is Action.KNOWN:
                continue
            try:
                reason = await origins.of(move)
                for record in move.records():
                    await _write(metadata, record, reason)
            except (PreconditionError, InvalidRequestError) as error:
                refused[move.segment.segment_id.id] = error.message
            advance(1)

    await in_parallel(write_partition(moves) for moves in planned.values())
    return refused


class _Origins:
    """Finds out which plugin wrote a segment, by looking for the segment in Aquifer's store.

    The import does not depend on the storage service: after one failure, no more segments are
    checked.
    """

    def __init__(self, storage: Storage | None) -> None:
        self._storage = storage

    async def of(self, move: Move) -> str:
        """Returns the reason to record with a move, which says which plugin wrote the segment.

        Only a move that ends in `FINISHED` is checked. A corrupt segment still counts as Aquifer's.
        """
        if self._storage is None or move.states[-1] != FINISHED:
            return IMPORTED_UNCHECKED
        try:
            await self._storage.describe_segment(metadata=move.segment)
        except RemoteResourceNotFoundError:
            return ANOTHER_PLUGIN
        except CorruptDataError:
            return IMPORTED
        except AquiferError:
            self._storage = None
            return IMPORTED_UNCHECKED
        return IMPORTED


async def _write(metadata: Metadata, record: Segment | Update, reason: str) -> None:
    """Writes as an importer, without a leader epoch."""
    if isinstance(record, Segment):
        await metadata.add_remote_log_segment_metadata(metadata=record)
        return
    record.reason = reason
    await metadata.update_remote_log_segment_metadata(update=record)
