"""The inter-broker request WRITE_MARKERS: WriteTxnMarkers with what a leader needs to notice a lost
marker. Payloads are JSON.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from aquifer_core.cluster_metadata.transactions import ProducerIdentity
from aquifer_core.ids import KafkaUuid
from kio.schema.errors import ErrorCode

from aquifer_broker.transactions.last_ended import Ended, Position

PartitionName = tuple[str, int]


@dataclass(frozen=True, slots=True, kw_only=True)
class MarkerRequest:
    """The end of one transaction.

    Attributes:
        producer: The identity in the markers.
        batch_epoch: No batch of the transaction has a lower producer epoch.
        partitions: Each with the transaction that the coordinator completed there before, if known.
        topic_ids: By name, the topics that are meant. Without an entry, any topic of that name gets the marker.
    """

    producer: ProducerIdentity
    commit: bool
    coordinator_epoch: int
    batch_epoch: int
    partitions: Mapping[PartitionName, Ended | None]
    topic_ids: Mapping[str, KafkaUuid] = field(default_factory=dict)

    def is_for(self, topic: str, topic_id: KafkaUuid) -> bool:
        """Whether a topic is the one that is meant, and not an earlier or later one of its name."""
        return self.topic_ids.get(topic, topic_id) == topic_id


class MarkerResult(NamedTuple):
    """The result in one partition. `ended` is set if the marker is replicated."""

    code: ErrorCode
    ended: Ended | None = None


def encode_request(request: MarkerRequest) -> bytes:
    """The payload of a request."""
    head = request.producer, request.commit, request.coordinator_epoch, request.batch_epoch
    ids = {topic: str(topic_id) for topic, topic_id in request.topic_ids.items()}
    return json.dumps([*head, list(request.partitions.items()), ids]).encode()


def decode_request(payload: memoryview) -> MarkerRequest:
    """Inverts `encode_request`."""
    producer, commit, coordinator_epoch, batch_epoch, partitions, ids = json.loads(bytes(payload))
    return MarkerRequest(
        producer=ProducerIdentity(*producer),
        commit=commit,
        coordinator_epoch=coordinator_epoch,
        batch_epoch=batch_epoch,
        partitions={(topic, index): _ended(last) for (topic, index), last in partitions},
        topic_ids={topic: KafkaUuid.parse(topic_id) for topic, topic_id in ids.items()},
    )


def encode_results(results: Mapping[PartitionName, MarkerResult]) -> bytes:
    """The payload of a response."""
    return json.dumps(list(results.items())).encode()


def decode_results(payload: memoryview) -> dict[PartitionName, MarkerResult]:
    """Inverts `encode_results`."""
    return {
        (topic, index): MarkerResult(ErrorCode(code), _ended(ended))
        for (topic, index), (code, ended) in json.loads(bytes(payload))
    }


def _ended(value: list[Any] | None) -> Ended | None:
    return None if value is None else Ended(Position(*value[0]), value[1])
