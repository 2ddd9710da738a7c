"""Finds the partitions whose rows have changed, by the id of the transaction that last wrote each row.

A *change mark* is a row that records that a transaction has changed a topic. Only the topics with
such a mark are searched, and all of `kafka_partition`, which has no marks. A *cursor* is the id of
the oldest transaction that was running when it was taken, so a late commit is not missed.
"""

from typing import Final
from uuid import UUID

from aquifer_core.cluster_metadata.read_replica import SourceChanges
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.rows import from_uuid
from aquifer_metadata.adapters.postgres.engine.change_marks import HORIZON, Subject

_MAX_CHANGES: Final = 20_000
_MAX_CURSOR_AGE: Final = 1 << 30
"""Rows have transaction ids of 32 bits, which can be compared only within half of their range."""

_CURSOR: Final = text("SELECT txid_snapshot_xmin(txid_current_snapshot())")
_MARKS: Final = text(f"""
SELECT DISTINCT subject, topic
FROM change_mark
WHERE subject IN ('{Subject.TOPIC}', '{HORIZON}')
  AND xid >= :cursor
  AND xid < txid_snapshot_xmax(txid_current_snapshot())
""")
_IS_NEW: Final = "age(xmin) <= (SELECT age(CAST(CAST(:since AS text) AS xid)))"
# Every change of a segment raises the version in `remote_log_partition`.
_MARKED_TABLES: Final = ("remote_log_partition", "topic_partition", "coordinated_log", "offset_gap")
_CHANGED: Final = text(
    "".join(
        f"SELECT topic_id, partition FROM {table} WHERE cardinality(CAST(:marked AS uuid[])) > 0 "
        f"AND topic_id = ANY(CAST(:marked AS uuid[])) AND {_IS_NEW} UNION "
        for table in _MARKED_TABLES
    )
    + f"SELECT topic_id, partition FROM kafka_partition WHERE {_IS_NEW} LIMIT {_MAX_CHANGES + 1}"
)


async def changes_since(connection: AsyncConnection, cursor: int) -> SourceChanges:
    """Returns a new cursor, and the partitions written since `cursor` was taken (possibly some more).

    The partitions are None, which stands for all, if the cursor is invalid or too old, if the marks
    since then are incomplete, or if too many partitions have changed.
    """
    current = await connection.scalar(_CURSOR)
    is_cursor_usable = max(0, current - _MAX_CURSOR_AGE) < cursor <= current
    if not is_cursor_usable:
        return SourceChanges(current, None)
    marks = (await connection.execute(_MARKS, {"cursor": cursor})).all()
    # A mark with the subject `HORIZON` says that marks before it may be missing.
    are_marks_incomplete = any(mark.subject == HORIZON for mark in marks)
    if are_marks_incomplete:
        return SourceChanges(current, None)
    # Rows have only the low 32 bits of a transaction id.
    values = {"since": str(cursor % (1 << 32)), "marked": [UUID(mark.topic) for mark in marks]}
    rows = (await connection.execute(_CHANGED, values)).all()
    if len(rows) > _MAX_CHANGES:
        return SourceChanges(current, None)
    return SourceChanges(current, tuple((from_uuid(row.topic_id), row.partition) for row in rows))
