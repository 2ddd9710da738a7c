"""The manager's interfaces to brokers, indexes and telemetry."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Protocol

from aquifer_core.ids import TopicIdPartition
from aquifer_core.remote_log.local_log import LogChanges, LogDescription, LogQuery
from aquifer_core.segment import CopyResult, IndexType, RemoteLogSegmentMetadata


class BrokerLogs(Protocol):
    """The local logs of one broker.

    Every call has a deadline and raises `UnavailableError` when the broker does not respond.

    Calls with a leader epoch raise `NotLeaderError` or `StaleLeaderEpochError` when it is not the
    broker's current one.
    """

    async def describe_logs(self, queries: Sequence[LogQuery]) -> list[LogDescription | None]:
        """State of many logs, in request order; None for a partition that the broker does not host."""
        ...

    async def log_changes(self, cursor: str) -> LogChanges:
        """The logs that have changed since a cursor, which is empty at first."""
        ...

    async def copy_segment(
        self,
        metadata: RemoteLogSegmentMetadata,
        leader_epoch: int,
        *,
        on_progress: Callable[[int], None] = lambda _: None,
    ) -> CopyResult:
        """Uploads a rolled segment. Cancelling stops the upload and removes what was written.

        Args:
            leader_epoch: must be the broker's current one.
            on_progress: called with the total bytes sent whenever it grows.
        """
        ...

    async def update_remote_log_offsets(
        self,
        topic_id_partition: TopicIdPartition,
        leader_epoch: int,
        *,
        log_start_offset: int | None = None,
        highest_remote_offset: int | None = None,
        latest_epoch: int | None = None,
    ) -> int:
        """Raises the broker's remote offsets; lower values change nothing. Returns its new log start offset.

        With `latest_epoch`, the offsets apply only while that is the last epoch of the log's lineage.
        """
        ...

    async def roll_segment(self, topic_id_partition: TopicIdPartition, leader_epoch: int) -> int:
        """Rolls a non-empty active segment; returns the active segment's base offset."""
        ...


class BrokerConnections(Protocol):
    """Connections to the brokers' log services."""

    def logs_at(self, address: str) -> BrokerLogs:
        """The logs of the broker at `host:port`; connects when needed."""
        ...

    async def forget(self, address: str) -> None:
        """Closes the connection to an address."""
        ...


class IndexSource(Protocol):
    """A cache of whole remote segment indexes."""

    async def index(self, metadata: RemoteLogSegmentMetadata, index_type: IndexType) -> bytes:
        """A verified index; empty for a transaction index that the segment does not have.

        Raises:
            RemoteResourceNotFoundError: no such segment.
            CorruptIndexError: the index in the store is corrupt.
        """
        ...


def segment_attributes(segment: RemoteLogSegmentMetadata) -> dict[str, int | str]:
    """Returns the attributes that describe a segment in a span."""
    return {
        "segment_id": str(segment.segment_id.id),
        "start_offset": segment.start_offset,
        "end_offset": segment.end_offset,
        "bytes": segment.segment_size_bytes,
    }


def segment_log_fields(segment: RemoteLogSegmentMetadata) -> dict[str, int | str]:
    """Returns the fields that identify a segment in a log line."""
    tip = segment.topic_id_partition
    return {
        "topic": tip.topic,
        "partition": tip.partition,
        "segment_id": str(segment.segment_id.id),
    }


class Telemetry(Protocol):
    """Spans and counters. Names without prefix: `copy.bytes`."""

    def span(
        self, name: str, topic_id_partition: TopicIdPartition, attributes: Mapping[str, int | str]
    ) -> AbstractContextManager[None]:
        """A span around the block; an exception marks it as failed.

        With the attribute `routine` it is exported only if it fails, and spans opened inside it
        start traces of their own.
        """
        ...

    def count(self, name: str, value: int, topic: str) -> None: ...

    def end_series(self, topic: str) -> None:
        """Stops exporting the counters of a topic whose remote data is deleted."""
        ...
