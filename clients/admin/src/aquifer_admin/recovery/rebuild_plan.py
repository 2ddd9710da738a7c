"""Holds the stored and planned segments of a rebuild by partition."""

from collections.abc import Mapping, Sequence

from aquifer.common.v1 import segment_pb2
from aquifer_client.rebuild.plan import Action, PlannedSegment

from aquifer_admin.recovery.spooled_lists import SpooledLists

PartitionKey = tuple[str, str, int]
"""Topic, topic id and partition number."""
PlannedSegments = Mapping[PartitionKey, Sequence[PlannedSegment]]
StoredSegments = SpooledLists[PartitionKey, segment_pb2.StoredSegment]


def spooled_stored() -> StoredSegments:
    """Returns empty lists of stored segments."""
    message = segment_pb2.StoredSegment
    return SpooledLists(message.SerializeToString, message.FromString)


def spooled_plans() -> SpooledLists[PartitionKey, PlannedSegment]:
    """Returns empty lists of planned segments."""

    def encode(plan: PlannedSegment) -> tuple[bytes, Action, bool, bool]:
        return plan.stored.SerializeToString(), plan.action, plan.has_row, plan.is_finished

    def decode(fields: tuple[bytes, Action, bool, bool]) -> PlannedSegment:
        message, action, has_row, is_finished = fields
        stored = segment_pb2.StoredSegment.FromString(message)
        return PlannedSegment(
            stored=stored, action=action, has_row=has_row, is_finished=is_finished
        )

    return SpooledLists(encode, decode)


def partition_key(metadata: segment_pb2.RemoteLogSegmentMetadata) -> PartitionKey:
    """Topic, topic id and partition number."""
    where = metadata.segment_id.topic_id_partition
    return where.topic, where.topic_id, where.partition


def stored_key(stored: segment_pb2.StoredSegment) -> PartitionKey:
    """Topic, topic id and partition number."""
    return partition_key(stored.metadata)
