# ruff: noqa: D101
"""ListOffsets requests and responses."""

from collections.abc import Sequence
from datetime import timedelta
from typing import Annotated, Final, Protocol, TypedDict

from kio.schema.errors import ErrorCode

ISOLATION_SINCE: Final = 2
LEADER_EPOCH_SINCE: Final = 4
TIMEOUT_SINCE: Final = 10


class ListOffsetsPartition(Protocol):
    partition_index: int
    current_leader_epoch: Annotated[int, LEADER_EPOCH_SINCE]
    timestamp: int


class ListOffsetsTopic(Protocol):
    name: str
    partitions: Sequence[ListOffsetsPartition]


class ListOffsetsRequest(Protocol):
    replica_id: int
    isolation_level: Annotated[int, ISOLATION_SINCE]
    topics: Sequence[ListOffsetsTopic]
    timeout: Annotated[timedelta, TIMEOUT_SINCE]


class PartitionResponse(TypedDict):
    partition_index: int
    error_code: ErrorCode
    timestamp: int
    offset: int
    leader_epoch: int


class TopicResponse(TypedDict):
    name: str
    partitions: Sequence[PartitionResponse]


class ListOffsetsResponse(TypedDict):
    topics: Sequence[TopicResponse]
