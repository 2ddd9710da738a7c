"""Tells what has changed since an earlier snapshot of the database.

Triggers add a row to `change_mark` for each thing that a transaction changes, under the
transaction's id. Writers therefore never wait for each other. A cursor is a PostgreSQL snapshot,
and the changes since then are the marks of the transactions that it did not see, in whatever order
those committed. A cursor of another server run, database or rebuild is void, and its holder reads
everything.
"""

import re
from collections import defaultdict
from collections.abc import Collection, Mapping
from collections.abc import Set as AbstractSet
from enum import StrEnum
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.recovery import RESTORE_VERSION_GAP
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.client_text import ClientText
from aquifer_metadata.adapters.postgres.engine.database import Database

PRUNE_INTERVAL_S: Final = 120.0
"""Unless a service starts, a cursor stays valid for at least this long, and for as long as nothing changes."""

_PRUNED_AT_ONCE: Final = 50_000
HORIZON: Final = "horizon"
"""The subject of a mark which says that the marks up to its transaction id are incomplete."""
_CURSOR: Final = re.compile(r"(\w+)/(\d{1,18}):(\d{1,18}):((?:\d{1,18},)*\d{1,18})?", re.ASCII)
# A crash resets the statistics, but does not restart the postmaster.
_NOW: Final = text(f"""
SELECT
  left(
    encode(
      sha256(convert_to(
        concat_ws(
          ' ', pg_postmaster_start_time(), pg_stat_get_bgwriter_stat_reset_time(),
          (SELECT oid FROM pg_database WHERE datname = current_database()),
          CAST(CAST('change_mark' AS regclass) AS oid),
          (SELECT cluster_id || version / {RESTORE_VERSION_GAP} FROM cluster)),
        'UTF8')),
      'hex'),
    32)
  || '/' || pg_current_snapshot()
""")
_IS_VOID: Final = text(
    f"SELECT EXISTS (SELECT FROM change_mark WHERE subject = '{HORIZON}' AND xid >= :oldest AND xid < :until)"
)
_MARKS: Final = text("""
SELECT subject, group_id, topic
FROM change_mark
WHERE subject = ANY(:subjects) AND xid >= :next AND xid < :until
UNION
SELECT subject, group_id, topic
FROM change_mark
WHERE subject = ANY(:subjects) AND xid = ANY(CAST(:running AS bigint[]))
""").columns(group_id=ClientText)
_OLDEST_RUNNING: Final = text(
    "SELECT CAST(CAST(pg_snapshot_xmin(pg_current_snapshot()) AS text) AS bigint)"
)
# Marks of transactions that have not begun came with a dump of another server.
_PRUNE: Final = text(f"""
WITH pruned AS (
  DELETE FROM change_mark
  WHERE ctid = ANY(ARRAY(
    (SELECT ctid
     FROM change_mark
     WHERE subject = ANY(:subjects) AND xid < :below
     LIMIT {_PRUNED_AT_ONCE})
    UNION ALL
    (SELECT ctid
     FROM change_mark
     WHERE subject = ANY(:subjects || ARRAY['{HORIZON}'])
       AND xid >= CAST(CAST(pg_snapshot_xmax(pg_current_snapshot()) AS text) AS bigint)
     LIMIT {_PRUNED_AT_ONCE})))
  RETURNING xid),
highest AS (SELECT max(xid) AS xid FROM pruned WHERE xid < :below),
raised AS (
  INSERT INTO change_mark
  SELECT '{HORIZON}', xid, '', ''
  FROM highest
  WHERE xid IS NOT NULL
  ON CONFLICT DO NOTHING),
replaced AS (
  DELETE FROM change_mark
  WHERE subject = '{HORIZON}' AND xid < (SELECT xid FROM highest))
SELECT count(*) FROM pruned
""")


class Subject(StrEnum):
    """What a mark is about. The migration `change_marks` lists the tables of each subject."""

    TOPIC = "topic"
    """A topic, with its partitions, bounds, gaps, segments and logs. The mark has the topic's id."""
    OFFSETS = "offsets"
    """A group's offsets in one topic. The mark has the topic's name."""
    GROUP = "group"
    SHARE = "share"
    """A share group's state in one topic. The mark has the topic's id."""
    SETTINGS = "settings"
    """Any broker config, pause, ACL or quota."""


class Mark(NamedTuple):
    """Names what has changed. A field that its subject lacks is empty."""

    group_id: str
    topic: str


class Changes(NamedTuple):
    """The marks since a cursor, and the next cursor. `marks` is None if anything may have changed."""

    cursor: str
    marks: Mapping[Subject, AbstractSet[Mark]] | None


async def changes_since(
    connection: AsyncConnection, cursor: str, subjects: Collection[Subject]
) -> Changes:
    """Returns the marks of these subjects since a cursor, and the cursor for the next call.

    The marks are None if anything may have changed: the cursor is empty (as at first), is from
    another history of the database, or is older than the marks that were pruned. Call this inside
    `Database.snapshot`.
    """
    current: str = await connection.scalar(_NOW)
    # A cursor is "history/xmin:xmax:running". `history` is a hash of the database's identity, and
    # the rest is a PostgreSQL snapshot. That snapshot did not see the transactions from `xmax` on,
    # nor those in `running`, of which `xmin` is a lower bound.
    before, now = _CURSOR.fullmatch(cursor), _CURSOR.fullmatch(current)
    if before is None or now is None:
        return Changes(current, None)
    cursor_history, cursor_xmin, cursor_xmax, cursor_running_xids = before.groups("")
    current_history, _, current_xmax, _ = now.groups("")
    if cursor_history != current_history or int(cursor_xmax) > int(current_xmax):
        return Changes(current, None)
    unseen_xids = {"oldest": int(cursor_xmin), "until": int(current_xmax)}
    may_lack_pruned_marks = await connection.scalar(_IS_VOID, unseen_xids)
    if may_lack_pruned_marks:
        return Changes(current, None)
    values = {
        "subjects": list(map(str, subjects)),
        "next": int(cursor_xmax),
        "until": int(current_xmax),
        "running": [int(xid) for xid in cursor_running_xids.split(",") if xid],
    }
    marks = defaultdict[Subject, set[Mark]](set)
    for subject, group_id, topic in await connection.execute(_MARKS, values):
        marks[Subject(subject)].add(Mark(group_id, topic))
    return Changes(current, marks)


class MarkPruner:
    """Deletes old marks. Several replicas may each run one."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._previous_oldest_xid: int | None = None

    async def prune(self) -> None:
        """Deletes the marks of the transactions that had ended by the previous call.

        The delay keeps recent cursors valid. The first call has no such delay, and deletes the
        marks of all ended transactions, so that a service that keeps restarting still prunes. Each
        holder of a cursor must then read everything once.
        """
        oldest_running_xid = await self._database.scalar(_OLDEST_RUNNING)
        values = {
            "subjects": list(map(str, Subject)),
            "below": min(self._previous_oldest_xid or oldest_running_xid, oldest_running_xid),
        }
        pruned = _PRUNED_AT_ONCE
        while pruned >= _PRUNED_AT_ONCE:
            pruned = await self._database.write(lambda session: session.scalar(_PRUNE, values))
        self._previous_oldest_xid = oldest_running_xid
