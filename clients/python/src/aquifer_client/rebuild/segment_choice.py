"""Chooses the segments that make up a partition's log, from a store that any write or deletion may
not have reached.

Merging and compaction write segments of a later *generation*, which replace their inputs.
Compaction eventually erases tombstones. A log that mixes generations could therefore have an old
value without its tombstone, so that a deleted key returns: such a segment is *unsafe*. A segment is
*incomplete* if some of its objects are not in the store. `_Segments` maps ids to segments.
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
    """The ids of the chosen segments.

    A segment in none of the sets is redundant: the used segments have all its offsets.

    Attributes:
        used: Their data is in the store, and no later generation replaces them.
        awaited: Their data has not arrived, and they share no offset with another segment that is
            used or awaited.
        held: The other segments that cannot be used, and that have offsets which no used segment
            has.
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
    """Chooses which of a partition's segments to use, to await and to hold.

    The *used* segments are the newest generations that are complete and cannot bring back a deleted
    key. An incomplete segment is *awaited* if no used segment overlaps it, so that its offsets are
    not assigned again. Any other unusable segment is *held*, which leaves it in the store, if the
    used segments lack some of its offsets.

    Args:
        stored: The partition's segments in the store.
        finished: The segments that metadata serves.
        new: The stored segments that metadata could still finish.
        accepted: The partition's accepted gaps, which are lost offsets that consumers skip.
        offline: No broker is running. Otherwise nothing is awaited, and the new segments count as
            having arrived late.
    """
    messages = {segment.segment_id.id: segment for segment in (*finished, *new)}
    incomplete = {segment.metadata.segment_id.id for segment in stored if segment.missing_keys}
    if not incomplete and not any(message.HasField("rewrite") for message in messages.values()):
        return Choice(used=messages.keys())  # All are complete, and none replaces another.
    # A segment's manifest has more detail than its row in the database.
    messages |= {segment.metadata.segment_id.id: segment.metadata for segment in stored}
    everything = {
        segment_id: segment_metadata_from_pb(message) for segment_id, message in messages.items()
    }
    served = {segment.segment_id.id for segment in finished}
    unserved = {segment.segment_id.id: everything[segment.segment_id.id] for segment in new}
    candidates = {segment_id: everything[segment_id] for segment_id in served} | unserved
    unsafe = _passed_by_compaction(unserved, candidates, accepted, offline=offline)
    # Excluding an unsafe segment can bring in older generations, so repeat until the log is safe.
    while True:
        used = _newest(_except(candidates, incomplete | unsafe))
        served_without_data = {
            segment_id: candidates[segment_id] for segment_id in served & incomplete
        }
        arriving = {
            segment_id: unserved[segment_id]
            for segment_id in (unserved.keys() & incomplete) - unsafe
        }
        awaited = _sole_holders(arriving, used | served_without_data) if offline else {}
        # These segments are usable too, but later generations replace them.
        spare = _except(candidates, incomplete | unsafe | used.keys())
        if not (
            newly_unsafe := _unsafe(used | served_without_data | awaited, spare, served, everything)
        ):
            break
        unsafe |= newly_unsafe
    unused = _except(unserved, used.keys() | awaited.keys())
    held = {
        segment_id
        for segment_id in unused.keys() & (incomplete | unsafe)
        if _lacks(used, unused[segment_id])
    }
    return Choice(used=used.keys(), awaited=awaited.keys(), held=held)


def _newest(segments: _Segments) -> _Segments:
    """Returns the segments that no later generation among them replaces."""
    return _except(segments, set(map(str, outdated_segments(segments.values()))))


def _sole_holders(incomplete: _Segments, taken: _Segments) -> _Segments:
    """Chooses incomplete segments that overlap neither `taken` nor each other.

    Later generations are preferred, and then longer segments.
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
    """Returns the ids of the new segments that were missing while compaction went past them.

    Such a segment lies in an accepted gap, and one of the `candidates` is compacted and ends after
    it. That compaction may have erased a tombstone without seeing the key's value in the missing
    segment. Using the segment would then bring the deleted key back.

    Normally any overlap with a gap counts. An offline rebuild counts only segments that lie wholly
    in gaps, because one that merely reaches into a gap may have been tiered after the loss.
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
    """Returns the ids of segments to take out of `log` because a value may have outlived its tombstone.

    A conflict is a segment that may have a value, together with later segments from which
    compaction may have erased that value's tombstone. Only the first conflict is resolved, and the
    result is empty if there is none. The later segments are taken out if `spare` has their offsets.
    Otherwise the segment with the value is taken out. A served segment is never taken out.

    Args:
        spare: The usable segments that `log` does not use, which are of earlier generations.
        served: The ids of the segments that metadata serves already.
        everything: All known segments of the partition.
    """
    with_erasures = {
        segment_id: segment
        for segment_id, segment in log.items()
        if segment.rewrite and segment.rewrite.erased_after
    }
    if not with_erasures:
        return set()
    unused_compacted = [
        segment for segment in _except(everything, log.keys()).values() if segment.is_compacted
    ]
    for segment_id, segment in sorted(log.items(), key=lambda item: item[1].start_offset):
        lacking_tombstone = {
            other_id
            for other_id, other in with_erasures.items()
            if has_outlived(segment, other, unused_compacted)
        }
        if segment_id in served:  # The segment with the value must stay.
            lacking_tombstone -= served
        elif lacking_tombstone & served or any(
            _lacks(spare, log[other_id]) for other_id in lacking_tombstone
        ):
            return {segment_id}  # Some of the later segments must stay, or cannot be replaced.
        if lacking_tombstone:
            return lacking_tombstone
    return set()


def _lacks(segments: _Segments, wanted: RemoteLogSegmentMetadata) -> bool:
    """Returns whether `segments` together lack some offset of `wanted`."""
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
