"""Finds the batches that one copy of some offsets has lost, and another still has.

A rebuild forgets what is in the trash, so a leader may tier deleted records again. If their WAL
file is lost by then, the later copy has *fillers* in their place: control batches that occupy the
lost offsets. Whichever copy a restored topic serves must have the records. A *spare* is the other
copy's batch for a filler. It has the filler's *place*: the same first offset, last offset and
leader epoch.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple, Self

from aquifer_core.errors import CorruptDataError, RemoteResourceNotFoundError
from aquifer_core.formats.batches.control_records import ControlRecordType, marker_of
from aquifer_core.formats.batches.filler import is_filler
from aquifer_core.formats.batches.record_batch import RecordBatch, validate_crc
from aquifer_core.formats.log_dir.producer_rows import open_transactions
from aquifer_core.ids import RemoteLogSegmentId
from aquifer_core.ports import RemoteStorageManager
from aquifer_core.segment import IndexType, RemoteLogSegmentMetadata

from aquifer_storage.domain.trash.segment_reads import read_batches, read_bytes, read_index

_UNREADABLE: Final = (CorruptDataError, RemoteResourceNotFoundError)


@dataclass(frozen=True, slots=True)
class SpareBatch:
    """Where another copy has a batch. `producer_id` is None unless the batch is transactional."""

    segment: RemoteLogSegmentMetadata
    positions: range
    producer_id: int | None

    async def read(self, storage: RemoteStorageManager) -> RecordBatch:
        return RecordBatch(await read_bytes(storage, self.segment, self.positions))


class _Place(NamedTuple):
    """What a filler shares with the batch that it replaces. Logs that agree on it have the same history."""

    base_offset: int
    last_offset: int
    leader_epoch: int

    @classmethod
    def of(cls, batch: RecordBatch) -> Self:
        return cls(batch.base_offset, batch.last_offset, batch.partition_leader_epoch)


class _Marker(NamedTuple):
    producer_id: int
    commits: bool


def overlaps_among(
    segments: Iterable[RemoteLogSegmentMetadata],
) -> Mapping[RemoteLogSegmentId, Sequence[RemoteLogSegmentMetadata]]:
    """Maps each of a partition's segments to the others that share offsets with it, if any do."""
    overlaps = defaultdict(list)
    reaching_here: list[RemoteLogSegmentMetadata] = []
    for segment in sorted(segments, key=lambda each: each.start_offset):
        reaching_here = [
            other for other in reaching_here if other.end_offset >= segment.start_offset
        ]
        for other in reaching_here:
            overlaps[segment.segment_id].append(other)
            overlaps[other.segment_id].append(segment)
        reaching_here.append(segment)
    return dict(overlaps)


async def find_spare_batches(
    storage: RemoteStorageManager,
    segment: RemoteLogSegmentMetadata,
    others: Sequence[RemoteLogSegmentMetadata],
) -> dict[int, SpareBatch]:
    """Returns, by base offset, the batches in `others` that can replace fillers of `segment`.

    The result is empty if `segment` is unreadable. It is also empty if `segment` is compacted,
    because a spare batch could bring back a key that a later record has erased.
    """
    if not others or segment.is_compacted:
        return {}
    fillers_and_markers: list[_Place | _Marker] = []
    with suppress(*_UNREADABLE):
        async for batches in read_batches(storage, segment, segment.end_offset):
            fillers_and_markers += _controls(batches)
        # A filler is represented by its `_Place`.
        if fillers := {each for each in fillers_and_markers if isinstance(each, _Place)}:
            spares = await _batches_at(storage, others, fillers)
            snapshot = await read_index(storage, segment, IndexType.PRODUCER_SNAPSHOT)
            still_open = open_transactions(snapshot) if snapshot else []
            return _usable(
                fillers_and_markers,
                spares,
                {producer_id: first_offset for _, producer_id, first_offset, _ in still_open},
            )
    return {}


def _controls(batches: Iterable[RecordBatch]) -> Iterator[_Place | _Marker]:
    for batch in batches:
        if is_filler(batch):
            yield _Place.of(batch)
        elif marker := marker_of(batch):
            yield _Marker(batch.producer_id, marker.control_type is ControlRecordType.COMMIT)


async def _batches_at(
    storage: RemoteStorageManager, segments: Sequence[RemoteLogSegmentMetadata], places: set[_Place]
) -> dict[_Place, SpareBatch]:
    """Returns the data batches that the segments have at the given places.

    The rest of a segment is skipped once it turns out to be corrupt or missing.
    """
    found, end_offset = {}, max(places).last_offset
    for segment in segments:
        position = 0
        with suppress(*_UNREADABLE):
            async for batches in read_batches(storage, segment, end_offset):
                for batch in batches:
                    # The batch's bytes in the log. This also moves `position` to the next batch.
                    positions = range(position, position := position + batch.size_bytes)
                    if not batch.is_control and (place := _Place.of(batch)) in places:
                        validate_crc(batch)
                        producer_id = batch.producer_id if batch.is_transactional else None
                        found[place] = SpareBatch(segment, positions, producer_id)
    return found


def _usable(
    controls: Sequence[_Place | _Marker],
    spares: Mapping[_Place, SpareBatch],
    open_at_end: Mapping[int, int],
) -> dict[int, SpareBatch]:
    """Returns, by base offset, the spares that can safely replace their fillers.

    A spare outside any transaction is always safe. A transactional spare is safe only if its
    transaction commits in the segment, or is known to be open at the segment's end. The log that
    lost the batch may not know its transaction. If that transaction aborted, no index would then
    hide the batch from consumers.

    Args:
        controls: The segment's fillers and transaction markers, in offset order.
        open_at_end: By producer id, the first offset of its transaction that is open at the end.
    """
    # Walk backwards, so that a transaction's marker comes before its batches. `safe_from` maps a
    # producer id to the lowest offset at which that producer's spares are safe. Below a commit
    # marker all offsets are safe (0), and below an abort marker none are (no key).
    usable, safe_from = {}, dict(open_at_end)
    for control in reversed(controls):
        if isinstance(control, _Marker):
            safe_from.pop(control.producer_id, None)
            if control.commits:
                safe_from[control.producer_id] = 0
        elif (spare := spares.get(control)) is None:
            safe_from.clear()  # A filler without a spare may stand for any producer's marker.
        elif spare.producer_id is None or (
            spare.producer_id in safe_from and safe_from[spare.producer_id] <= control.base_offset
        ):
            usable[control.base_offset] = spare
    return usable
