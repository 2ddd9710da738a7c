"""Stores database positions in PostgreSQL, by which processes notice that commits were lost.

A position is a *writer* and a *number*, which is a rising time in microseconds. A writer is one run
of the service; two reserved writers record rebuilds and losses. A database that lacks a position
that a process has seen is *outdated*, and stops serving until it is rebuilt.

`service_position` has one row for each run of the service that changed something. Its parent
`database_position` has those of the reserved writers. Stored by 0.4.0: the rows of all runs in the
parent.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.database_position import DatabasePosition, cluster_digest
from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from aquifer_core.config.topic import DISKLESS_MODE
from sqlalchemy import exists, select, text, update
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster import change_log
from aquifer_metadata.adapters.postgres.cluster.access import advance_access
from aquifer_metadata.adapters.postgres.cluster.change_log import ClusterTransaction
from aquifer_metadata.adapters.postgres.cluster.rows import to_uuid
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.driver_statement import DriverStatement
from aquifer_metadata.adapters.postgres.engine.durability import REWRITE_A_ROW
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.engine.versioned_rows import REPLAN_RUNS
from aquifer_metadata.adapters.postgres.recovery.state import RecoveryState, load_state, save_state
from aquifer_metadata.adapters.postgres.tables import broker, kafka_broker, kafka_partition, topic
from aquifer_metadata.domain.kafka_clusters import RestoredTopic
from aquifer_metadata.domain.rollback import History

# Two writers are reserved. The first stands for every position up to its number. The second holds
# the highest number found missing, so that the rebuild exceeds it whatever the clock says.
REBUILD_WRITER: Final = "0" * 16
_LOST: Final = "f" * 16

_NEWEST: Final = "(SELECT number FROM database_position ORDER BY number DESC LIMIT 1)"
_NOW: Final = "(extract(epoch FROM clock_timestamp()) * 1000000)::bigint"
_NEXT: Final = f"greatest({_NOW}, {_NEWEST} + 1)"
# With `<=`, only the primary key gives this order. With `=`, the planner might walk the index of numbers instead.
_OF_SERVICE: Final = """
(SELECT number
 FROM (
   SELECT *
   FROM service_position
   WHERE writer <= {0}
   ORDER BY writer DESC, number DESC LIMIT 1) last
 WHERE writer = {0})
"""
_OF_OTHER: Final = "(SELECT number FROM ONLY database_position WHERE writer = {0})"
_LAST_OF: Final = f"greatest({_OF_SERVICE}, {_OF_OTHER})"
_HAS: Final = f"""
%(seen_number)s <= greatest(
  0, {_LAST_OF.format("%(seen_writer)s")}, {_OF_OTHER.format(f"'{REBUILD_WRITER}'")})
"""
_MAY_ADVANCE: Final = f"{_HAS} AND admission <> 'refused' AND NOT EXISTS (SELECT FROM cluster_recovery WHERE outdated)"
# A writer's advances never overlap, and it takes a new name after one that fails.
_ADD: Final = f"""
added AS (INSERT INTO service_position SELECT %(writer)s, {{}} RETURNING number),
replaced AS (
  DELETE FROM service_position
  WHERE writer = %(writer)s
    AND number = {_OF_SERVICE.format("%(writer)s")}
    AND EXISTS (SELECT FROM added))
SELECT number, (SELECT cluster_id FROM cluster) FROM added
"""
_ADVANCE: Final = DriverStatement(
    "WITH " + _ADD.format(f"{_NEXT}, version FROM cluster WHERE {_MAY_ADVANCE}"),
    replan_runs=REPLAN_RUNS,
)
_RECORD_RESERVED: Final = """
INSERT INTO database_position AS p (writer, number, cluster_version)
SELECT '{writer}', {number}, version
FROM cluster
WHERE {condition}
ON CONFLICT (writer) DO UPDATE SET
  number = greatest(p.number, excluded.number),
  cluster_version = excluded.cluster_version
RETURNING number
"""
_RECORD_LOST: Final = _RECORD_RESERVED.format(
    writer=_LOST, number="%(seen_number)s", condition=f"NOT ({_HAS})"
)
_RECORD_REBUILD: Final = text(
    _RECORD_RESERVED.format(writer=REBUILD_WRITER, number=_NEXT, condition="true")
)


class _PositionRow(NamedTuple):
    """A writer's last position, and whether it is as new as the cluster's version."""

    writer: str
    number: int
    covers_cluster: bool


class _HistoryRow(NamedTuple):
    """One position if there is any, after the columns that every row repeats."""

    cluster_id: str
    is_outdated: bool
    is_refused: bool
    server_run: str
    has_standby: bool
    position: _PositionRow | None


# The newest position comes first. A crash resets the statistics, but does not restart the postmaster.
_HISTORY: Final = Query(
    _HistoryRow,
    DriverStatement(
        f"""
    SELECT c.cluster_id,
      EXISTS (SELECT FROM cluster_recovery WHERE outdated) AS is_outdated,
      c.admission = 'refused' AS is_refused,
      concat(pg_postmaster_start_time(), pg_stat_get_bgwriter_stat_reset_time()) AS server_run,
      current_setting('synchronous_standby_names') <> '' AS has_standby,
      p.writer, p.number, p.cluster_version >= c.version AS covers_cluster
    FROM cluster c
    LEFT JOIN (
        SELECT * FROM database_position WHERE number = {_NEWEST}
        UNION ALL
        SELECT asked, {_LAST_OF.format("asked")}, -1
        FROM unnest(CAST(%(writers)s AS text[])) asked) p
      ON p.number IS NOT NULL
    ORDER BY p.number DESC, p.writer DESC, p.cluster_version DESC
    """,
        replan_runs=REPLAN_RUNS // 8,
    ),
)
# Positions are times in microseconds, and WAL epochs times in milliseconds.
_UNCONFIRMED_EPOCH: Final = text(f"""
SELECT number / 1000 + 1 FROM ONLY database_position WHERE writer = '{REBUILD_WRITER}' AND EXISTS (
  SELECT FROM topic WHERE trim(configs ->> '{DISKLESS_MODE}') = 'coordinator'
    AND lower(trim(configs ->> '{EXPIRATION_PAUSED}')) = 'true' AND NOT paused_by_restore)
""")
_ADD_RESTORED: Final = text("""
INSERT INTO kafka_topic (topic_id, cluster_id, restored_from, restored_name)
SELECT :id, :cluster_id, :source, :name
WHERE NOT EXISTS (SELECT FROM topic WHERE topic_id = :id)
  AND NOT EXISTS (SELECT FROM deleted_topic WHERE topic_id = :id)
ON CONFLICT DO NOTHING
""")
_ADMIT: Final = text("UPDATE cluster SET admission = 'admitted'")


class SqlPositionStore:
    """Implements `PositionStore`."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._server_run = ""

    @property
    def connections(self) -> int | None:
        return None if self._database.is_pooled else self._database.connections_opened

    @property
    def mark(self) -> int:
        return self._database.mark

    def was_replaced_since(self, mark: int) -> bool:
        return self._database.was_replaced_since(mark)

    async def history(self, writers: Collection[str]) -> History:
        """Returns the newest position, the last number of each of `writers`, and whether the database is outdated.

        If PostgreSQL has a synchronous standby, this method returns only once the standby has the
        returned positions too.
        """

        async def work(connection: AsyncConnection) -> tuple[History, str, bool]:
            connections = self.connections
            rows = await _HISTORY.rows(connection, {"writers": [*writers, REBUILD_WRITER]})
            if not rows:
                raise change_log.not_initialized()
            # Every row repeats the cluster's columns, and the first has the newest position.
            common = rows[0]
            cluster, newest = cluster_digest(common.cluster_id), common.position
            numbers = {row.position.writer: row.position.number for row in rows if row.position}
            history = History(
                cluster=cluster,
                outdated=common.is_outdated or common.is_refused,
                is_refused=common.is_refused,
                newest=DatabasePosition(number=newest.number, writer=newest.writer, cluster=cluster)
                if newest
                else None,
                numbers=numbers,
                rebuilt_through=numbers.get(REBUILD_WRITER, 0),
                covers_cluster=newest is not None and newest.covers_cluster,
                connections=connections,
            )
            return history, common.server_run, common.has_standby

        # `server_run` is a text that changes whenever PostgreSQL restarts or recovers from a crash.
        history, server_run, has_standby = await self._database.read(work)
        if has_standby and server_run != self._server_run:
            # After a restart, PostgreSQL shows even the commits that the standby has not confirmed.
            # This dummy write waits for the standby, which then has all earlier commits too.
            await self._database.execute(REWRITE_A_ROW)
        self._server_run = server_run
        return history

    async def advance(self, writer: str, after: DatabasePosition | None) -> DatabasePosition | None:
        return await advance(self._database, _ADVANCE, {}, writer, after)

    async def mark_outdated(self, lost: DatabasePosition) -> None:
        """Marks the database as outdated, unless it has the position `lost` by now.

        The mark is a write, so it fails on a PostgreSQL standby, and a standby that merely lags is
        not marked.
        """

        async def work(connection: AsyncConnection) -> None:
            changes = await change_log.begin(connection)
            if (await connection.exec_driver_sql(_RECORD_LOST, _seen(lost))).all():
                await mark_outdated(changes, await load_state(connection))

        await self._database.write(work)

    async def complete_segment_rebuild(self, restored: Sequence[RestoredTopic]) -> None:
        """Ends the rebuild of segment metadata, after all stored segments have been added again.

        It first records the topics of Apache Kafka that had been `restored` from the trash. If the
        database serves only Apache Kafka, the rebuild is then complete, and the database stops
        being outdated. If it has broker nodes or their topics, nothing else changes.
        """

        async def work(connection: AsyncConnection) -> None:
            await change_log.begin(connection)
            for each in restored:
                ids = {"id": to_uuid(each.topic_id), "source": to_uuid(each.source_topic_id)}
                await connection.execute(_ADD_RESTORED, each._asdict() | ids)
            has_broker_nodes = await connection.scalar(
                select(exists(broker.select()) | exists(topic.select()))
            )
            if has_broker_nodes:
                return
            state = await load_state(connection)
            state.outdated = False
            await save_state(connection, state)
            # The brokers' reports may stem from a backup. Read replicas wait until the leaders have
            # reported again.
            await connection.execute(update(kafka_broker).values(revision=None))
            await connection.execute(kafka_partition.delete())
            await record_rebuild(connection)

        await self._database.write(work)


def with_position(change: str) -> DriverStatement:
    """Builds a statement for `advance` that commits a change together with its position, or neither.

    `change` is SQL that defines common table expressions. One of them, `changed`, must have one row
    if the change was made, and none otherwise. The SQL must wait for no lock, and must do nothing
    unless the expression `may_change`, which this function supplies, has a row.
    """
    position = _ADD.format(f"greatest({_NOW}, newest + 1), version FROM may_change, changed")
    return DriverStatement(
        f"""
WITH alone AS MATERIALIZED (SELECT newest_position_alone() AS newest, version FROM cluster WHERE {_MAY_ADVANCE}),
may_change AS (SELECT * FROM alone WHERE newest IS NOT NULL), {change}, {position}""",
        replan_runs=REPLAN_RUNS,
    )


async def advance(
    database: Database,
    statement: DriverStatement,
    values: Mapping[str, object],
    writer: str,
    after: DatabasePosition | None,
) -> DatabasePosition | None:
    """Runs a statement that adds a position for `writer`, and returns that position.

    Returns None if the statement added none, as when the database is outdated or lacks the position
    `after`.
    """
    values = {**values, "writer": writer, **_seen(after)}
    if not (
        rows := await database.write_once(lambda connection: statement.rows(connection, values))
    ):
        return None
    [(number, cluster_id)] = rows
    return DatabasePosition(number=number, writer=writer, cluster=cluster_digest(cluster_id))


async def mark_outdated(changes: ClusterTransaction, state: RecoveryState) -> None:
    """Marks the database as outdated, which stops the cluster until a rebuild.

    Some replicas of the service may ignore the mark. To make those harmless, this function also
    suspends the clients' access and pauses every topic's expiration.
    """
    if state.outdated:
        return
    state.outdated = True
    await save_state(changes.connection, state)
    await advance_access(changes.connection, suspended=True)
    paused = update(topic).values(
        configs=topic.c.configs.concat({EXPIRATION_PAUSED: "true"}), paused_by_restore=False
    )
    changes.topic_ids.update(await changes.connection.scalars(paused.returning(topic.c.topic_id)))
    await changes.finish(force=True)


async def record_rebuild(connection: AsyncConnection) -> None:
    """Accepts every earlier position from now on: the rebuild has replaced what was lost."""
    await connection.execute(_RECORD_REBUILD)
    await connection.execute(_ADMIT)


async def unconfirmed_epochs(connection: AsyncConnection) -> frozenset[tuple[int, int]]:
    """Returns the WAL epochs that a repeated rebuild may need, as ranges of first and last epoch.

    While a coordinated topic awaits the confirmation of the last rebuild, they are all epochs up to
    that rebuild. Otherwise there are none.
    """
    return frozenset((0, last) for last in await connection.scalars(_UNCONFIRMED_EPOCH))


def _seen(position: DatabasePosition | None) -> dict[str, str | int]:
    if position is None:
        return {"seen_writer": "", "seen_number": 0}
    return {"seen_writer": position.writer, "seen_number": position.number}
