"""Finds the finished segment that holds an offset in a leader epoch.

Among several it returns the one with the highest end offset. Kafka's own manager keeps one segment
per start offset and epoch, so there a later, shorter copy can hide the one that holds the offset.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from aquifer_core.errors import AquiferError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.remote_log.segment_lifecycle import partition_gone
from aquifer_core.runtime.gathered import RequestBatcher
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemotePartitionDeleteState

from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.driver_statement import DriverStatement
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.remote_log import rows

_FORGOTTEN = int(RemotePartitionDeleteState.DELETE_PARTITION_FINISHED)

FLOOR = """SELECT e.segment_id, e.start_offset, e.end_offset FROM remote_log_segment_epoch e
  WHERE e.topic_id = {topic_id} AND e.partition = {partition} AND e.leader_epoch = {leader_epoch}
    AND e.start_offset <= {offset} AND e.referenced
  ORDER BY e.start_offset DESC LIMIT 1"""
"""Selects the last referenced segment that begins at or before an offset. It reaches furthest,
since none covers another.
"""

_OF_QUESTION = FLOOR.format(
    topic_id="q.topic_id",
    partition="q.partition",
    leader_epoch="q.leader_epoch",
    offset="q.log_offset",
)


class _LookupRow(NamedTuple):
    """The state of the partition's deletion, and the segment if one was found."""

    delete_state: int | None
    segment: rows.SegmentRow | None


# Each subquery returns at most one row, so the plan is one probe per index and lookup.
LOOKUP: Final = Query(
    _LookupRow,
    DriverStatement(f"""
    SELECT p.delete_state, {rows.METADATA_COLUMNS}
    FROM unnest(
        %(topic_ids)s::uuid[], %(partitions)s::int[], %(leader_epochs)s::int[], %(offsets)s::bigint[])
      WITH ORDINALITY AS q (topic_id, partition, leader_epoch, log_offset, number)
    LEFT JOIN LATERAL (
      SELECT p.delete_state
      FROM remote_log_partition p
      WHERE p.topic_id = q.topic_id AND p.partition = q.partition
      LIMIT 1) p ON true
    LEFT JOIN LATERAL ({_OF_QUESTION}) f ON true
    LEFT JOIN LATERAL (
      SELECT *
      FROM remote_log_segment s
      WHERE s.segment_id = f.segment_id AND f.end_offset >= q.log_offset
      LIMIT 1) s ON true
    ORDER BY q.number
    """),
)


_MAX_BATCH_SIZE: Final = 64


class LookupRequest(NamedTuple):
    """A partition, a leader epoch and an offset."""

    tip: TopicIdPartition
    leader_epoch: int
    offset: int


class RemoteLogLookups:
    """Finds segments by offset, batching concurrent lookups into one statement."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._batcher: RequestBatcher[LookupRequest, _LookupRow] = RequestBatcher(
            self._query,
            most_together=_MAX_BATCH_SIZE,
            # A value that the driver rejects affects one request; a database failure affects the
            # whole batch.
            is_of_one=lambda error: not isinstance(error, AquiferError),
        )

    async def find(
        self, tip: TopicIdPartition, leader_epoch: int, offset: int
    ) -> RemoteLogSegmentMetadata | None:
        row = await self._batcher.answer(LookupRequest(tip, leader_epoch, offset))
        if row.delete_state == _FORGOTTEN:
            raise partition_gone(tip)
        return None if row.segment is None else rows.segment_from_row(tip, row.segment)

    async def _query(self, requests: Sequence[LookupRequest]) -> Sequence[_LookupRow]:
        return await self._database.fetch(LOOKUP, lookup_values(requests))


def lookup_values(requests: Sequence[LookupRequest]) -> Mapping[str, Any]:
    """Parameters of `LOOKUP`."""
    return {
        "topic_ids": [rows.partition_key(request.tip).topic_id for request in requests],
        "partitions": [request.tip.partition for request in requests],
        "leader_epochs": [request.leader_epoch for request in requests],
        "offsets": [request.offset for request in requests],
    }
