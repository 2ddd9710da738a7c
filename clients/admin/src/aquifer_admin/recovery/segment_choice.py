"""Chooses the segments that make a partition's log, from a store in which any write or deletion may not have arrived."""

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
    """Segment ids. The used segments have all offsets of those that are in none of the sets.

    Attributes:
        used: Their data is in the store, and no later generation replaces them.
        awaited: Their data is not, and they share no offset with another that is used or awaited.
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
    """Only a segment whose data is in the store replaces others, and none is used if it could return an erased key.

    Args:
        stored: The partition's segments in the store.
        finished: Those that metadata serves.
        new: The stored ones that metadata could still finish.
        accepted: The partition's accepted gaps.
        offline: No broker is running. Otherwise nothing is awaited, and the new segments are late.
    """
    messages = {each.segment_id.id: each for each in (*finished, *new)}
    incomplete = {each.metadata.segment_id.id for each in stored if each.missing_keys}
    if not incomplete and not any(each.HasField("rewrite") for each in messages.values()):
        return Choice(used=messages.keys())
    # A manifest says more than its row.
    messages |= {each.metadata.segment_id.id: each.metadata for each in stored}
    everything = {name: segment_metadata_from_pb(each) for name, each in messages.items()}
    served = {each.segment_id.id for each in finished}
    unserved = {each.segment_id.id: everything[each.segment_id.id] for each in new}
    candidates = {name: everything[name] for name in served} | unserved
    unsafe = _passed_by_compaction(unserved, candidates, accepted, offline=offline)
    while True:
        used = _newest(_except(candidates, incomplete | unsafe))
        hollow = {name: candidates[name] for name in served & incomplete}
        arriving = {name: unserved[name] for name in (unserved.keys() & incomplete) - unsafe}
        awaited = _sole_holders(arriving, used | hollow) if offline else {}
        spare = _except(candidates, incomplete | unsafe | used.keys())
        if not (more := _unsafe(used | hollow | awaited, spare, served, everything)):
            break
        unsafe |= more
    unused = _except(unserved, used.keys() | awaited.keys())
    held = {name for name in unused.keys() & (incomplete | unsafe) if _lacks(used, unused[name])}
    return Choice(used=used.keys(), awaited=awaited.keys(), held=held)


def _newest(segments: _Segments) -> _Segments:
    return _except(segments, set(map(str, outdated_segments(segments.values()))))


def _sole_holders(incomplete: _Segments, taken: _Segments) -> _Segments:
    chosen: _Segments = {}
    for name, each in sorted(
        incomplete.items(), key=lambda item: (-item[1].generation, -len(_offsets(item[1])), item[0])
    ):
        if not _touches(each, map(_offsets, (*taken.values(), *chosen.values()))):
            chosen[name] = each
    return chosen


def _passed_by_compaction(
    new: _Segments, candidates: _Segments, accepted: Sequence[range], *, offline: bool
) -> set[str]:
    """Compaction goes on once a gap is accepted, so what comes back there may have a key that was erased since.

    A segment that reaches into a gap can also have been tiered after the loss. That one is not late.
    """
    return {
        name
        for name, each in (new.items() if accepted else ())
        if (not without([_offsets(each)], accepted) if offline else _touches(each, accepted))
        and any(
            other.is_compacted and other.end_offset > each.end_offset
            for other in candidates.values()
        )
    }


def _unsafe(log: _Segments, spare: _Segments, served: set[str], everything: _Segments) -> set[str]:
    """Segments to take out of a log in which a value may have outlived its tombstone; none if it is consistent.

    Those without the tombstone go if earlier generations can take their place. Otherwise the one with the value goes.
    """
    erasing = {
        name: each for name, each in log.items() if each.rewrite and each.rewrite.erased_after
    }
    outputs = [each for each in _except(everything, log.keys()).values() if each.is_compacted]
    for name, each in sorted(log.items(), key=lambda item: item[1].start_offset) if erasing else ():
        later = {key for key, other in erasing.items() if has_outlived(each, other, outputs)}
        if name in served:
            later -= served
        elif later & served or any(_lacks(spare, log[key]) for key in later):
            return {name}
        if later:
            return later
    return set()


def _lacks(segments: _Segments, wanted: RemoteLogSegmentMetadata) -> bool:
    return bool(without([_offsets(wanted)], map(_offsets, segments.values())))


def _touches(segment: RemoteLogSegmentMetadata, ranges: Iterable[range]) -> bool:
    return any(
        each.start <= segment.end_offset and segment.start_offset < each.stop for each in ranges
    )


def _offsets(segment: RemoteLogSegmentMetadata) -> range:
    return range(segment.start_offset, segment.end_offset + 1)


def _except(segments: _Segments, names: AbstractSet[str]) -> _Segments:
    return {name: each for name, each in segments.items() if name not in names}
