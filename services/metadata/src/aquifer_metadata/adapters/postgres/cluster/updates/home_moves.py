"""Rebalances the leaders ("homes") of coordinated partitions.

Most partitions are *plain*: balancing needs only their home. So homes are read as one array for
each topic, and one statement moves thousands. The rare *unusual* partitions have further state,
such as a reassignment or offline replicas, and are loaded and written whole.
"""

import uuid
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.topology import NO_LEADER, BrokerInfo, PartitionInfo
from aquifer_core.config.linked import LINKED
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.change_log import ClusterTransaction
from aquifer_metadata.adapters.postgres.cluster.rows import (
    PartitionKey,
    has_homes,
    has_id_of,
    load_brokers,
    load_election_configs,
    load_named_partitions,
    update_partitions,
)
from aquifer_metadata.adapters.postgres.engine.driver_statement import DriverStatement
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.engine.transaction_slices import TransactionSlices
from aquifer_metadata.adapters.postgres.hosted_topics import HOSTED, hosted_topic
from aquifer_metadata.domain.partitions import homes
from aquifer_metadata.domain.partitions.routing import Routing

_TOPICS_PER_STEP: Final = 500
_MOVES_PER_STEP: Final = 5_000
_IS_PLAIN: Final = f"""isr = replicas AND (leader = {NO_LEADER} OR replicas = ARRAY[leader]) AND NOT leader_recovering
  AND log_ends = '{{}}' AND target_replicas || original_replicas || offline_replicas || last_known_isr = '{{}}'"""


class _HomesRow(NamedTuple):
    """A topic's `homes` in the order of `numbers`, and the partitions that are not plain."""

    topic_id: uuid.UUID
    name: str
    numbers: Sequence[int]
    homes: Sequence[int]
    unusual: Sequence[int]


_HOMES: Final = Query(
    _HomesRow,
    text(f"""
    SELECT topic_id, name,
      coalesce(numbers, '{{}}') AS numbers,
      coalesce(homes, '{{}}') AS homes,
      coalesce(unusual, '{{}}') AS unusual
    FROM (
        SELECT topic_id, name
        FROM {HOSTED} t
        WHERE (CAST(:after AS uuid) IS NULL OR topic_id > :after)
          AND (
            EXISTS (SELECT FROM read_replica)
            OR configs ? '{LINKED}'
            OR (SELECT true FROM coordinated_log l WHERE l.topic_id = t.topic_id LIMIT 1))
        ORDER BY topic_id LIMIT {_TOPICS_PER_STEP}) t,
      LATERAL (
        SELECT array_agg(partition ORDER BY partition) AS numbers,
          array_agg(leader ORDER BY partition) AS homes,
          array_agg(partition) FILTER (WHERE NOT ({_IS_PLAIN})) AS unusual
        FROM topic_partition p
        WHERE p.topic_id = t.topic_id) partitions
    ORDER BY topic_id
    """),
)
# This is what `Rehoming.moved` and `Routing.coordinated` do to a plain partition, if they change it.
_REPLICAS: Final = f"CASE WHEN home = {NO_LEADER} THEN replicas ELSE ARRAY[home] END"
_MOVE: Final = DriverStatement(f"""
UPDATE topic_partition p
SET leader = home,
  replicas = {_REPLICAS},
  isr = {_REPLICAS},
  leader_epoch = leader_epoch + 1,
  partition_epoch = partition_epoch + 1
FROM unnest(CAST(%(topic_ids)b AS uuid[]), CAST(%(numbers)b AS int[]), CAST(%(homes)b AS int[]))
  m (topic_id, partition, home)
WHERE (p.topic_id, p.partition) = (m.topic_id, m.partition)
RETURNING NULL
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class _Topic:
    """The homes of a topic, in the order of `numbers`, and the whole state of its partitions that are not plain."""

    topic_id: uuid.UUID
    name: str
    numbers: Sequence[int]
    homes: Sequence[int]
    unusual: dict[int, PartitionInfo]


async def move_homes(
    changes: ClusterTransaction,
    *,
    registered: Collection[int] = (),
    brokers_before: Sequence[BrokerInfo] | None = None,
) -> None:
    """Spreads the coordinated partitions over the brokers that can serve now, and stores the moves.

    It first balances all homes in memory. It then finds the partitions that change, and writes the
    plain ones in bulk and the unusual ones whole.

    Args:
        registered: Brokers that have just registered. Their partitions get a new leader epoch even
            if they keep their home.
        brokers_before: The brokers before this transaction, if it changed them.
    """
    connection = changes.connection
    if not (topics := await _load_homes(connection)):
        return
    brokers = await load_brokers(connection)
    routing = Routing(brokers if brokers_before is None else brokers_before, brokers)
    unusual = (state for stored in topics for state in stored.unusual.values())
    rehoming = homes.Rehoming(homes.candidates(brokers), unusual, registered=registered)
    balanced = [list(stored.homes) for stored in topics]  # for each topic, its partitions' homes
    slices = TransactionSlices(connection)
    for _ in rehoming.balance(balanced):  # changes `balanced` in place, and yields between steps
        await slices.pause()
    plain_moves: list[tuple[uuid.UUID, int, int]] = []
    unusual_changes: dict[PartitionKey, PartitionInfo] = {}
    for stored, new_homes in zip(topics, balanced, strict=True):
        for number, old_home, new_home in zip(stored.numbers, stored.homes, new_homes, strict=True):
            if (before := stored.unusual.get(number)) is not None:
                after = routing.coordinated(stored.name, before, rehoming.moved(before, new_home))
                if after is not before:
                    unusual_changes[stored.topic_id, number] = after
            elif (
                new_home != old_home
                or new_home in registered
                or routing.reroutes(stored.name, number, new_home)
            ):
                # The leader epoch must rise if the home changes, if the home is a new process, or
                # if the clients in some zone are sent to another broker. A move raises it.
                plain_moves.append((stored.topic_id, number, new_home))
            await slices.pause()
    await _store_plain_moves(changes, plain_moves)
    await update_partitions(connection, unusual_changes.items())
    changes.note_partitions(unusual_changes)


async def _store_plain_moves(
    changes: ClusterTransaction, moves: Sequence[tuple[uuid.UUID, int, int]]
) -> None:
    """Moves plain partitions, each given as its topic id, its number and its new home."""
    for first in range(0, len(moves), _MOVES_PER_STEP):
        topic_ids, numbers, targets = zip(*moves[first : first + _MOVES_PER_STEP], strict=True)
        values = {"topic_ids": list(topic_ids), "numbers": list(numbers), "homes": list(targets)}
        await _MOVE.rows(changes.connection, values)
        changes.note_partitions(zip(topic_ids, numbers, strict=True))


async def _load_homes(connection: AsyncConnection) -> list[_Topic]:
    """Loads the homes and the unusual partitions of every topic that has homes, page by page."""
    topics: list[_Topic] = []
    after: uuid.UUID | None = None
    while rows := await _HOMES.rows(connection, {"after": after}):
        configs = await load_election_configs(
            connection, has_id_of(hosted_topic.c.topic_id, (row.topic_id for row in rows))
        )
        unusual = await load_named_partitions(
            connection, {row.topic_id: row.unusual for row in rows}
        )
        topics += (
            _Topic(
                topic_id=row.topic_id,
                name=row.name,
                numbers=row.numbers,
                homes=row.homes,
                unusual={state.partition: state for state in unusual.get(row.topic_id, ())},
            )
            for row in rows
            if has_homes(configs[row.topic_id])
        )
        if len(rows) < _TOPICS_PER_STEP:
            break
        after = rows[-1].topic_id
    return topics
