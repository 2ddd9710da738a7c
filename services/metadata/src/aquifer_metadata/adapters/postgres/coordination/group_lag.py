"""Sums the lag of groups in PostgreSQL, so that no row per group and partition leaves it.

A call reads only its broker's partitions and their positions, by index, so one call from every
broker costs the same in total for any number of brokers. OFFSET 0 keeps each subquery a probe for
one partition; as a join, it could become a scan of the table.
"""

import asyncio
import hashlib
import heapq
import time
import uuid
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.lag import EndOffsets, GroupLag, LagKind, LagSummary
from aquifer_core.ids import KafkaUuid
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.client_text import ClientText
from aquifer_metadata.adapters.postgres.cluster.rows import from_uuid, to_uuid
from aquifer_metadata.adapters.postgres.engine.change_marks import Subject, changes_since
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.query import Query

_PARTITION_LAGS: Final = {
    # The position is the one that OffsetFetch returns: see `without_lost_records`.
    LagKind.CONSUMER: """
        SELECT group_id, led.topic_id,
          end_offset - CASE
            WHEN resumed_at = '[]' OR leader_epoch < 0 THEN "offset"
            ELSE least(
              "offset",
              (SELECT min(CAST(resumed ->> 1 AS bigint))
               FROM jsonb_array_elements(resumed_at) resumed
               WHERE CAST(resumed ->> 0 AS int) > leader_epoch))
          END AS lag
        FROM led,
          LATERAL (
            SELECT *
            FROM group_offset
            WHERE topic = led.topic AND partition = led.partition OFFSET 0) group_offset
        WHERE "offset" >= 0 AND coalesce(group_offset.topic_id, led.topic_id) = led.topic_id
    """,
    # As in DescribeShareGroupOffsets. A range is a `DeliveryRange`.
    LagKind.SHARE: """
        SELECT group_id, led.topic_id,
          end_offset - start_offset - (
            SELECT coalesce(sum(CAST(span ->> 1 AS bigint) - CAST(span ->> 0 AS bigint) + 1), 0)
            FROM jsonb_array_elements(ranges) span
            WHERE CAST(span ->> 3 AS boolean)) AS lag
        FROM led,
          LATERAL (
            SELECT *
            FROM share_state
            WHERE topic_id = led.topic_id AND partition = led.partition OFFSET 0) share_state
        WHERE start_offset >= 0
    """,
}
# With outdated statistics, or a plan kept from when a table was small, each probe may scan the table.
# Compiling the statement would take longer than running it.
_PLANNER: Final = text("""
SELECT set_config('enable_seqscan', 'off', true), set_config('plan_cache_mode', 'force_custom_plan', true),
  set_config('jit', 'off', true)
""")


class _LagRow(NamedTuple):
    """A group's lag in a topic, and the number and the sum of all groups' lags in it."""

    group_id: str
    topic_id: KafkaUuid
    lag: Decimal
    total_count: int
    total_lag: Decimal


_QUERIES: Final = {
    kind: Query(
        _LagRow,
        text(f"""
        WITH led AS MATERIALIZED (
          SELECT ends.*, (SELECT name FROM topic WHERE topic_id = ends.topic_id) AS topic, resumed_at
          FROM unnest(CAST(:topic_ids AS uuid[]), CAST(:partitions AS int[]), CAST(:end_offsets AS bigint[]))
              ends (topic_id, partition, end_offset),
            LATERAL (
              SELECT leader, resumed_at
              FROM topic_partition
              WHERE topic_id = ends.topic_id AND partition = ends.partition OFFSET 0) p
          WHERE leader = :broker_id),
        summed AS (
          SELECT group_id, topic_id, sum(greatest(lag, 0)) AS lag
          FROM ({lags}) lags
          GROUP BY group_id, topic_id)
        SELECT group_id, topic_id, lag, total_count, total_lag
        FROM (
          SELECT *, count(*) OVER topic AS total_count, sum(lag) OVER topic AS total_lag,
            row_number() OVER (topic ORDER BY lag DESC, group_id) AS rank
          FROM summed
          WINDOW topic AS (PARTITION BY topic_id)) ranked
        WHERE rank <= :limit
    """).columns(group_id=ClientText),
    )
    for kind, lags in _PARTITION_LAGS.items()
}
_CONSUMED: Final = {
    kind: text(f"""
SELECT topic_id FROM topic, LATERAL (SELECT FROM {positions} LIMIT 1) found
WHERE topic_id = ANY(CAST(:topic_ids AS uuid[]))
""")
    for kind, positions in (
        (LagKind.CONSUMER, "group_offset WHERE group_offset.topic = topic.name"),
        (LagKind.SHARE, "share_state WHERE share_state.topic_id = topic.topic_id"),
    )
}
_IDS: Final = text("SELECT topic_id FROM topic WHERE name = ANY(:names)")
_SUBJECTS: Final = (Subject.TOPIC, Subject.OFFSETS, Subject.SHARE)
_IDLE_S: Final = 60.0


class _TopicLags(NamedTuple):
    """The largest lags in one topic's partitions on a broker, and the number and sum of all.

    `ends` is a digest of their end offsets.
    """

    ends: bytes
    largest: Sequence[GroupLag] = ()
    total_count: int = 0
    total_lag: int = 0


@dataclass(slots=True)
class _Caller:
    """A caller's last result by topic, and the topics that have changed since that call began."""

    called_s: float
    topics: Mapping[KafkaUuid, _TopicLags] = field(default_factory=dict)
    changed: set[KafkaUuid] = field(default_factory=set)


class SqlGroupLagStore:
    """Implements `GroupLagStore`.

    It caches the last result of each *caller* (a broker that asks for one kind of lag with one
    limit), and sums a topic again only if its end offsets, positions or leaders have changed. It
    learns of changes in the database from *change marks*, which it reads from a cursor on.
    """

    def __init__(self, database: Database) -> None:
        self._database = database
        self._turn = asyncio.Lock()
        self._cursor = ""
        self._callers: dict[tuple[LagKind, int, int], _Caller] = {}

    async def consumed_topics(
        self, kind: LagKind, topic_ids: Sequence[KafkaUuid]
    ) -> list[KafkaUuid]:
        """Returns the topics among `topic_ids` in which some group has a position."""
        values = {"topic_ids": list(map(to_uuid, topic_ids))}

        async def work(connection: AsyncConnection) -> list[KafkaUuid]:
            await connection.execute(_PLANNER)
            return list(map(from_uuid, await connection.scalars(_CONSUMED[kind], values)))

        return await self._database.snapshot(work)

    async def summarize(
        self, kind: LagKind, broker_id: int, ends: EndOffsets, limit: int
    ) -> LagSummary:
        """Returns the `limit` largest group lags in the partitions of `ends` that the broker leads.

        `ends` has the log end offsets by topic and partition. Only the topics that have changed
        since the caller's last call are queried.
        """
        if not ends:
            return LagSummary()
        async with self._turn:
            await self._database.snapshot(self._note_changes)
            # `this_call` is registered before the query, to collect the changes made meanwhile.
            last_call = self._callers.get((kind, broker_id, limit)) or _Caller(called_s=0)
            this_call = self._callers[kind, broker_id, limit] = _Caller(time.monotonic())
        topics = {}  # topic id -> its lags
        outdated = {}  # the part of `ends` that must be queried
        for topic_id, offsets in ends.items():
            digest = hashlib.sha256(repr(offsets).encode()).digest()
            cached = last_call.topics.get(topic_id)
            if cached and cached.ends == digest and topic_id not in last_call.changed:
                topics[topic_id] = cached
            else:
                topics[topic_id] = _TopicLags(ends=digest)  # stays empty if no group reads it
                outdated[topic_id] = offsets
        largest = defaultdict[KafkaUuid, list[GroupLag]](list)
        if outdated:
            # Each row has one group's lag in a topic, and repeats that topic's totals.
            for row in await self._sum(kind, broker_id, outdated, limit):
                topic_id = row.topic_id
                largest[topic_id].append(GroupLag(row.group_id, topic_id, int(row.lag)))
                topics[topic_id] = _TopicLags(
                    topics[topic_id].ends, largest[topic_id], row.total_count, int(row.total_lag)
                )
        this_call.topics = topics
        return _summary(topics.values(), limit)

    async def _note_changes(self, connection: AsyncConnection) -> None:
        """Reads the new change marks once, and adds the changed topics to every cached caller.

        Callers that have been idle for long are forgotten. All are forgotten if the marks cannot
        tell what has changed.
        """
        cursor, marks = await changes_since(connection, self._cursor, _SUBJECTS)
        if marks is None:
            self._cursor, self._callers = cursor, {}
            return
        # Marks of topics and of share state carry a topic's id. Marks of offsets carry its name.
        by_id = (*marks.get(Subject.TOPIC, ()), *marks.get(Subject.SHARE, ()))
        ids = {uuid.UUID(mark.topic) for mark in by_id}
        if names := {mark.topic for mark in marks.get(Subject.OFFSETS, ())}:
            ids.update(await connection.scalars(_IDS, {"names": list(names)}))
        changed = set(map(from_uuid, ids))
        oldest_s = time.monotonic() - _IDLE_S
        self._callers = {
            key: caller for key, caller in self._callers.items() if caller.called_s > oldest_s
        }
        for caller in self._callers.values():
            caller.changed |= changed
        self._cursor = cursor

    async def _sum(
        self, kind: LagKind, broker_id: int, ends: EndOffsets, limit: int
    ) -> Sequence[_LagRow]:
        """Queries the `limit` largest group lags of each topic in `ends`, with each topic's totals."""
        values = {
            "topic_ids": [to_uuid(topic_id) for topic_id, offsets in ends.items() for _ in offsets],
            "partitions": [number for offsets in ends.values() for number in offsets],
            "end_offsets": [offset for offsets in ends.values() for offset in offsets.values()],
            "broker_id": broker_id,
            "limit": limit,
        }

        async def work(connection: AsyncConnection) -> Sequence[_LagRow]:
            await connection.execute(_PLANNER)
            return await _QUERIES[kind].rows(connection, values)

        return await self._database.snapshot(work)


def _summary(topics: Collection[_TopicLags], limit: int) -> LagSummary:
    """Returns the `limit` largest lags of all topics, and the sum of the others if there are any."""
    lags = (entry for topic in topics for entry in topic.largest)
    largest = tuple(
        heapq.nsmallest(limit, lags, lambda entry: (-entry.lag, entry.group_id, entry.topic_id.raw))
    )
    lists_all_lags = sum(topic.total_count for topic in topics) == len(largest)
    if lists_all_lags:
        return LagSummary(largest=largest)
    total_lag = sum(topic.total_lag for topic in topics)
    return LagSummary(largest=largest, other_lag=total_lag - sum(entry.lag for entry in largest))
