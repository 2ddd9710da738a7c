"""What the versions of Fetch mean, and the parts of its messages that several modules handle."""

from collections.abc import Sequence
from typing import Final

from aquifer_broker.protocol.entities import TopicKey
from aquifer_broker.protocol.messages.requests import FetchRequest
from aquifer_broker.protocol.messages.responses import FetchableTopicResponse, FetchPartitionData

RACK_SINCE: Final = 11
TOPIC_IDS_SINCE: Final = 13


def topic_response(
    key: TopicKey, partitions: Sequence[FetchPartitionData]
) -> FetchableTopicResponse:
    """A topic, named as in the request."""
    if isinstance(key, str):
        return {"topic": key, "partitions": partitions}
    return {"topic_id": key, "partitions": partitions}


def replica_id_of(request: FetchRequest) -> int:
    """The follower that a request claims to come from; negative for a consumer."""
    return (request.replica_state or request).replica_id
