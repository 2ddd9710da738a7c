"""Stores the membership of groups, and the delivery state of share partitions.

A group is a versioned document; version 0 means that it does not exist. A *share partition* is one
partition as one share group reads it. Its leader *claims* it with a `token`, and numbers its writes
with a `sequence`. A row with a start offset of -1 and no claim has no delivery state. It only
records that the partition existed when the group began to read the topic.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple
from uuid import UUID

from aquifer_core.cluster_metadata.groups import DeliveryRange, ShareState, StoredGroup
from aquifer_core.cluster_metadata.topology import Coordination
from aquifer_core.errors import ConcurrentUpdateError
from aquifer_core.ids import KafkaUuid
from sqlalchemy import Insert, bindparam, delete, exists, literal, or_, select, text, tuple_
from sqlalchemy.dialects.postgresql import ARRAY, insert
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.client_text import ClientText
from aquifer_metadata.adapters.postgres.cluster.rows import has_id_of
from aquifer_metadata.adapters.postgres.coordination.fencing import (
    FencedBatches,
    check_coordination,
)
from aquifer_metadata.adapters.postgres.engine.batched_update import BatchedUpdate
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.tables import group_state, share_state, topic_partition

_SHARE = share_state.c
_KEY = ("group_id", "topic_id", "partition")
# The other rows only record that a partition existed when the group began to read its topic.
_IS_USED = or_(_SHARE.start_offset >= 0, _SHARE.token != 0, _SHARE.sequence != 0)
_IDS = bindparam("ids", type_=ARRAY(ClientText))
# It locks a row even if its group is new.
_LOCK = (
    text("""
INSERT INTO group_state AS stored (group_id, version, document) SELECT unnest(:ids), 0, ''
ON CONFLICT (group_id) DO UPDATE SET version = stored.version RETURNING group_id, version
""")
    .bindparams(_IDS)
    .columns(group_state.c.group_id, group_state.c.version)
)
_PUT = text("""
UPDATE group_state stored SET version = given.version, document = given.document
FROM unnest(:ids, CAST(:versions AS bigint[]), CAST(:documents AS text[])) given (group_id, version, document)
WHERE stored.group_id = given.group_id
""").bindparams(_IDS)


class _Put(NamedTuple):
    group_id: str
    group: StoredGroup
    expected_version: int


class _ShareRow(NamedTuple):
    """A row of `share_state`. Each of `ranges` has the fields of a `DeliveryRange`."""

    group_id: str
    topic_id: KafkaUuid
    partition: int
    start_offset: int
    ranges: Sequence[tuple[int, int, int, bool]]
    token: int
    sequence: int


class SqlGroupStateStore:
    """Implements `GroupStateStore`."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._puts = FencedBatches(database, _put_groups)
        self._share_updates = BatchedUpdate(
            database,
            share_state,
            "stored.token = given.token AND stored.sequence <= given.sequence",
        )

    async def group_ids(
        self, after: str = "", limit: int | None = None, sharing: KafkaUuid | None = None
    ) -> list[str]:
        """Returns a page of group ids in order. With `sharing`, only groups with share state in that topic."""
        group_id = _SHARE.group_id if sharing else group_state.c.group_id
        query = select(group_id).order_by(group_id).limit(limit)
        if sharing:
            query = query.distinct().where(_SHARE.topic_id == UUID(bytes=sharing.raw))
        if after:
            query = query.where(group_id > after)
        return [row.group_id for row in await self._database.rows(query)]

    async def get(self, group_id: str) -> StoredGroup:
        query = select(group_state).where(group_state.c.group_id == group_id)
        rows = await self._database.rows(query)
        return StoredGroup(rows[0].version, rows[0].document) if rows else StoredGroup()

    async def put(
        self, group_id: str, group: StoredGroup, expected_version: int, coordination: Coordination
    ) -> None:
        """Replaces a group that is at `expected_version`. Idempotent.

        A `group` of version 0 deletes the stored group and its share state.
        """
        put = _Put(group_id, group, expected_version)
        if group.version:
            await self._puts.write(put, coordination)
            return

        async def work(connection: AsyncConnection) -> None:
            [error] = await _put_groups(connection, [put])  # locks the group and checks its version
            if error is not None:
                raise error
            await connection.execute(delete(group_state).where(group_state.c.group_id == group_id))
            await connection.execute(delete(share_state).where(_SHARE.group_id == group_id))
            await check_coordination(connection, coordination)

        await self._database.write(work)

    async def shares(
        self, group_id: str, after: ShareState | None = None, limit: int | None = None
    ) -> list[ShareState]:
        """Returns a page of a group's share states, sorted by topic id and partition."""
        key = (_SHARE.topic_id, _SHARE.partition)
        query = select(share_state).where(_SHARE.group_id == group_id, _IS_USED)
        query = query.order_by(*key).limit(limit)
        if after is not None:
            query = query.where(tuple_(*key) > (UUID(bytes=after.topic_id.raw), after.partition))
        return [_state(row) for row in await self._database.fetch(Query(_ShareRow, query))]

    async def reset_shares(
        self, group_id: str, states: Sequence[ShareState], coordination: Coordination
    ) -> None:
        """Replaces share states, and ends the claims on them. A start offset of -1 deletes a state.

        A deleted state keeps its row, to record that the partition existed. Once the group has no
        state left in a topic, all its rows for that topic are deleted.
        """
        rows = [_key(group_id, state) | _values(state) for state in states]
        is_group = _SHARE.group_id == group_id
        used_topics = select(_SHARE.topic_id).where(is_group, _IS_USED).correlate(None)
        cleared_topics = {
            UUID(bytes=state.topic_id.raw) for state in states if state.start_offset < 0
        }
        delete_unused_topics = delete(share_state).where(
            is_group,
            has_id_of(_SHARE.topic_id, cleared_topics),
            _SHARE.topic_id.not_in(used_topics),
        )
        upsert = insert(share_state)
        # `rows` have no token or sequence, so both return to their defaults, which ends any claim.
        replaced_columns = ("start_offset", "ranges", "token", "sequence")
        upsert = upsert.on_conflict_do_update(
            index_elements=_KEY, set_={name: upsert.excluded[name] for name in replaced_columns}
        )

        async def work(connection: AsyncConnection) -> None:
            if rows:
                await connection.execute(upsert, rows)
            if cleared_topics:
                await connection.execute(delete_unused_topics)
            await check_coordination(connection, coordination)

        await self._database.write(work)

    async def claim_share(
        self, group_id: str, topic_id: KafkaUuid, partition: int, leader_epoch: int, token: int
    ) -> ShareState:
        """Makes the holder of `token` the only writer of a share partition, and returns its state.

        The group's first claim in a topic gives every partition a row with the start offset -1,
        which means no state. A partition without a row was therefore added later, and starts at
        offset 0.

        Raises:
            ConcurrentUpdateError: The group does not exist, or `leader_epoch` is not current.
        """
        state_if_new = ShareState(topic_id=topic_id, partition=partition, start_offset=0)
        group = select(group_state.c.version).where(group_state.c.group_id == group_id)
        claim = (
            insert(share_state)
            .values(**_key(group_id, state_if_new), **_values(state_if_new), token=token)
            .on_conflict_do_update(index_elements=_KEY, set_={"token": token, "sequence": 0})
            .returning(share_state)
        )
        current_epoch = select(topic_partition.c.leader_epoch).where(
            topic_partition.c.topic_id == UUID(bytes=topic_id.raw),
            topic_partition.c.partition == partition,
        )

        async def work(connection: AsyncConnection) -> ShareState:
            # The lock keeps the group from being deleted during the claim.
            if await connection.scalar(group.with_for_update(read=True, key_share=True)) is None:
                raise ConcurrentUpdateError(f"group {group_id!r} does not exist; join it first")
            await connection.execute(_note_partitions(group_id, topic_id))
            [row] = await Query(_ShareRow, claim).rows(connection)
            if await connection.scalar(current_epoch) != leader_epoch:
                raise ConcurrentUpdateError(f"leader epoch {leader_epoch} is not current")
            return _state(row)

        return await self._database.write(work)

    async def write_share(
        self, group_id: str, state: ShareState, token: int, sequence: int, *, is_first: bool = False
    ) -> None:
        """Stores share state, unless the claim of `token` has ended or a higher `sequence` is stored."""
        del is_first  # Unused here: the servicer waits until a rebuild would keep a first write.
        row = _key(group_id, state) | _values(state) | {"token": token, "sequence": sequence}
        if not await self._share_updates.replace(row):
            raise ConcurrentUpdateError(f"the share state of {group_id!r} was reset or claimed")


async def _put_groups(
    connection: AsyncConnection, puts: Sequence[_Put]
) -> list[ConcurrentUpdateError | None]:
    """Locks the groups and applies the puts in order. Returns an error or None for each put.

    A put succeeds if its group is at the expected version, or at the new one because the put is a
    repeat. If any put fails, none is written, and the caller must roll back.
    """
    locked = await connection.execute(_LOCK, {"ids": sorted({put.group_id for put in puts})})
    versions = {row.group_id: row.version for row in locked}
    groups: dict[str, StoredGroup] = {}
    errors: list[ConcurrentUpdateError | None] = []
    for group_id, group, expected_version in puts:
        if versions[group_id] in (expected_version, group.version):
            versions[group_id], groups[group_id] = group.version, group
            errors.append(None)
        else:
            errors.append(ConcurrentUpdateError(f"group {group_id!r} has changed; read it again"))
    if not any(errors):
        values = {
            "ids": list(groups),
            "versions": [group.version for group in groups.values()],
            "documents": [group.document for group in groups.values()],
        }
        await connection.execute(_PUT, values)
    return errors


def _note_partitions(group_id: str, topic_id: KafkaUuid) -> Insert:
    """Returns the statement that gives each partition a row, if the topic is new to the group.

    A partition without a row is then known to have been added later.
    """
    topic = UUID(bytes=topic_id.raw)
    is_known = exists().where(_SHARE.group_id == group_id, _SHARE.topic_id == topic)
    rows = (
        select(
            literal(group_id, _SHARE.group_id.type),
            topic_partition.c.topic_id,
            topic_partition.c.partition,
            literal(-1),  # the start offset of a row without delivery state
            literal([], _SHARE.ranges.type),
        )
        .where(topic_partition.c.topic_id == topic, ~is_known)
        # Concurrent claims take the rows in one order.
        .order_by(topic_partition.c.partition)
    )
    columns = (*_KEY, "start_offset", "ranges")
    return insert(share_state).from_select(columns, rows).on_conflict_do_nothing()


def _key(group_id: str, state: ShareState) -> dict[str, Any]:
    values = (group_id, UUID(bytes=state.topic_id.raw), state.partition)
    return dict(zip(_KEY, values, strict=True))


def _values(state: ShareState) -> dict[str, Any]:
    return {
        "start_offset": state.start_offset,
        "ranges": [list(state_range) for state_range in state.ranges],
    }


def _state(row: _ShareRow) -> ShareState:
    return ShareState(
        topic_id=row.topic_id,
        partition=row.partition,
        start_offset=row.start_offset,
        ranges=tuple(DeliveryRange(*state_range) for state_range in row.ranges),
    )
