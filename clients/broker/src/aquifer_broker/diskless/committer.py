"""The interface between the WAL writer and the sequencer that gives its batches their offsets."""

import asyncio
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import NamedTuple, Protocol

from aquifer_core.cluster_metadata.topology import NO_LEADER, TopicInfo
from aquifer_core.formats.batches.record_batch import BatchHeader
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.journal.placeholder import Coordinates
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.view import ClusterView


class CommitResult(NamedTuple):
    """The outcome of one batch, with the fields of a Produce response."""

    error: ErrorCode
    message: str | None = None
    base_offset: int = -1
    log_append_time_ms: int = -1
    log_start_offset: int = -1


Addition = asyncio.Future[CommitResult | None]
"""The addition of a partition to a transaction. It ends with its failure, or with None."""


class ProduceOptions(NamedTuple):
    """What the sequencer needs to know of a Produce request.

    Attributes:
        log_append_time_topics: The topics with LogAppendTime. Only the batch coordinator has to be told.
        additions: The partitions that the uploader adds to the transaction during the upload.
    """

    acks_all: bool
    version: int
    transactional_id: str | None = None
    log_append_time_topics: Container[str] = ()
    additions: Mapping[TopicIdPartition, Addition] = MappingProxyType({})


class StoredBatch(NamedTuple):
    """A batch in an uploaded WAL file.

    Attributes:
        header: The header of the producer's batch, not of the placeholder.
        predecessor: The producer's previous batch, if it had no result yet. An idempotent batch names
            itself if an earlier one failed: with any predecessor, it must continue the sequence.
    """

    partition: TopicIdPartition
    header: BatchHeader
    placeholder: bytes
    coordinates: Coordinates
    predecessor: Coordinates | None
    options: ProduceOptions
    on_result: Callable[[CommitResult], None]


class Committer(Protocol):
    """Assigns offsets to stored batches. It is all that the WAL writer knows of sequencing."""

    adds_to_transactions: bool
    """Whether the sequencer adds a batch's partition to its transaction (KIP-890). If not, the uploader must."""

    def refusal(self, partitions: Iterable[TopicIdPartition]) -> CommitResult | None:
        """Returns the error for new batches while one of their partitions can commit nothing, so
        that they are not uploaded in vain.
        """

    def commit(self, batches: Sequence[StoredBatch]) -> None:
        """Commits each batch at most once, after its predecessor, and calls back later."""

    def abandon(self, stored: Coordinates) -> None:
        """Stops waiting for a result; the batch may still be committed. Idempotent."""


class Leaders:
    """Finds the leaders of many partitions within one step of the event loop."""

    __slots__ = ("_topic", "_topic_id", "_view")

    def __init__(self, view: ClusterView) -> None:
        self._view = view
        self._topic_id: KafkaUuid | None = None
        self._topic: TopicInfo | None = None

    def of(self, partition: TopicIdPartition) -> tuple[int, int]:
        """The leader and its epoch."""
        if partition.topic_id is not self._topic_id:
            self._topic_id = partition.topic_id
            self._topic = self._view.topic_by_id(partition.topic_id)
        info = None if self._topic is None else self._topic.partition(partition.partition)
        return (NO_LEADER, -1) if info is None else (info.leader, info.leader_epoch)
