# ruff: noqa: D101
"""Fetch requests and responses."""

from collections.abc import Sequence
from datetime import timedelta
from typing import Annotated, Final, NotRequired, Protocol, TypedDict
from uuid import UUID

from aquifer_core.formats.batches.checksum import Buffer
from kio.schema.errors import ErrorCode

from aquifer_broker.protocol.entities import TopicKey
from aquifer_broker.protocol.writer import BufferChain

SESSIONS_SINCE: Final = 7
LEADER_EPOCH_SINCE: Final = 9
RACK_SINCE: Final = 11
DIVERGENCE_SINCE: Final = 12
TOPIC_IDS_SINCE: Final = 13
REPLICA_STATE_SINCE: Final = 15


class FetchPartition(Protocol):
    partition: int
    current_leader_epoch: Annotated[int, LEADER_EPOCH_SINCE]
    fetch_offset: int
    last_fetched_epoch: Annotated[int, DIVERGENCE_SINCE]
    partition_max_bytes: int


class FetchTopic(Protocol):
    topic: Annotated[str, range(TOPIC_IDS_SINCE)]
    topic_id: Annotated[UUID | None, TOPIC_IDS_SINCE]
    partitions: Sequence[FetchPartition]


class ForgottenTopic(Protocol):
    topic: Annotated[str, range(TOPIC_IDS_SINCE)]
    topic_id: Annotated[UUID | None, TOPIC_IDS_SINCE]
    partitions: Sequence[int]


class ReplicaState(Protocol):
    replica_id: int


class FetchRequest(Protocol):
    replica_id: Annotated[int, range(REPLICA_STATE_SINCE)]
    replica_state: Annotated[ReplicaState, REPLICA_STATE_SINCE]
    max_wait: timedelta
    min_bytes: int
    max_bytes: int
    isolation_level: int
    session_id: Annotated[int, SESSIONS_SINCE]
    session_epoch: Annotated[int, SESSIONS_SINCE]
    topics: Sequence[FetchTopic]
    forgotten_topics_data: Annotated[Sequence[ForgottenTopic], SESSIONS_SINCE]
    rack_id: Annotated[str, RACK_SINCE]


class AbortedTransaction(TypedDict):
    producer_id: int
    first_offset: int


class EpochEndOffset(TypedDict):
    epoch: int
    end_offset: int


class PartitionResponse(TypedDict):
    partition_index: int
    error_code: ErrorCode
    high_watermark: int
    last_stable_offset: NotRequired[int]
    log_start_offset: int
    diverging_epoch: NotRequired[EpochEndOffset]
    aborted_transactions: Sequence[AbortedTransaction] | None
    preferred_read_replica: NotRequired[int]
    records: Buffer | BufferChain


class TopicResponse(TypedDict):
    topic: NotRequired[str]
    topic_id: NotRequired[UUID | None]
    partitions: Sequence[PartitionResponse]


class FetchResponse(TypedDict):
    throttle_time: NotRequired[int]
    error_code: ErrorCode
    session_id: NotRequired[int]
    responses: Sequence[TopicResponse]


def key_of(topic: FetchTopic | ForgottenTopic, version: int) -> TopicKey:
    """How a request names a topic."""
    return topic.topic_id if version >= TOPIC_IDS_SINCE else topic.topic


def topic_response(key: TopicKey, partitions: Sequence[PartitionResponse]) -> TopicResponse:
    """A topic, named as in the request."""
    if isinstance(key, str):
        return {"topic": key, "partitions": partitions}
    return {"topic_id": key, "partitions": partitions}


def replica_id_of(request: FetchRequest, version: int) -> int:
    """The follower that a request claims to come from; negative for a consumer."""
    return (request.replica_state if version >= REPLICA_STATE_SINCE else request).replica_id
