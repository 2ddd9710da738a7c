# ruff: noqa: D101
"""Produce requests and responses."""

from collections.abc import Sequence
from datetime import timedelta
from typing import Annotated, Final, NotRequired, Protocol, TypedDict
from uuid import UUID

from kio.schema.errors import ErrorCode

from aquifer_broker.protocol.entities import TopicKey

ZSTD_SINCE: Final = 7
TOPIC_IDS_SINCE: Final = 13


class PartitionProduceData(Protocol):
    index: int
    records: bytes | None


class TopicProduceData(Protocol):
    name: Annotated[str, range(TOPIC_IDS_SINCE)]
    topic_id: Annotated[UUID | None, TOPIC_IDS_SINCE]
    partition_data: Sequence[PartitionProduceData]


class ProduceRequest(Protocol):
    transactional_id: str | None
    acks: int
    timeout: timedelta
    topic_data: Sequence[TopicProduceData]


class RecordError(TypedDict):
    batch_index: int
    batch_index_error_message: str


class CurrentLeader(TypedDict):
    leader_id: int
    leader_epoch: int


class PartitionResponse(TypedDict):
    index: int
    error_code: ErrorCode
    base_offset: int
    log_append_time: NotRequired[int]
    log_start_offset: NotRequired[int]
    record_errors: Sequence[RecordError]
    error_message: NotRequired[str | None]
    current_leader: NotRequired[CurrentLeader]


class TopicResponse(TypedDict):
    name: NotRequired[str]
    topic_id: NotRequired[UUID | None]
    partition_responses: Sequence[PartitionResponse]


class NodeEndpoint(TypedDict):
    node_id: int
    host: str
    port: int
    rack: str | None


class ProduceResponse(TypedDict):
    responses: Sequence[TopicResponse]
    throttle_time: NotRequired[int]
    node_endpoints: NotRequired[Sequence[NodeEndpoint]]


def key_of(topic: TopicProduceData, version: int) -> TopicKey:
    """How a request names a topic."""
    return topic.topic_id if version >= TOPIC_IDS_SINCE else topic.name


def topic_response(key: TopicKey, partitions: Sequence[PartitionResponse]) -> TopicResponse:
    """A topic, named as in the request."""
    if isinstance(key, str):
        return {"name": key, "partition_responses": partitions}
    return {"topic_id": key, "partition_responses": partitions}


def refused(index: int, code: ErrorCode, message: str | None = None) -> PartitionResponse:
    """A partition to which nothing was appended."""
    return {
        "index": index,
        "error_code": code,
        "base_offset": -1,
        "record_errors": (),
        "error_message": message,
    }
