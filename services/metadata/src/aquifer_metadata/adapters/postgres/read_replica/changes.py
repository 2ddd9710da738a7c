"""Finds the partitions whose rows have changed, by the id of the transaction that last wrote each row.

That costs the writers nothing. A cursor is the oldest transaction that was running, so a late commit is not missed.
"""

from typing import Final

from aquifer_core.cluster_metadata.read_replica import SourceChanges
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.rows import from_uuid

_MAX_CHANGES: Final = 20_000
_MAX_CURSOR_AGE: Final = 1 << 30
"""Rows have transaction ids of 32 bits, which can be compared only within half of their range."""

# Every change of a segment raises the version in `remote_log_partition`.
_TABLES: Final = (
    "remote_log_partition",
    "kafka_partition",
    "topic_partition",
    "coordinated_log",
    "offset_gap",
)
_CURSOR: Final = text("SELECT txid_snapshot_xmin(txid_current_snapshot())")
_CHANGED: Final = text(
    " UNION ".join(
        f"SELECT topic_id, partition FROM {table} WHERE age(xmin) <= (SELECT age(CAST(CAST(:since AS text) AS xid)))"
        for table in _TABLES
    )
    + f" LIMIT {_MAX_CHANGES + 1}"
)


async def changes_since(connection: AsyncConnection, cursor: int) -> SourceChanges:
    """Returns the partitions that were written since a cursor was taken, and possibly some more."""
    current = await connection.scalar(_CURSOR)
    if not max(0, current - _MAX_CURSOR_AGE) < cursor <= current:
        return SourceChanges(current, None)
    rows = (await connection.execute(_CHANGED, {"since": str(cursor % (1 << 32))})).all()
    if len(rows) > _MAX_CHANGES:
        return SourceChanges(current, None)
    return SourceChanges(current, tuple((from_uuid(row.topic_id), row.partition) for row in rows))
