"""Records the gaps that a rebuild finds, and finds gaps whose records have arrived since.

A gap is a range of a partition's offsets whose records are lost.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from aquifer_core.cluster_metadata.gaps import Gap, merged, without
from aquifer_core.errors import CorruptDataError, RemoteResourceNotFoundError
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.entries import Kind, batch_of, split_entries
from aquifer_core.journal.logs import log_key
from aquifer_core.journal.store import JournalStore
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_rpc.convert import segment_metadata_to_pb
from aquifer_rpc.convert.health import gap_to_pb

from aquifer_admin.recovery.clients import Clients
from aquifer_admin.segments.lookup import FINISHED
from aquifer_admin.services.metadata import Metadata
from aquifer_admin.services.peer import Storage

_GAPS_PER_REQUEST: Final = 10_000


async def revise_gaps(
    metadata: Metadata, topic_id: str, partition: int, field: str, ranges: Sequence[range]
) -> None:
    """Tells the metadata service that ranges of a partition are lost, or have been found again.

    `field` is the request's field for the ranges: `lost` or `found`.
    """
    gaps = [gap_to_pb(Gap(partition, offsets.start, offsets.stop)) for offsets in ranges]
    for start in range(0, len(gaps), _GAPS_PER_REQUEST):
        await metadata.revise_gaps(
            topic_id=topic_id, **{field: gaps[start : start + _GAPS_PER_REQUEST]}
        )


async def find_arrived(
    clients: Clients, where: TopicIdPartition, gaps: Sequence[range], *, has_wal_files: bool
) -> list[range]:
    """Returns the parts of `gaps` whose records can be read again, from a segment or a WAL file.

    Args:
        has_wal_files: The partition is coordinated, and every file that its journal needs was seen
            in the store.
    """
    readable = []
    for segment in await clients.metadata.segments(where):
        if segment.state != FINISHED:
            continue
        for gap in gaps:
            overlap = range(
                max(gap.start, segment.start_offset), min(gap.stop, segment.end_offset + 1)
            )
            if overlap and await _has_records(clients.storage, segment, overlap):
                readable.append(overlap)
    if has_wal_files:
        for gap in without(gaps, readable):
            readable += await _in_journal(clients.journal, where, gap)
    return without(gaps, without(gaps, readable))  # This is the intersection of the two.


async def _has_records(storage: Storage, segment: RemoteLogSegmentMetadata, offsets: range) -> bool:
    """Whether a segment really holds records at these offsets, judging by the first and the last.

    A segment that was tiered after the loss covers the gap's offsets, but lacks their records. It
    may have a padding marker there: a control batch without a producer id or a timestamp.

    Offsets that compaction has processed count as present, even if it removed their records. They
    cannot have been lost, because compaction stops at a gap that is not accepted.
    """
    with suppress(RemoteResourceNotFoundError, CorruptDataError):
        await storage.manifest(segment)  # This raises if the segment is not in the store.
        if segment.rewrite and segment.rewrite.compacted_below > offsets.start:
            return True
        message = segment_metadata_to_pb(segment)
        for offset in (offsets[0], offsets[-1]):
            pieces = await storage.fetch_records(
                metadata=message, fetch_offset=offset, max_bytes=1, min_one_batch=True
            )
            if not (data := b"".join(piece.data for piece in pieces)):
                return False
            batch = RecordBatch(data)
            is_padding = batch.is_control and min(batch.producer_id, batch.max_timestamp_ms) < 0
            if batch.base_offset > offset or is_padding:
                return False
        return True
    return False


async def _in_journal(journal: JournalStore, where: TopicIdPartition, gap: range) -> list[range]:
    """Returns the offsets of the journal's batches, from the chunks that cover a gap.

    The result may extend beyond the gap.
    """
    key, offset, held = log_key(where.topic_id, where.partition), gap.start, list[range]()
    while offset < gap.stop and (chunks := await journal.chunks({key: offset})):
        entries = split_entries(b"".join(chunk.entries for chunk in chunks))
        batches = (batch_of(entry) for entry in entries if entry[0] == Kind.BATCH)
        held = merged([*held, *(range(batch.base_offset, batch.next_offset) for batch in batches)])
        offset = chunks[-1].end_offset
    return held
