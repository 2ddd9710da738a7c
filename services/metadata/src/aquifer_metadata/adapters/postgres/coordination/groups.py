"""Stores the offsets of consumer groups.

A rebuild restores offsets from the cluster manifest in the bucket, and so undoes later commits.
Undoing an offset that only rose repeats records, but undoing a first or a lower offset makes the
group skip some. Such an offset is *marked* in the column `awaited_sequence` until it is *secured*,
which means that no rebuild would undo it. The mark is first 0, and then the number of the manifest
export that will have the offset.
"""

import json
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple, Protocol

from aquifer_core.cluster_metadata.offset_expiry import DueOffsets, OffsetExpiry
from aquifer_core.cluster_metadata.topology import Coordination, GroupOffset, TopicPartition
from sqlalchemy import ColumnElement, TextClause, bindparam, delete, select, text, tuple_
from sqlalchemy.dialects.postgresql import ARRAY
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.client_text import from_stored_text, to_stored_text
from aquifer_metadata.adapters.postgres.cluster.rows import names_one_of
from aquifer_metadata.adapters.postgres.coordination import offset_expiry
from aquifer_metadata.adapters.postgres.coordination.fencing import (
    FencedBatches,
    check_coordination,
)
from aquifer_metadata.adapters.postgres.coordination.group_rewind import without_lost_records
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.driver_statement import DriverStatement
from aquifer_metadata.adapters.postgres.recovery.awaited import NEXT_EXPORT
from aquifer_metadata.adapters.postgres.tables import group_offset, topic, topic_partition

_VALUES = ("offset", "leader_epoch", "metadata", "commit_timestamp_ms", "retention_ms")
_REPLACED = (*_VALUES, "topic_id", "retained_from_ms")
_COLUMNS = ("group_id", "topic", "partition", *_REPLACED)
_NAMES = ", ".join(f'"{name}"' for name in _COLUMNS)
# One statement for all rows, because each statement fires the triggers that mark changes. A rebuild
# that undoes an offset which only rises makes its group repeat records. One that undoes any other
# makes the group skip some.
_COMMIT = DriverStatement(f"""
WITH stored AS (
  INSERT INTO group_offset AS o ({_NAMES}, awaited_sequence)
  SELECT {_NAMES}, 0
  FROM json_populate_recordset(NULL::group_offset, CAST(%(rows)s AS json))
  ON CONFLICT (group_id, topic, partition) DO UPDATE SET
    {", ".join(f'"{name}" = excluded."{name}"' for name in _REPLACED)},
    awaited_sequence = CASE
      WHEN o.awaited_sequence = 0
        OR excluded."offset" < o."offset"
        OR (o."offset" < 0 AND excluded."offset" >= 0)
        OR o.topic_id <> excluded.topic_id
        THEN 0
      WHEN o.awaited_sequence > coalesce((SELECT stored_sequence FROM awaited_manifest), 0)
        THEN o.awaited_sequence
    END
  RETURNING group_id, topic, partition, awaited_sequence)
SELECT group_id, topic, partition
FROM stored
WHERE awaited_sequence IS NOT NULL
""")
_KEY = ("group_id", "topic", "partition", "offset")


def _marking(value: str, condition: str) -> TextClause:
    """Returns a statement that sets the mark (`awaited_sequence`) of offsets to the SQL `value`.

    The statement's parameters are one array for each name in `_KEY`. It changes a row only if the
    row still has that offset, and its mark meets the SQL `condition`, such as "= 0". It skips a row
    that is locked, or has changed since the statement began.
    """
    return text(f"""
        UPDATE group_offset
        SET awaited_sequence = {value}
        WHERE ctid = ANY (ARRAY(
          SELECT o.ctid
          FROM group_offset o
          JOIN unnest({", ".join(f":{name}" for name in _KEY)}) n (group_id, topic, partition, "offset")
            USING (group_id, topic, partition, "offset")
          WHERE awaited_sequence {condition}
          FOR UPDATE OF o SKIP LOCKED))
    """).bindparams(*(bindparam(name, type_=ARRAY(group_offset.c[name].type)) for name in _KEY))


# The commit cannot take this number itself, because an export may begin before the commit has ended.
_AWAITED = _marking(NEXT_EXPORT, "= 0")
_SECURED = _marking("NULL", "IS NOT NULL")
_RESUMED_AT = (
    select(topic_partition.c.resumed_at)
    .join(topic, topic.c.topic_id == topic_partition.c.topic_id)
    .where(
        topic.c.name == group_offset.c.topic,
        topic_partition.c.partition == group_offset.c.partition,
    )
    .label("resumed_at")
)


class Exposure(Protocol):
    """Says whether a rebuild could undo a group's position, and waits until none can.

    `AwaitedManifests` implements it.
    """

    async def is_exposed(self) -> bool:
        """Returns whether the loss of the database's machine could undo the commits so far."""

    async def secure_position(self) -> None:
        """Returns once no rebuild would undo what is committed."""


class _Commit(NamedTuple):
    group_id: str
    offsets: Sequence[GroupOffset]

    @property
    def keys(self) -> list[tuple[str, str, int]]:
        return [(self.group_id, value.topic, value.partition) for value in self.offsets]


class SqlGroupStore:
    """Implements `GroupStore`."""

    def __init__(self, database: Database, exposure: Exposure | None = None) -> None:
        self._exposure = exposure  # None: commits do not wait until their offsets are secured.
        self._database = database
        self._due = offset_expiry.DueOffsetFinder(database)
        self._commits = FencedBatches(database, _store_commits)
        # The first sets marks of 0 to the number of the next export, and the second clears marks.
        self._mark_awaited = FencedBatches(database, partial(_mark, _AWAITED))
        self._mark_secured = FencedBatches(database, partial(_mark, _SECURED))

    async def commit(
        self,
        group_id: str,
        offsets: Sequence[GroupOffset],
        coordinator: Coordination | None = None,
        *,
        may_wait: bool = True,
    ) -> bool:
        """Stores a group's offsets atomically, and returns whether the commit may be acknowledged.

        A group's first offset in a partition, or one below the stored offset, is marked and must
        be secured first. With `may_wait`, this call waits for that. Without it, the call returns
        False if a rebuild could undo the offset, and the caller must repeat the commit.

        The mark stays until the offset is secured, so a repeated commit is not acknowledged early.
        The mark names the manifest export that will have the offset. Once that export is stored, a
        repeated commit succeeds without waiting for another, however slow exports are.
        """
        commit, rows = _Commit(group_id, offsets), len(offsets)
        has_marked_offset = offsets and await self._commits.write(commit, coordinator, rows=rows)
        if has_marked_offset and self._exposure:
            if may_wait:
                await self._mark_awaited.write(commit, None, rows=rows)
                await self._exposure.secure_position()
            elif await self._exposure.is_exposed():
                return False
            await self._mark_secured.write(commit, None, rows=rows)
        return True

    async def fetch(
        self,
        group_id: str,
        partitions: Sequence[TopicPartition],
        after: TopicPartition | None = None,
        limit: int | None = None,
    ) -> Sequence[GroupOffset]:
        """Returns a page of a group's offsets in `partitions`, or in all partitions if none are named.

        They are sorted by topic and partition. An offset that refers to lost records is lowered to
        where its log resumed.
        """
        query = select(group_offset, _RESUMED_AT).where(
            group_offset.c.group_id == group_id, ~offset_expiry.IS_OF_DELETED_TOPIC
        )
        if partitions:
            query = query.where(_named(partitions))
        key = (group_offset.c.topic, group_offset.c.partition)
        if after is not None:
            query = query.where(tuple_(*key) > (after.topic, after.partition))
        query = query.order_by(*key).limit(limit)
        return [
            without_lost_records(
                GroupOffset(
                    topic=row.topic,
                    partition=row.partition,
                    offset=row.offset,
                    leader_epoch=row.leader_epoch,
                    metadata=row.metadata,
                    commit_timestamp_ms=row.commit_timestamp_ms,
                    retention_ms=row.retention_ms,
                ),
                row.resumed_at or (),
            )
            for row in await self._database.rows(query)
        ]

    async def delete(
        self,
        group_id: str,
        partitions: Sequence[TopicPartition],
        coordinator: Coordination | None = None,
    ) -> None:
        """Deletes a group's offsets in `partitions`, or all its offsets if none are named."""
        statement = delete(group_offset).where(group_offset.c.group_id == group_id)
        if partitions:
            statement = statement.where(_named(partitions))

        async def work(connection: AsyncConnection) -> None:
            await connection.execute(statement)
            await check_coordination(connection, coordinator)

        await self._database.write(work)

    async def due(
        self,
        expiry_time_ms: int,
        retention_ms: int,
        after: DueOffsets | None = None,
        limit: int | None = None,
    ) -> Sequence[DueOffsets]:
        return await self._due.find(expiry_time_ms, retention_ms, after, limit)

    async def expire(
        self, group_id: str, expiry: OffsetExpiry, coordinator: Coordination | None = None
    ) -> int:
        """Deletes a group's expired offsets, and returns how many it deleted."""

        async def work(connection: AsyncConnection) -> int:
            deleted = await offset_expiry.expire(connection, group_id, expiry)
            await check_coordination(connection, coordinator)
            return deleted

        return await self._database.write(work)

    async def group_ids(
        self, after: str = "", limit: int | None = None, topic: str = ""
    ) -> Sequence[str]:
        """Returns a page of the ids of the groups that have offsets, in `topic` if that is given."""
        group_id = group_offset.c.group_id
        query = select(group_id).distinct().order_by(group_id).limit(limit)
        if after:
            query = query.where(group_id > after)
        if topic:
            query = query.where(group_offset.c.topic == topic)
        return [row.group_id for row in await self._database.rows(query)]


def _named(partitions: Sequence[TopicPartition]) -> ColumnElement[bool]:
    return names_one_of(group_offset.c.topic, group_offset.c.partition, partitions)


async def _store_commits(connection: AsyncConnection, commits: Sequence[_Commit]) -> list[bool]:
    """Stores the offsets of several commits, and returns whether each commit has a marked offset.

    The last commit of a partition wins. The rows are written in a fixed order, to avoid deadlocks.
    """
    latest = {
        (commit.group_id, value.topic, value.partition): value
        for commit in commits
        for value in commit.offsets
    }
    rows = [
        _row(group_id, latest[group_id, name, number]) for group_id, name, number in sorted(latest)
    ]
    marked_rows = await _COMMIT.rows(connection, {"rows": json.dumps(rows, ensure_ascii=False)})
    marked_keys = {
        (from_stored_text(group_id), name, number) for group_id, name, number in marked_rows
    }
    return [bool(marked_keys) and not marked_keys.isdisjoint(commit.keys) for commit in commits]


def _row(group_id: str, value: GroupOffset) -> dict[str, object]:
    return {name: getattr(value, name) for name in ("topic", "partition", *_VALUES)} | {
        "group_id": to_stored_text(group_id),
        "metadata": to_stored_text(value.metadata),
        "topic_id": value.topic_id.raw.hex() if value.topic_id else None,
        # Retention starts with the commit only if the broker sent a topic id. Brokers that send
        # none do not store their classic groups, so retention starts at the group's next expiry.
        "retained_from_ms": value.commit_timestamp_ms if value.topic_id else None,
    }


async def _mark(
    statement: TextClause, connection: AsyncConnection, commits: Sequence[_Commit]
) -> list[None]:
    """Runs a statement from `_marking` on the commits' offsets, and returns None for each commit."""
    rows = [
        (commit.group_id, value.topic, value.partition, value.offset)
        for commit in commits
        for value in commit.offsets
    ]
    columns = map(list, zip(*rows, strict=True))
    await connection.execute(statement, dict(zip(_KEY, columns, strict=True)))
    return [None] * len(commits)
