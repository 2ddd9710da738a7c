"""Rows of remote log segments <-> domain values."""

import json
import uuid
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Any

from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId, TopicIdPartition
from aquifer_core.segment import RemoteLogSegmentMetadata, SegmentRewrite
from aquifer_core.state import RemoteLogSegmentState
from sqlalchemy import RowMapping

METADATA_COLUMNS = """
s.segment_id, s.start_offset, s.end_offset, s.broker_id, s.max_timestamp_ms, s.event_timestamp_ms,
s.segment_size_bytes, s.state, s.leader_epochs, s.leader_epoch_offsets, s.custom_metadata,
s.txn_index_empty, s.rewrite
"""
"""The columns that `segment_from_row` needs, from a segment table aliased `s`."""

METADATA_COLUMN_NAMES = tuple(
    name.strip().removeprefix("s.") for name in METADATA_COLUMNS.split(",")
)
"""The names of those columns in a result row."""

SEGMENT_COLUMNS = f"s.topic_id, s.partition, {METADATA_COLUMNS}"
"""Includes the partition, for queries across partitions."""


type Columns = Mapping[str, Any] | RowMapping
"""A row by column names."""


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


def segment_from_row(tip: TopicIdPartition, row: Columns) -> RemoteLogSegmentMetadata:
    """Converts a segment's row. The caller supplies the partition, since the row lacks the topic name."""
    # The history has rows from before there were rewrites.
    custom_metadata, rewrite = row["custom_metadata"], row.get("rewrite")
    return RemoteLogSegmentMetadata(
        segment_id=RemoteLogSegmentId(tip, KafkaUuid(row["segment_id"].bytes)),
        start_offset=row["start_offset"],
        end_offset=row["end_offset"],
        broker_id=row["broker_id"],
        max_timestamp_ms=row["max_timestamp_ms"],
        event_timestamp_ms=row["event_timestamp_ms"],
        segment_size_bytes=row["segment_size_bytes"],
        segment_leader_epochs=dict(
            zip(row["leader_epochs"], row["leader_epoch_offsets"], strict=True)
        ),
        state=RemoteLogSegmentState(row["state"]),
        custom_metadata=None if custom_metadata is None else bytes(custom_metadata),
        txn_index_empty=row["txn_index_empty"],
        rewrite=None if rewrite is None else SegmentRewrite(**rewrite),
    )


def segment_at_event(tip: TopicIdPartition, event: Columns) -> RemoteLogSegmentMetadata:
    """Returns a segment as it was after a history event, whose `segment` column has the segment's row as JSON."""
    changed = {name: event[name] for name in ("broker_id", "event_timestamp_ms", "custom_metadata")}
    changed |= {"segment_id": uuid.UUID(event["segment"]["segment_id"]), "state": event["to_state"]}
    return segment_from_row(tip, event["segment"] | changed)


def _rewrite_json(rewrite: SegmentRewrite) -> str:
    """Encodes a rewrite without `erased_after`, which the database does not keep."""
    return json.dumps(
        {key: value for key, value in asdict(rewrite).items() if key != "erased_after"}
    )
