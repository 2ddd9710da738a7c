"""Tells the histories of a log apart when no leader is left to name its lineage."""

from collections import defaultdict

from aquifer_core.segment import RemoteLogSegmentMetadata


class EpochStarts:
    """The first offset of each leader epoch in the segments of one topic.

    As in an election, a later epoch replaces what follows its start.
    """

    def __init__(self) -> None:
        self._starts: defaultdict[int, dict[int, int]] = defaultdict(dict)

    def add(self, segment: RemoteLogSegmentMetadata) -> None:
        """Notes the epochs of a segment."""
        starts = self._starts[segment.topic_id_partition.partition]
        for epoch, offset in segment.segment_leader_epochs.items():
            starts[epoch] = min(offset, starts.get(epoch, offset))

    def replaces(self, segment: RemoteLogSegmentMetadata) -> bool:
        """Whether a later epoch begins at or before a segment, so that a log with both would serve
        none of its records.
        """
        starts = self._starts[segment.topic_id_partition.partition]
        last = max(segment.segment_leader_epochs)
        return any(e > last and offset <= segment.start_offset for e, offset in starts.items())
