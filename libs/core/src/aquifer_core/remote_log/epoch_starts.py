"""Tells the histories of a log apart when no leader is left to name its lineage."""

from collections import defaultdict

from aquifer_core.segment import RemoteLogSegmentMetadata


class EpochStarts:
    """The first offset of each leader epoch in the segments of one topic, by partition.

    As in an election, a later epoch replaces the records of earlier epochs from its start on.
    """

    def __init__(self) -> None:
        self._starts: defaultdict[int, dict[int, int]] = defaultdict(dict)

    def add(self, segment: RemoteLogSegmentMetadata) -> None:
        """Notes the epochs of a segment."""
        starts = self._starts[segment.topic_id_partition.partition]
        for epoch, offset in segment.segment_leader_epochs.items():
            starts[epoch] = min(offset, starts.get(epoch, offset))

    def replaces(self, segment: RemoteLogSegmentMetadata) -> bool:
        """Whether a later leader epoch has replaced all of the segment's records.

        That is so if an epoch above the segment's last epoch begins at or before the segment's
        first offset.
        """
        starts = self._starts[segment.topic_id_partition.partition]
        last_epoch = max(segment.segment_leader_epochs)
        return any(
            epoch > last_epoch and offset <= segment.start_offset
            for epoch, offset in starts.items()
        )
