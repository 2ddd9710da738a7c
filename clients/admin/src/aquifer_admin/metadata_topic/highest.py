"""Preserves the highest offsets of leader epochs whose segments were deleted.

Kafka's RemoteLogMetadataCache does the same. A peak is the highest offset of one leader epoch that
was ever copied to remote storage.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from aquifer_client.topic_metadata.records import Segment

from aquifer_admin.metadata_topic.moving import DELETING, SegmentKey


@dataclass(frozen=True, slots=True, kw_only=True)
class EpochHighestOffset:
    """A leader epoch's highest copied offset and the segment that holds it."""

    key: SegmentKey
    segment: Segment
    leader_epoch: int
    highest_offset: int


def peaks_of_gone(
    segments: Mapping[SegmentKey, Segment], finished: Collection[SegmentKey]
) -> list[EpochHighestOffset]:
    """Returns the peaks that lie in a segment that is deleted or being deleted.

    A peak is left out if a segment that is not deleted reaches the same offset in the same epoch.

    Args:
        segments: The last state of each segment, deleted ones included.
        finished: The segments that ever reached COPY_SEGMENT_FINISHED.
    """
    highest: dict[tuple[str, int, int], EpochHighestOffset] = {}
    for key in finished:
        for peak in _peaks(key, segments[key]):
            partition_epoch = (*key[:2], peak.leader_epoch)  # topic id, partition, epoch
            if partition_epoch not in highest or _rank(highest[partition_epoch]) < _rank(peak):
                highest[partition_epoch] = peak
    return [peak for peak in highest.values() if peak.segment.state >= DELETING]


def _rank(peak: EpochHighestOffset) -> tuple[int, bool]:
    """Orders highest offsets. On a tie, the segment that is not deleted wins."""
    return peak.highest_offset, peak.segment.state < DELETING


def _peaks(key: SegmentKey, segment: Segment) -> list[EpochHighestOffset]:
    """Returns the highest offset of each epoch of a segment; an epoch ends where the next one begins."""
    epochs = sorted(segment.segment_leader_epochs.items())
    ends = [*(offset - 1 for _, offset in epochs[1:]), segment.end_offset]
    return [
        EpochHighestOffset(key=key, segment=segment, leader_epoch=epoch, highest_offset=end)
        for (epoch, _), end in zip(epochs, ends, strict=True)
    ]
