"""Tracks which segments serve lookups, as Kafka's RemoteLogMetadataCache does.

In each leader epoch, a finished segment is *referenced*, and so visible to lookups, unless another
one covers it. A segment *covers* another if it holds all the other's offsets and more, or the same
offsets and was finished later.

Kafka keeps the copy that was finished last unless an older one reaches further, and forgets what it
displaced. Here every segment keeps a flag, so when a covering segment is deleted, the segments that
it covered become visible again.
"""

import uuid
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.query import Query

_RANGES = (
    "unnest(CAST(:epochs AS int[]), CAST(:epoch_starts AS bigint[]), CAST(:epoch_ends AS bigint[]))"
)

RAISE_HIGHEST_AND_DISPLACE = text(f"""
WITH raised AS (
  INSERT INTO remote_log_epoch AS h (topic_id, partition, leader_epoch, highest_offset)
  SELECT :topic_id, :partition, r.leader_epoch, r.end_offset
  FROM {_RANGES} AS r (leader_epoch, start_offset, end_offset)
  ON CONFLICT (topic_id, partition, leader_epoch)
  DO UPDATE SET highest_offset = greatest(h.highest_offset, excluded.highest_offset))
UPDATE remote_log_segment_epoch e SET referenced = false
FROM {_RANGES} AS r (leader_epoch, start_offset, end_offset)
WHERE e.topic_id = :topic_id AND e.partition = :partition AND e.leader_epoch = r.leader_epoch
  AND e.start_offset BETWEEN r.start_offset AND r.end_offset AND e.end_offset <= r.end_offset AND e.referenced
""")

REFERENCE = text(f"""
UPDATE remote_log_segment_epoch e
SET finished_version = :version, referenced = NOT coalesce((
  SELECT o.end_offset >= e.end_offset FROM remote_log_segment_epoch o
  WHERE o.topic_id = e.topic_id AND o.partition = e.partition AND o.leader_epoch = e.leader_epoch
    AND o.start_offset <= e.start_offset AND o.referenced
  ORDER BY o.start_offset DESC LIMIT 1), false)
FROM {_RANGES} AS r (leader_epoch, start_offset, end_offset)
WHERE e.topic_id = :topic_id AND e.partition = :partition AND e.leader_epoch = r.leader_epoch
  AND e.segment_id = :segment_id
""")

_UNREFERENCE = text(f"""
UPDATE remote_log_segment_epoch e SET referenced = false, finished_version = NULL
FROM {_RANGES} AS r (leader_epoch, start_offset, end_offset)
WHERE e.topic_id = :topic_id AND e.partition = :partition AND e.leader_epoch = r.leader_epoch
  AND e.segment_id = :segment_id
""")


class _RangeRow(NamedTuple):
    """The offsets that a finished segment has in one leader epoch."""

    leader_epoch: int
    segment_id: uuid.UUID
    start_offset: int
    end_offset: int
    referenced: bool
    finished_version: int


_UNCOVERED = Query(
    _RangeRow,
    text(f"""
    SELECT r.leader_epoch, e.segment_id, e.start_offset, e.end_offset, e.referenced, e.finished_version
    FROM {_RANGES} AS r (leader_epoch, start_offset, end_offset)
    CROSS JOIN LATERAL (
      SELECT d.* FROM remote_log_segment_epoch d
      WHERE d.topic_id = :topic_id AND d.partition = :partition AND d.leader_epoch = r.leader_epoch
        AND d.start_offset BETWEEN r.start_offset AND r.end_offset
        AND d.finished_version IS NOT NULL AND NOT d.referenced
      UNION ALL
      SELECT i.* FROM remote_log_segment_epoch i
      WHERE i.topic_id = :topic_id AND i.partition = :partition AND i.leader_epoch = r.leader_epoch
        AND i.start_offset BETWEEN r.start_offset AND r.end_offset AND i.referenced
      UNION ALL
      (SELECT o.* FROM remote_log_segment_epoch o
       WHERE o.topic_id = :topic_id AND o.partition = :partition AND o.leader_epoch = r.leader_epoch
         AND o.start_offset < r.start_offset AND o.referenced
       ORDER BY o.start_offset DESC LIMIT 1)) e
    """),
)

_REFERENCE_AGAIN = text("""
UPDATE remote_log_segment_epoch SET referenced = true
WHERE topic_id = :topic_id AND partition = :partition AND leader_epoch = :leader_epoch
  AND segment_id = :segment_id
""")


async def reference(connection: AsyncConnection, values: Mapping[str, Any]) -> None:
    """Makes a finished segment visible to lookups, and raises the highest offsets of its epochs.

    Args:
        values: the result of `segment_values`, plus the partition's `version` for this change.
    """
    await connection.execute(RAISE_HIGHEST_AND_DISPLACE, values)
    await connection.execute(REFERENCE, values)


async def unreference(connection: AsyncConnection, values: Mapping[str, Any]) -> None:
    """Hides a segment from lookups, and restores the finished segments that it covered."""
    await connection.execute(_UNREFERENCE, values)
    await reference_uncovered(connection, values)


async def reference_uncovered(connection: AsyncConnection, values: Mapping[str, Any]) -> None:
    """Makes the finished segments that nothing covers any more visible to lookups again.

    `values` has the partition's `topic_id` and `partition`, and three lists of equal length:
    `epochs`, `epoch_starts` and `epoch_ends`. The lists give one range of offsets for each leader
    epoch. Only the segments that begin in these ranges are examined.
    """
    # The rows are the finished segments that begin in each range, and the referenced one before it.
    rows = await _UNCOVERED.rows(connection, values)
    again = [
        {
            "topic_id": values["topic_id"],
            "partition": values["partition"],
            "leader_epoch": row.leader_epoch,
            "segment_id": row.segment_id,
        }
        for row in _newly_uncovered(rows)
    ]
    if again:
        await connection.execute(_REFERENCE_AGAIN, again)


def _newly_uncovered(rows: Iterable[_RangeRow]) -> list[_RangeRow]:
    """Returns the rows that are not referenced, although no other row of their epoch covers them."""
    # In this order, a segment comes after every segment that covers it.
    ordered = sorted(
        rows,
        key=lambda row: (
            row.leader_epoch,
            row.start_offset,
            -row.end_offset,
            -row.finished_version,
        ),
    )
    uncovered = []
    epoch, highest_end_offset = None, -1
    for row in ordered:
        if row.leader_epoch != epoch:
            epoch, highest_end_offset = row.leader_epoch, -1
        if row.end_offset <= highest_end_offset:
            continue
        highest_end_offset = row.end_offset
        if not row.referenced:
            uncovered.append(row)
    return uncovered
