"""The record types of `__remote_log_metadata`."""

from dataclasses import dataclass

from aquifer.common.v1 import segment_pb2

Segment = segment_pb2.RemoteLogSegmentMetadata
Update = segment_pb2.RemoteLogSegmentMetadataUpdate

type State = segment_pb2.RemoteLogSegmentState.ValueType


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionDelete:
    """A step of the deletion of a partition; `finished` when nothing of it is left."""

    topic_id: str
    partition: int
    finished: bool


Record = Segment | Update | PartitionDelete
