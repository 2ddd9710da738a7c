"""Finds and deletes the committed offsets of groups that are due to expire.

An offset is *due* once its retention (its own, or else the default) has passed since both its
commit and the start of its retention. An *unstarted* offset has no such start yet, and gets one at
its group's next expiry. A *left-over* offset belongs to a deleted topic.
`aquifer_core.cluster_metadata.offset_expiry` has the values that coordinators exchange with this
module.
"""

import asyncio
from collections.abc import Collection
from typing import Any, Final

from aquifer_core.cluster_metadata.offset_expiry import DueOffsets, OffsetExpiry
from sqlalchemy import (
    BigInteger,
    ColumnElement,
    Select,
    Text,
    and_,
    delete,
    exists,
    false,
    func,
    literal,
    or_,
    select,
    tuple_,
    update,
)
from sqlalchemy.dialects.postgresql import ARRAY
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.client_text import ClientText
from aquifer_metadata.adapters.postgres.cluster.rows import has_text_of
from aquifer_metadata.adapters.postgres.engine.change_marks import Mark, Subject, changes_since
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.read_replica.guards import IS_READ_REPLICA
from aquifer_metadata.adapters.postgres.tables import group_offset, pending_group_offset, topic

_LOOKAHEAD_MS: Final = 3_600_000
_MAX_INT64: Final = 2**63 - 1
_OFFSET: Final = group_offset.c
_PENDING: Final = pending_group_offset.c

IS_OF_DELETED_TOPIC: Final = and_(
    _OFFSET.topic_id.is_not(None), ~exists().where(topic.c.topic_id == _OFFSET.topic_id)
)
"""Deleting a topic deletes its offsets, but a commit that was in flight can arrive afterwards."""

# Offsets of a read replica's topics stay, because a topic may return after its source is rebuilt or
# the pattern is corrected.
_IS_LEFT_OVER: Final = IS_OF_DELETED_TOPIC & ~IS_READ_REPLICA
_IS_UNSTARTED: Final = _OFFSET.retained_from_ms.is_(None)
_HAS_PENDING: Final = exists().where(
    _PENDING.group_id == _OFFSET.group_id,
    _PENDING.partition == _OFFSET.partition,
    _PENDING.topic_id == topic.c.topic_id,
    topic.c.name == _OFFSET.topic,
)


class DueOffsetFinder:
    """Lists the offsets that are due, without scanning all offsets for each call.

    One scan finds the *candidates*: the pairs of group and topic whose offsets can become due
    within an hour. Until then only the candidates are read, and the pairs that change marks show to
    have new commits. All brokers share the scan.
    """

    def __init__(self, database: Database) -> None:
        self._database = database
        self._turn = asyncio.Lock()
        self._cursor = ""
        self._until_ms = self._retention_ms = 0
        self._candidates: set[Mark] = set()

    async def find(
        self, expiry_time_ms: int, retention_ms: int, after: DueOffsets | None, limit: int | None
    ) -> list[DueOffsets]:
        """Returns the due offsets that follow `after`, sorted by group and topic."""
        query = _due_query(expiry_time_ms, retention_ms, after).limit(limit)

        async def work(connection: AsyncConnection) -> list[DueOffsets]:
            await self._refresh(connection, expiry_time_ms, retention_ms)
            if not self._candidates:
                return []
            rows = await connection.execute(query.where(_is_among(self._candidates)))
            return [DueOffsets(**row._asdict()) for row in rows]

        async with self._turn:
            return await self._database.snapshot(work)

    async def _refresh(self, connection: AsyncConnection, time_ms: int, retention_ms: int) -> None:
        """Brings the candidates up to date for an expiry at `time_ms` with this default retention.

        Usually only the pairs of group and topic with new commits are read again. All offsets are
        scanned if `time_ms` is beyond the last scan's lookahead, if `retention_ms` is shorter than
        in that scan, or if the change marks cannot tell what has changed.
        """
        is_covered = time_ms <= self._until_ms and retention_ms >= self._retention_ms
        # An empty cursor gives no marks (None), and so causes a full scan.
        cursor, marks = await changes_since(
            connection, self._cursor if is_covered else "", [Subject.OFFSETS]
        )
        if marks is None:
            until_ms = min(time_ms + _LOOKAHEAD_MS, _MAX_INT64)
            self._candidates = await _keys(connection, _due_query(until_ms, retention_ms, None))
            self._until_ms, self._retention_ms = until_ms, retention_ms
        elif changed := marks.get(Subject.OFFSETS):
            query = _due_query(self._until_ms, self._retention_ms, None).where(_is_among(changed))
            self._candidates = (self._candidates - changed) | await _keys(connection, query)
        self._cursor = cursor


async def _keys(connection: AsyncConnection, query: Select[Any]) -> set[Mark]:
    return {Mark(row.group_id, row.topic) for row in await connection.execute(query)}


def _is_among(keys: Collection[Mark]) -> ColumnElement[bool]:
    """Returns the SQL condition that an offset's group and topic are among `keys`."""
    named = func.unnest(
        literal([key.group_id for key in keys], ARRAY(ClientText)),
        literal([key.topic for key in keys], ARRAY(Text)),
    ).table_valued("group_id", "topic")
    return tuple_(_OFFSET.group_id, _OFFSET.topic).in_(select(named.render_derived()))


def _due_query(expiry_time_ms: int, retention_ms: int, after: DueOffsets | None) -> Select[Any]:
    """Returns the query for each group and topic with an offset that is due, unstarted or left over.

    It selects the fields of `DueOffsets`, sorted by group and topic, starting behind `after`.
    """
    flags = {
        "by_default_retention": _by_default_retention(expiry_time_ms, retention_ms),
        "by_own_retention": _by_own_retention(expiry_time_ms),
        "needs_upkeep": _IS_UNSTARTED | _IS_LEFT_OVER,
    }
    key = (_OFFSET.group_id, _OFFSET.topic)
    query = select(*key, *(func.bool_or(flag).label(name) for name, flag in flags.items()))
    if after is not None:
        query = query.where(tuple_(*key) > (after.group_id, after.topic))
    return query.where(or_(*flags.values())).group_by(*key).order_by(*key)


async def expire(connection: AsyncConnection, group_id: str, expiry: OffsetExpiry) -> int:
    """Deletes a group's expired and left-over offsets, and returns their number.

    It also starts the retention of the group's unstarted offsets.

    A due offset is not deleted while a transaction has a pending offset for the same partition.
    Nor is an offset that is being committed: its row is either locked and skipped, or checked again
    with its new values.
    """
    is_due = or_(
        _by_default_retention(expiry.expiry_time_ms, expiry.retention_ms),
        _by_own_retention(expiry.expiry_time_ms),
    )
    is_expired = and_(has_text_of(_OFFSET.topic, expiry.topics), is_due, ~_HAS_PENDING)
    deleted = await connection.execute(
        delete(group_offset).where(_unlocked(group_id, is_expired | _IS_LEFT_OVER))
    )
    await connection.execute(
        update(group_offset)
        .where(_unlocked(group_id, _IS_UNSTARTED))
        .values(retained_from_ms=expiry.now_ms)
    )
    return deleted.rowcount


def _unlocked(group_id: str, condition: ColumnElement[bool]) -> ColumnElement[bool]:
    """Returns the SQL condition for the group's rows that meet `condition` and are not locked.

    Skipping locked rows keeps expiry from deadlocking with a commit.
    """
    key = (_OFFSET.topic, _OFFSET.partition)
    of_group = _OFFSET.group_id == group_id
    rows = select(*key).where(of_group, condition).with_for_update(skip_locked=True)
    return of_group & tuple_(*key).in_(rows.correlate(None))


def _by_default_retention(expiry_time_ms: int, retention_ms: int | None) -> ColumnElement[bool]:
    if retention_ms is None:
        return false()
    return _OFFSET.retention_ms.is_(None) & _is_from_before(
        literal(expiry_time_ms - retention_ms, BigInteger)
    )


def _by_own_retention(expiry_time_ms: int) -> ColumnElement[bool]:
    return _OFFSET.retention_ms.is_not(None) & _is_from_before(
        literal(expiry_time_ms, BigInteger) - func.greatest(_OFFSET.retention_ms, 0)
    )


def _is_from_before(time_ms: ColumnElement[int]) -> ColumnElement[bool]:
    latest_ms = func.greatest(_OFFSET.commit_timestamp_ms, _OFFSET.retained_from_ms)
    return ~_IS_UNSTARTED & (latest_ms <= time_ms)
