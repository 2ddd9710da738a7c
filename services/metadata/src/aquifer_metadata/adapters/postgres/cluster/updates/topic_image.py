"""Keeps the topics of the latest snapshot, so that the next one loads only the rows that have changed.

A row is recognised by the transaction that wrote it (`xmin`, its *writer*), not by the log of
changes. A snapshot is therefore always what the database holds, even after a restore, an edit by
hand, or a switch to another cluster's database.

A topic's *stamp* names the writers of its rows. The *digest* sums up the writers of all topics'
rows. Both are comparable only within one *origin*: a run of the PostgreSQL server and a cluster id.
"""

import uuid
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.topology import ClusterUpdate, TopicInfo
from aquifer_core.concurrency.time_slices import TimeSlices
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.change_log import SERVER_RUN
from aquifer_metadata.adapters.postgres.cluster.rows import (
    has_id_of,
    load_bare_topics,
    load_named_partitions,
)
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.hosted_topics import IS_HIDDEN, hosted_topic

_TOPICS_PER_STEP: Final = 200
_WRITER: Final = "CAST(CAST(xmin AS text) AS bigint)"
_DIGEST: Final = f"concat(count(*), '/', sum(hashint8extended({_WRITER}, 0)))"
# Transaction ids repeat only in another run of the server.
_SUMMARY: Final = text(f"""
SELECT concat({SERVER_RUN}, (SELECT cluster_id FROM cluster)),
  concat_ws(
    ' ',
    (SELECT {_DIGEST} FROM topic),
    (SELECT {_DIGEST} FROM deleted_topic),
    (SELECT {_DIGEST} FROM topic_partition),
    (SELECT {_DIGEST} FROM offset_gap))
""")


class _Stamp(NamedTuple):
    """The transactions that wrote a topic's rows.

    Attributes:
        own: Identifies the writers of the topic's own row (its configs) and of its gaps.
        numbers: The topic's partition numbers.
        writers: The writer of each partition, in the order of `numbers`.
    """

    own: str
    numbers: Sequence[int]
    writers: Sequence[int]

    def changed_since(self, before: _Stamp) -> Sequence[int]:
        """The partitions to load again."""
        if self.numbers != before.numbers:
            return self.numbers
        writers = zip(self.numbers, self.writers, before.writers, strict=True)
        return [number for number, writer, earlier in writers if writer != earlier]


_UNKNOWN: Final = _Stamp("", (), ())


class _StampRow(NamedTuple):
    """A topic's stamp. `place` is its name or id, whichever its listing is sorted by."""

    topic_id: uuid.UUID
    place: str | uuid.UUID
    stamp: _Stamp


def _stamps(table: str, key: str) -> Query[_StampRow]:
    """Returns the query for a page of topics' stamps, after `:after` in the order of column `key`.

    `table` is the table's name, followed by SQL that ends where a condition can follow.
    """
    return Query(
        _StampRow,
        text(f"""
        SELECT topic_id, place,
          concat({_WRITER}, ' ', (SELECT {_DIGEST} FROM offset_gap g WHERE g.topic_id = t.topic_id))
            AS own,
          coalesce(numbers, '{{}}') AS numbers,
          coalesce(writers, '{{}}') AS writers
        FROM (
            SELECT topic_id, {key} AS place, xmin
            FROM {table} {key} > :after
            ORDER BY place LIMIT {_TOPICS_PER_STEP}) t,
          LATERAL (
            SELECT array_agg(partition ORDER BY partition) AS numbers,
              array_agg({_WRITER} ORDER BY partition) AS writers
            FROM topic_partition p
            WHERE p.topic_id = t.topic_id) partitions
        ORDER BY place
    """),
    )


# The queries of visible and of hidden topics, each with a key below all others to start from.
_LISTINGS: Final = (
    (_stamps("topic WHERE", "name"), ""),
    (_stamps(f"deleted_topic WHERE {IS_HIDDEN} AND", "topic_id"), uuid.UUID(int=0)),
)


class TopicImage:
    """All topics, as last read. A topic that has not changed stays the same object."""

    def __init__(self) -> None:
        self._origin = self._digest = ""
        # The last result of `load`: visible topics sorted by name, and hidden ones sorted by id.
        self._sorted = ClusterUpdate(version=0)
        self._topics: dict[uuid.UUID, TopicInfo] = {}
        self._stamps: dict[uuid.UUID, _Stamp] = {}

    async def load(self, connection: AsyncConnection) -> ClusterUpdate:
        """Returns the topics that a snapshot transaction sees, reading only what has changed.

        Calls must not overlap. An interrupted call keeps what it has read, so the next one has less
        to do.
        """
        origin, digest = (await connection.execute(_SUMMARY)).one()
        if (origin, digest) == (self._origin, self._digest):
            return self._sorted
        if origin != self._origin:
            self._topics, self._stamps = {}, {}
        # The digest stays empty until the end, so that an interrupted call is not taken as complete.
        self._origin, self._digest = origin, ""
        # `_list` also reloads the changed topics into `_topics`.
        visible_ids, hidden_ids = [await self._list(connection, *listing) for listing in _LISTINGS]
        present_ids = visible_ids + hidden_ids
        for topic_id in self._topics.keys() - set(present_ids):
            del self._topics[topic_id], self._stamps[topic_id]
        present_topics = [self._topics[topic_id] for topic_id in present_ids]
        self._sorted = self._sorted.with_hosted(present_topics)
        self._digest = digest
        return self._sorted

    async def _list(
        self, connection: AsyncConnection, query: Query[_StampRow], after: object
    ) -> list[uuid.UUID]:
        """Pages through a query of stamps, reloads the changed topics, and returns all ids in order."""
        present: list[uuid.UUID] = []
        while rows := await query.rows(connection, {"after": after}):
            stamps = {row.topic_id: row.stamp for row in rows}
            present += stamps
            await self._update(
                connection,
                {key: stamp for key, stamp in stamps.items() if stamp != self._stamps.get(key)},
            )
            after = rows[-1].place
        return present

    async def _update(
        self, connection: AsyncConnection, stamps: Mapping[uuid.UUID, _Stamp]
    ) -> None:
        """Reloads the changed parts of the topics whose new `stamps` differ from the remembered ones.

        A stamp's `own` part covers the topic's configs and gaps, which are read only if that part
        has changed. A partition is read only if its writer has changed. If the topic has gained or
        lost partitions, all its partitions are read.
        """
        old_stamps = {topic_id: self._stamps.get(topic_id, _UNKNOWN) for topic_id in stamps}
        rewritten = [
            topic_id for topic_id in stamps if stamps[topic_id].own != old_stamps[topic_id].own
        ]
        reloaded_topics = {}
        if rewritten:
            is_rewritten = has_id_of(hosted_topic.c.topic_id, rewritten)
            reloaded_topics = await load_bare_topics(connection, is_rewritten, among=hosted_topic)
        reloaded_partitions = await load_named_partitions(
            connection,
            {
                topic_id: stamps[topic_id].changed_since(old_stamps[topic_id])
                for topic_id in sorted(stamps)
            },
        )
        slices = TimeSlices()
        for topic_id, stamp in stamps.items():
            cached = self._topics.get(topic_id)
            has_same_partitions = stamp.numbers == old_stamps[topic_id].numbers
            kept_partitions = cached.partitions if cached and has_same_partitions else ()
            latest = reloaded_topics.get(topic_id) or self._topics[topic_id]
            updated = replace(latest, partitions=kept_partitions)
            self._topics[topic_id] = updated.with_partitions(reloaded_partitions.get(topic_id, ()))
            self._stamps[topic_id] = stamp
            await slices.pause()
