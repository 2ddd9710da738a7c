"""Converts between the rows of remote log segments and domain values."""

import json
import uuid
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final, NamedTuple

from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId, TopicIdPartition
from aquifer_core.segment import RemoteLogSegmentMetadata, SegmentRewrite
from aquifer_core.state import RemoteLogSegmentState


class SegmentRow(NamedTuple):
    """The columns of `remote_log_segment` that make a segment's metadata."""

    segment_id: uuid.UUID
    start_offset: int
    end_offset: int
    broker_id: int
    max_timestamp_ms: int
    event_timestamp_ms: int
    segment_size_bytes: int
    state: int
    leader_epochs: Sequence[int]
    leader_epoch_offsets: Sequence[int]
    custom_metadata: bytes | None
    txn_index_empty: bool
    rewrite: Mapping[str, Any] | None


METADATA_COLUMNS: Final = ", ".join(f"s.{name}" for name in SegmentRow._fields)
"""Selects a `SegmentRow` from a segment table aliased `s`."""


class PlacedSegmentRow(NamedTuple):
    """A segment and its partition, for queries across partitions."""

    topic_id: uuid.UUID
    partition: int
    segment: SegmentRow


SEGMENT_COLUMNS: Final = f"s.topic_id, s.partition, {METADATA_COLUMNS}"
"""Selects a `PlacedSegmentRow` from a segment table aliased `s`."""


class SegmentEventRow(NamedTuple):
    """An entry of a segment's history.

    Attributes:
        segment: The segment's last row as JSON, which has the fields that no event changes. It is
            None once the segment has been purged with its partition.
    """

    segment_id: uuid.UUID
    to_state: int
    broker_id: int
    event_timestamp_ms: int
    custom_metadata: bytes | None
    segment: Mapping[str, Any] | None


@dataclass(frozen=True, slots=True)
class PartitionKey:
    """A partition as columns; `values` are bind parameters of every statement on it."""

    topic_id: uuid.UUID
    partition: int

    @property
    def values(self) -> dict[str, Any]:
        """The key as bind parameters."""
        return {"topic_id": self.topic_id, "partition": self.partition}


def partition_key(tip: TopicIdPartition) -> PartitionKey:
    """The partition as columns; its name is not part of its identity."""
    return PartitionKey(uuid.UUID(bytes=tip.topic_id.raw), tip.partition)


def segment_uuid(segment_id: RemoteLogSegmentId) -> uuid.UUID:
    """The segment's id as a column."""
    return uuid.UUID(bytes=segment_id.id.raw)


def segment_values(metadata: RemoteLogSegmentMetadata) -> dict[str, Any]:
    """A segment as bind parameters, its epoch ranges as three arrays of equal length."""
    ranges = metadata.epoch_ranges()
    return {
        "segment_id": segment_uuid(metadata.segment_id),
        **partition_key(metadata.topic_id_partition).values,
        "start_offset": metadata.start_offset,
        "end_offset": metadata.end_offset,
        "max_timestamp_ms": metadata.max_timestamp_ms,
        "segment_size_bytes": metadata.segment_size_bytes,
        "txn_index_empty": metadata.txn_index_empty,
        "rewrite": None if metadata.rewrite is None else _rewrite_json(metadata.rewrite),
        **changing_values(metadata),
        "epochs": list(ranges),
        "epoch_starts": [start for start, _ in ranges.values()],
        "epoch_ends": [end for _, end in ranges.values()],
    }


def changing_values(metadata: RemoteLogSegmentMetadata) -> dict[str, Any]:
    """The part of a segment that an update replaces, as bind parameters."""
    return {
        "state": int(metadata.state),
        "broker_id": metadata.broker_id,
        "event_timestamp_ms": metadata.event_timestamp_ms,
        "custom_metadata": metadata.custom_metadata,
    }


def segment_from_row(tip: TopicIdPartition, row: SegmentRow) -> RemoteLogSegmentMetadata:
    """Converts a segment's row. The caller supplies the partition, since the row lacks the topic name."""
    custom_metadata, rewrite = row.custom_metadata, row.rewrite
    return RemoteLogSegmentMetadata(
        segment_id=RemoteLogSegmentId(tip, KafkaUuid(row.segment_id.bytes)),
        start_offset=row.start_offset,
        end_offset=row.end_offset,
        broker_id=row.broker_id,
        max_timestamp_ms=row.max_timestamp_ms,
        event_timestamp_ms=row.event_timestamp_ms,
        segment_size_bytes=row.segment_size_bytes,
        segment_leader_epochs=dict(zip(row.leader_epochs, row.leader_epoch_offsets, strict=True)),
        state=RemoteLogSegmentState(row.state),
        custom_metadata=None if custom_metadata is None else bytes(custom_metadata),
        txn_index_empty=row.txn_index_empty,
        rewrite=None if rewrite is None else SegmentRewrite(**rewrite),
    )


def segment_at_event(
    tip: TopicIdPartition, event: SegmentEventRow
) -> RemoteLogSegmentMetadata | None:
    """Returns a segment as it was after an event, or None if it has been purged."""
    if (last_row := event.segment) is None:
        return None
    row = SegmentRow(
        segment_id=event.segment_id,
        start_offset=last_row["start_offset"],
        end_offset=last_row["end_offset"],
        broker_id=event.broker_id,
        max_timestamp_ms=last_row["max_timestamp_ms"],
        event_timestamp_ms=event.event_timestamp_ms,
        segment_size_bytes=last_row["segment_size_bytes"],
        state=event.to_state,
        leader_epochs=last_row["leader_epochs"],
        leader_epoch_offsets=last_row["leader_epoch_offsets"],
        custom_metadata=event.custom_metadata,
        txn_index_empty=last_row["txn_index_empty"],
        # Old entries of the history have no `rewrite` field.
        rewrite=last_row.get("rewrite"),
    )
    return segment_from_row(tip, row)


def _rewrite_json(rewrite: SegmentRewrite) -> str:
    """Encodes a rewrite without `erased_after`, which the database does not keep."""
    return json.dumps(
        {key: value for key, value in asdict(rewrite).items() if key != "erased_after"}
    )
