"""Finds the batches that one copy of some offsets has lost, and another still has.

A rebuild forgets what is in the trash, so a leader may tier deleted records again. If their WAL
file is lost by then, the later copy has fillers in their place. Whichever copy a restored topic
serves must have the records.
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
    """Returns, for each of a partition's segments that shares offsets with others, those others."""
    found = defaultdict(list)
    begun: list[RemoteLogSegmentMetadata] = []
    for segment in sorted(segments, key=lambda each: each.start_offset):
        begun = [other for other in begun if other.end_offset >= segment.start_offset]
        for other in begun:
            found[segment.segment_id].append(other)
            found[other.segment_id].append(segment)
        begun.append(segment)
    return dict(found)


async def find_spare_batches(
    storage: RemoteStorageManager,
    segment: RemoteLogSegmentMetadata,
    others: Sequence[RemoteLogSegmentMetadata],
) -> dict[int, SpareBatch]:
    """Returns the batches of the `others` that can replace fillers of a segment, by their first offsets.

    A compacted segment gets none, because a later record may have erased their keys.
    """
    if not others or segment.is_compacted:
        return {}
    controls: list[_Place | _Marker] = []
    with suppress(*_UNREADABLE):
        async for batches in read_batches(storage, segment, segment.end_offset):
            controls += _controls(batches)
        if fillers := {each for each in controls if isinstance(each, _Place)}:
            spares = await _batches_at(storage, others, fillers)
            snapshot = await read_index(storage, segment, IndexType.PRODUCER_SNAPSHOT)
            still_open = open_transactions(snapshot) if snapshot else []
            return _usable(controls, spares, {owner: first for _, owner, first, _ in still_open})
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
    found, end_offset = {}, max(places).last_offset
    for segment in segments:
        position = 0
        with suppress(*_UNREADABLE):
            async for batches in read_batches(storage, segment, end_offset):
                for batch in batches:
                    positions = range(position, position := position + batch.size_bytes)
                    if not batch.is_control and (place := _Place.of(batch)) in places:
                        validate_crc(batch)
                        owner = batch.producer_id if batch.is_transactional else None
                        found[place] = SpareBatch(segment, positions, owner)
    return found


def _usable(
    controls: Sequence[_Place | _Marker],
    spares: Mapping[_Place, SpareBatch],
    open_at_end: Mapping[int, int],
) -> dict[int, SpareBatch]:
    """Leaves out a transactional batch unless its transaction commits in the segment, or is known
    to be open at its end.

    A log that lost a batch with its segment may not know the transaction, so that no index would
    hide it after an abort.
    """
    usable, known_from = {}, dict(open_at_end)
    for control in reversed(controls):
        if isinstance(control, _Marker):
            known_from.pop(control.producer_id, None)
            if control.commits:
                known_from[control.producer_id] = 0
        elif (spare := spares.get(control)) is None:
            known_from.clear()  # The filler may stand for a marker.
        elif spare.producer_id is None or (
            spare.producer_id in known_from and known_from[spare.producer_id] <= control.base_offset
        ):
            usable[control.base_offset] = spare
    return usable
