"""Summarizes many partitions in one statement (see `PartitionSummaries`)."""

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from aquifer_core.capabilities.partition_summary import MAX_SUMMARIES, PartitionSummary
from aquifer_core.errors import InvalidRequestError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.state import RemoteLogSegmentState, RemotePartitionDeleteState

from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.driver_statement import DriverStatement
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.remote_log.rows import partition_key

_FINISHED = int(RemoteLogSegmentState.COPY_SEGMENT_FINISHED)
_FORGOTTEN = int(RemotePartitionDeleteState.DELETE_PARTITION_FINISHED)
_NO_VERSION: Final = -1


class _SummaryRow(NamedTuple):
    """A partition's summary. Only `version` is meaningful if the caller already knows it."""

    version: int
    earliest_log_offset: int | None
    segments: int
    unfinished: int
    oldest_ms: int | None
    highest_end: int | None
    epochs: Sequence[int] | None
    highest_offsets: Sequence[int] | None
    generation: int


# Segments are counted only if the version has changed, so an unchanged partition costs one primary
# key lookup.
SUMMARIES: Final = Query(
    _SummaryRow,
    DriverStatement(f"""
    SELECT coalesce(p.version, 0) AS version,
      CASE WHEN p.delete_state IS DISTINCT FROM {_FORGOTTEN} THEN p.earliest_log_offset END
        AS earliest_log_offset,
      s.segments, s.unfinished, s.oldest_ms, s.highest_end, e.epochs, e.highest AS highest_offsets,
      coalesce(s.generation, 0) AS generation
    FROM unnest(%(topic_ids)s::uuid[], %(partitions)s::int[], %(known)s::bigint[])
      WITH ORDINALITY AS q (topic_id, partition, known, number)
    LEFT JOIN LATERAL (
      SELECT p.version, p.earliest_log_offset, p.delete_state
      FROM remote_log_partition p
      WHERE p.topic_id = q.topic_id AND p.partition = q.partition
      LIMIT 1) p ON true
    LEFT JOIN LATERAL (
      SELECT count(*) AS segments,
        count(*) FILTER (WHERE s.state <> {_FINISHED}) AS unfinished,
        min(CASE WHEN s.max_timestamp_ms >= 0 THEN s.max_timestamp_ms ELSE s.event_timestamp_ms END)
          AS oldest_ms,
        max(s.end_offset) AS highest_end,
        max((s.rewrite ->> 'generation')::bigint) FILTER (WHERE s.state = {_FINISHED}) AS generation
      FROM remote_log_segment s
      WHERE s.topic_id = q.topic_id
        AND s.partition = q.partition
        AND p.version <> q.known
        AND p.delete_state IS DISTINCT FROM {_FORGOTTEN}) s ON true
    LEFT JOIN LATERAL (
      SELECT array_agg(e.leader_epoch ORDER BY e.leader_epoch) AS epochs,
        array_agg(e.highest_offset ORDER BY e.leader_epoch) AS highest
      FROM remote_log_epoch e
      WHERE e.topic_id = q.topic_id
        AND e.partition = q.partition
        AND p.version <> q.known
        AND p.delete_state IS DISTINCT FROM {_FORGOTTEN}) e ON true
    ORDER BY q.number
    """),
)


class RemoteLogSummaries:
    """Computes partition summaries, read-only."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def of(
        self, partitions: Sequence[tuple[TopicIdPartition, int | None]]
    ) -> list[PartitionSummary | None]:
        """Returns a summary of each partition, or None where nothing has changed.

        Each partition comes with the version of the caller's last summary, or None if it has none.
        """
        if len(partitions) > MAX_SUMMARIES:
            raise InvalidRequestError(
                f"{len(partitions)} partitions in one request, at most {MAX_SUMMARIES} are allowed"
            )
        rows = await self._database.fetch(SUMMARIES, summary_values(partitions))
        return [
            None if row.version == known_version else _summary(row)
            for row, (_, known_version) in zip(rows, partitions, strict=True)
        ]


def summary_values(partitions: Sequence[tuple[TopicIdPartition, int | None]]) -> Mapping[str, Any]:
    """Parameters of `SUMMARIES`."""
    return {
        "topic_ids": [partition_key(tip).topic_id for tip, _ in partitions],
        "partitions": [tip.partition for tip, _ in partitions],
        "known": [_NO_VERSION if known is None else known for _, known in partitions],
    }


def _summary(row: _SummaryRow) -> PartitionSummary:
    return PartitionSummary(
        version=row.version,
        earliest_log_offset=row.earliest_log_offset,
        segments=row.segments,
        unfinished_segments=row.unfinished,
        oldest_timestamp_ms=-1 if row.oldest_ms is None else row.oldest_ms,
        highest_end_offset=-1 if row.highest_end is None else row.highest_end,
        highest_offsets=dict(zip(row.epochs or (), row.highest_offsets or (), strict=True)),
        generation=row.generation,
    )
