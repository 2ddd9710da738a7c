"""The record types of `__remote_log_metadata`."""

from dataclasses import dataclass
from typing import TypeAlias

from aquifer.common.v1 import segment_pb2

Segment: TypeAlias = segment_pb2.RemoteLogSegmentMetadata
Update: TypeAlias = segment_pb2.RemoteLogSegmentMetadataUpdate

State: TypeAlias = "segment_pb2.RemoteLogSegmentState.ValueType"


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionDelete:
    """A step of the deletion of a partition; `finished` when nothing of it is left."""

    topic_id: str
    partition: int
    finished: bool


Record: TypeAlias = Segment | Update | PartitionDelete
