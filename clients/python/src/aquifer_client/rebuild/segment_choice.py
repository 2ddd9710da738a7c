"""Chooses the segments that make a partition's log, from a store in which any write or deletion may
not have arrived.
"""

from collections.abc import Iterable, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass

from aquifer.common.v1 import segment_pb2
from aquifer_core.cluster_metadata.gaps import without
from aquifer_core.remote_log.replacement import has_outlived, outdated_segments
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_rpc.convert import segment_metadata_from_pb

_Segments = dict[str, RemoteLogSegmentMetadata]


@dataclass(frozen=True, slots=True, kw_only=True)
class Choice:
    """The ids of the chosen segments. A segment in none of the sets is redundant: the used ones have all its offsets.

    Attributes:
        used: Their data is in the store, and no later generation replaces them.
        awaited: Their data has not arrived, and they share no offset with another that is used or awaited.
        held: The others that cannot be used, and have offsets that no used one has.
    """

    used: AbstractSet[str]
    awaited: AbstractSet[str] = frozenset()
    held: AbstractSet[str] = frozenset()


def choose_segments(
    stored: Sequence[segment_pb2.StoredSegment],
    finished: Sequence[segment_pb2.RemoteLogSegmentMetadata],
    new: Sequence[segment_pb2.RemoteLogSegmentMetadata],
    accepted: Sequence[range],
    *,
    offline: bool,
) -> Choice:
    """Chooses a partition's segments.

    A segment replaces others only if its data is stored, and none that could return an erased key
    is used.

    Args:
        stored: The partition's segments in the store.
        finished: The segments that metadata serves.
        new: The stored ones that metadata could still finish.
        accepted: The partition's accepted gaps.
        offline: No broker is running. Otherwise nothing is awaited, and the new segments are late.
    """
    messages = {segment.segment_id.id: segment for segment in (*finished, *new)}
    incomplete = {segment.metadata.segment_id.id for segment in stored if segment.missing_keys}
    if not incomplete and not any(message.HasField("rewrite") for message in messages.values()):
        return Choice(used=messages.keys())
    # A segment's manifest has more detail than its row in the database.
    messages |= {segment.metadata.segment_id.id: segment.metadata for segment in stored}
    everything = {name: segment_metadata_from_pb(message) for name, message in messages.items()}
    served = {segment.segment_id.id for segment in finished}
    unserved = {segment.segment_id.id: everything[segment.segment_id.id] for segment in new}
    candidates = {name: everything[name] for name in served} | unserved
    unsafe = _passed_by_compaction(unserved, candidates, accepted, offline=offline)
    while True:
        used = _newest(_except(candidates, incomplete | unsafe))
        without_data = {name: candidates[name] for name in served & incomplete}
        arriving = {name: unserved[name] for name in (unserved.keys() & incomplete) - unsafe}
        awaited = _sole_holders(arriving, used | without_data) if offline else {}
        spare = _except(candidates, incomplete | unsafe | used.keys())
        if not (more := _unsafe(used | without_data | awaited, spare, served, everything)):
            break
        unsafe |= more
    unused = _except(unserved, used.keys() | awaited.keys())
    held = {name for name in unused.keys() & (incomplete | unsafe) if _lacks(used, unused[name])}
    return Choice(used=used.keys(), awaited=awaited.keys(), held=held)


def _newest(segments: _Segments) -> _Segments:
    return _except(segments, set(map(str, outdated_segments(segments.values()))))


def _sole_holders(incomplete: _Segments, taken: _Segments) -> _Segments:
    """Chooses incomplete segments that overlap neither `taken` nor each other, preferring later
    generations and longer segments.
    """
    chosen: _Segments = {}
    for name, segment in sorted(
        incomplete.items(), key=lambda item: (-item[1].generation, -len(_offsets(item[1])), item[0])
    ):
        if not _overlaps(segment, map(_offsets, (*taken.values(), *chosen.values()))):
            chosen[name] = segment
    return chosen


def _passed_by_compaction(
    new: _Segments, candidates: _Segments, accepted: Sequence[range], *, offline: bool
) -> set[str]:
    """Returns the new segments in accepted gaps that compaction has passed, since they may have a
    key that was erased meanwhile.

    A segment that only reaches into a gap may have been tiered after the loss, so an offline
    rebuild keeps it.
    """
    if not accepted:
        return set()
    return {
        name
        for name, segment in new.items()
        if (not without([_offsets(segment)], accepted) if offline else _overlaps(segment, accepted))
        and any(
            other.is_compacted and other.end_offset > segment.end_offset
            for other in candidates.values()
        )
    }


def _unsafe(log: _Segments, spare: _Segments, served: set[str], everything: _Segments) -> set[str]:
    """Segments to take out of a log in which a value may have outlived its tombstone; none if it is
    consistent.

    The segments that lack the tombstone are taken out if earlier generations can replace them;
    otherwise the one with the value is.
    """
    erasing = {
        name: segment
        for name, segment in log.items()
        if segment.rewrite and segment.rewrite.erased_after
    }
    if not erasing:
        return set()
    outputs = [
        segment for segment in _except(everything, log.keys()).values() if segment.is_compacted
    ]
    for name, segment in sorted(log.items(), key=lambda item: item[1].start_offset):
        later = {key for key, other in erasing.items() if has_outlived(segment, other, outputs)}
        if name in served:
            later -= served
        elif later & served or any(_lacks(spare, log[key]) for key in later):
            return {name}
        if later:
            return later
    return set()


def _lacks(segments: _Segments, wanted: RemoteLogSegmentMetadata) -> bool:
    return bool(without([_offsets(wanted)], map(_offsets, segments.values())))


def _overlaps(segment: RemoteLogSegmentMetadata, ranges: Iterable[range]) -> bool:
    return any(
        offsets.start <= segment.end_offset and segment.start_offset < offsets.stop
        for offsets in ranges
    )


def _offsets(segment: RemoteLogSegmentMetadata) -> range:
    return range(segment.start_offset, segment.end_offset + 1)


def _except(segments: _Segments, names: AbstractSet[str]) -> _Segments:
    return {name: segment for name, segment in segments.items() if name not in names}
