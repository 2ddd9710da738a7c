"""What the versions of Produce mean, and the parts of its responses that several modules build."""

from collections.abc import Sequence
from typing import Final

from kio.schema.errors import ErrorCode

from aquifer_broker.protocol.client import Deferred
from aquifer_broker.protocol.entities import TopicKey
from aquifer_broker.protocol.messages.responses import (
    PartitionProduceResponse,
    ProduceResponse,
    TopicProduceResponse,
)

ZSTD_SINCE: Final = 7

ProduceAnswer = ProduceResponse | Deferred[ProduceResponse] | None
"""A response, one that waits for the records to be stored, or None with acks=0."""


def topic_response(
    key: TopicKey, partitions: Sequence[PartitionProduceResponse]
) -> TopicProduceResponse:
    """A topic, named as in the request."""
    if isinstance(key, str):
        return {"name": key, "partition_responses": partitions}
    return {"topic_id": key, "partition_responses": partitions}


def refused(index: int, code: ErrorCode, message: str | None = None) -> PartitionProduceResponse:
    """A partition to which nothing was appended."""
    return {
        "index": index,
        "error_code": code,
        "base_offset": -1,
        "record_errors": (),
        "error_message": message,
    }
