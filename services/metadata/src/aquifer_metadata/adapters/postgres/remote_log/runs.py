"""Looks up *runs*: contiguous finished segments of one leader epoch, from the one that holds an offset."""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from aquifer_core.capabilities.segment_run import MAX_RUN_SEGMENTS, SegmentRun, trimmed_run
from aquifer_core.errors import AquiferError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.remote_log.segment_lifecycle import partition_gone
from aquifer_core.runtime.gathered import RequestBatcher
from aquifer_core.state import RemotePartitionDeleteState

from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.driver_statement import DriverStatement
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.remote_log.lookups import FLOOR
from aquifer_metadata.adapters.postgres.remote_log.rows import (
    METADATA_COLUMNS,
    SegmentRow,
    partition_key,
    segment_from_row,
)

_FORGOTTEN = int(RemotePartitionDeleteState.DELETE_PARTITION_FINISHED)

_FLOOR = FLOOR.format(
    topic_id="q.topic_id",
    partition="q.partition",
    leader_epoch="q.leader_epoch",
    offset="q.log_offset",
)
_OF_PARTITION = "e.topic_id = q.topic_id AND e.partition = q.partition AND e.referenced"


class _SegmentInEpoch(NamedTuple):
    """A segment, with its first and last offset in the requested leader epoch."""

    first_offset: int
    last_offset: int
    segment: SegmentRow


class _RunRow(NamedTuple):
    """One segment of a run. A request without a run has one row, in which nothing is `found`.

    Attributes:
        number: The position of the request, from 1.
    """

    number: int
    delete_state: int | None
    has_transactions: bool | None
    found: _SegmentInEpoch | None


# One index probe per subquery and per returned segment. Segments beyond the reader's reach are filtered here,
# since rows dominate the cost.
RUNS: Final = Query(
    _RunRow,
    DriverStatement(f"""
    SELECT q.number, p.delete_state, t.found AS has_transactions, r.first_offset, r.last_offset,
      {METADATA_COLUMNS}
    FROM unnest(
        %(topic_ids)s::uuid[], %(partitions)s::int[], %(leader_epochs)s::int[], %(offsets)s::bigint[],
        %(max_bytes)s::bigint[])
      WITH ORDINALITY AS q (topic_id, partition, leader_epoch, log_offset, max_bytes, number)
    LEFT JOIN LATERAL (
      SELECT p.delete_state
      FROM remote_log_partition p
      WHERE p.topic_id = q.topic_id AND p.partition = q.partition
      LIMIT 1) p ON true
    LEFT JOIN LATERAL ({_FLOOR}) f ON true
    LEFT JOIN LATERAL (
        SELECT
          EXISTS (
            SELECT FROM remote_log_segment_epoch e
            WHERE {_OF_PARTITION}
              AND NOT e.txn_index_empty
              AND e.leader_epoch = q.leader_epoch
              AND e.start_offset >= f.start_offset)
          OR EXISTS (
            SELECT FROM remote_log_segment_epoch e
            WHERE {_OF_PARTITION}
              AND NOT e.txn_index_empty
              AND e.leader_epoch > q.leader_epoch) AS found) t
      ON f.end_offset >= q.log_offset
    LEFT JOIN LATERAL (
        SELECT c.segment_id, c.first_offset, c.last_offset
        FROM (
          SELECT e.segment_id, e.start_offset AS first_offset, e.end_offset AS last_offset,
            sum(div(
              s.segment_size_bytes::numeric * (s.end_offset - greatest(q.log_offset, s.start_offset) + 1),
              s.end_offset - s.start_offset + 1
            )) OVER (ORDER BY e.start_offset ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS bytes_before
          FROM (
            SELECT e.segment_id, e.start_offset, e.end_offset
            FROM remote_log_segment_epoch e
            WHERE {_OF_PARTITION}
              AND e.leader_epoch = q.leader_epoch
              AND e.start_offset >= f.start_offset
            ORDER BY e.start_offset LIMIT {MAX_RUN_SEGMENTS}) e
          JOIN remote_log_segment s ON s.segment_id = e.segment_id) c
        WHERE coalesce(c.bytes_before, -1) < q.max_bytes) r
      ON f.end_offset >= q.log_offset
    LEFT JOIN remote_log_segment s ON s.segment_id = r.segment_id
    ORDER BY q.number, r.first_offset
    """),
)


_MAX_BATCH_SIZE: Final = 64
_NO_SEGMENT: Final = SegmentRun(segments=(), may_have_transactions=False)


class RunRequest(NamedTuple):
    """A partition, a leader epoch, an offset and a size limit."""

    tip: TopicIdPartition
    leader_epoch: int
    offset: int
    max_bytes: int


class RemoteLogRuns:
    """Finds segment runs, batching concurrent requests into one statement."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._batcher: RequestBatcher[RunRequest, list[_RunRow]] = RequestBatcher(
            self._query,
            most_together=_MAX_BATCH_SIZE,
            # A value that the driver rejects affects one request; a database failure affects the
            # whole batch.
            is_of_one=lambda error: not isinstance(error, AquiferError),
        )

    async def find(
        self, tip: TopicIdPartition, leader_epoch: int, offset: int, max_bytes: int
    ) -> SegmentRun:
        """Returns the run that starts at `offset`, with enough segments for a read of `max_bytes`.

        The run is empty if no segment of the epoch holds the offset. Raises if the partition's
        deletion has finished.
        """
        rows = await self._batcher.answer(RunRequest(tip, leader_epoch, offset, max_bytes))
        # There is always a row, and every row repeats the partition's columns.
        if rows[0].delete_state == _FORGOTTEN:
            raise partition_gone(tip)
        # Each segment comes with its first and last offset in the leader epoch.
        chain = [
            (found.first_offset, found.last_offset, segment_from_row(tip, found.segment))
            for row in rows
            if (found := row.found) is not None
        ]
        if not chain:
            return _NO_SEGMENT
        return SegmentRun(
            segments=tuple(trimmed_run(chain, offset, max_bytes)),
            may_have_transactions=bool(rows[0].has_transactions),
        )

    async def _query(self, requests: Sequence[RunRequest]) -> list[list[_RunRow]]:
        answers: list[list[_RunRow]] = [[] for _ in requests]
        for row in await self._database.fetch(RUNS, run_values(requests)):
            answers[row.number - 1].append(row)
        return answers


def run_values(requests: Sequence[RunRequest]) -> dict[str, Any]:
    """Parameters of `RUNS`."""
    return {
        "topic_ids": [partition_key(request.tip).topic_id for request in requests],
        "partitions": [request.tip.partition for request in requests],
        "leader_epochs": [request.leader_epoch for request in requests],
        "offsets": [request.offset for request in requests],
        "max_bytes": [request.max_bytes for request in requests],
    }
