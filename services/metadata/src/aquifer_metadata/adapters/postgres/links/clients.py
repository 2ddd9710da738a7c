"""Stores the group offsets that a link copies, and reads the settings that its clients will meet.

A copied offset has the commit time `_COPIED`, which tells it from an offset that a consumer has
committed in this cluster. For a share group, the link copies the start offsets. Their rows have the
token 0 until a broker of this cluster claims them.
"""

import uuid
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple
from urllib.parse import quote

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_core.cluster_metadata.access import Operation, PatternType, Permission, ResourceType
from aquifer_core.cluster_metadata.groups import GROUP_CONFIG_PREFIX, StoredGroup
from aquifer_core.config.linked import LINKED
from aquifer_core.ids import KafkaUuid
from sqlalchemy import ARRAY, bindparam, select, text, tuple_
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.client_text import ClientText
from aquifer_metadata.adapters.postgres.cluster.deleted_topics import DATABASE_NOW_MS
from aquifer_metadata.adapters.postgres.cluster.rows import (
    from_uuid,
    has_id_of,
    has_text_of,
    to_uuid,
)
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.tables import (
    broker,
    broker_config,
    group_offset,
    group_state,
    share_state,
)

_COPIED: Final = -1
"""The commit time of an offset that a link has stored before the promotion. Such an offset follows
the source backwards too.
"""
_FIELDS: Final = ("group_id", "topic_id", "partition", "offset", "leader_epoch", "metadata")
# A topic has logs in the journal from its seal on, and the source then has no say in its offsets.
_GIVEN: Final = f"""
unnest({", ".join(f":{name}" for name in _FIELDS)}) n (group_id, topic_id, partition, "offset", leader_epoch, metadata)
JOIN topic t USING (topic_id) JOIN topic_partition p ON (p.topic_id, p.partition) = (n.topic_id, n.partition)
  AND t.configs ? '{LINKED}' AND NOT EXISTS (SELECT FROM coordinated_log l WHERE l.topic_id = n.topic_id)
"""
_ARRAYS: Final = [bindparam(name, type_=ARRAY(group_offset.c[name].type)) for name in _FIELDS]
_DIFFERENT: Final = (
    text(f"""
        SELECT n.group_id, n.topic_id,
          bool_or(coalesce(o."offset" < n."offset" OR o.commit_timestamp_ms = {_COPIED}, true))
            AS must_follow,
          bool_or(o."offset" > n."offset" AND o.commit_timestamp_ms <> {_COPIED}) AS is_ahead
        FROM {_GIVEN}
        LEFT JOIN group_offset o
          ON (o.group_id, o.topic, o.partition) = (n.group_id, t.name, n.partition)
        WHERE coalesce(o."offset", -1) <> n."offset"
          OR o.commit_timestamp_ms = {_COPIED}
            AND (o.leader_epoch, o.metadata) <> (n.leader_epoch, n.metadata)
        GROUP BY 1, 2
    """)
    .bindparams(*_ARRAYS)
    .columns(group_id=ClientText)
)
# The offsets' retention starts when a group coordinator sees them.
_FOLLOW: Final = text(f"""
INSERT INTO group_offset AS o (
  group_id, topic, partition, "offset", leader_epoch, metadata, commit_timestamp_ms, topic_id)
SELECT n.group_id, t.name, n.partition, n."offset", n.leader_epoch, n.metadata, {_COPIED}, n.topic_id
FROM {_GIVEN}
ORDER BY 1, 2, 3
ON CONFLICT (group_id, topic, partition) DO UPDATE SET
  ("offset", leader_epoch, metadata, commit_timestamp_ms, topic_id, retention_ms, retained_from_ms)
  = (excluded."offset", excluded.leader_epoch, excluded.metadata, excluded.commit_timestamp_ms,
     excluded.topic_id, NULL, NULL)
WHERE o."offset" < excluded."offset" OR o.commit_timestamp_ms = {_COPIED}
""").bindparams(*_ARRAYS)
_REMOVE: Final = text(f"""
DELETE FROM group_offset o USING {_GIVEN}
WHERE (o.group_id, o.topic, o.partition, o.commit_timestamp_ms) = (n.group_id, t.name, n.partition, {_COPIED})
""").bindparams(*_ARRAYS)
# A broker that delivers records has claimed the row with a token. The group's start offset is then
# this cluster's own. As in Kafka, a row without a start offset leaves that to
# `share.auto.offset.reset`, and a partition without a row starts at 0.
_FOLLOW_SHARES: Final = text(f"""
WITH given AS (SELECT n.* FROM {_GIVEN}),
created AS (
  INSERT INTO group_state (group_id, version, document)
  SELECT DISTINCT group_id, 1, '{{"type": "share", "epoch": 0, "assignor": "", "inputs": "", "members": []}}'
  FROM given WHERE "offset" <> -1 ORDER BY 1 ON CONFLICT DO NOTHING),
removed AS (
  DELETE FROM share_state s USING given n
  WHERE (s.group_id, s.topic_id, s.partition, s.token, n."offset") = (n.group_id, n.topic_id, n.partition, 0, -1))
INSERT INTO share_state AS s (group_id, topic_id, partition, start_offset, ranges)
SELECT group_id, topic_id, partition, greatest("offset", -1), '[]' FROM given WHERE "offset" <> -1 ORDER BY 1, 2, 3
ON CONFLICT (group_id, topic_id, partition) DO UPDATE SET start_offset = excluded.start_offset, ranges = '[]'
WHERE s.token = 0 AND s.start_offset <> excluded.start_offset
""").bindparams(*_ARRAYS)
_OWN_SHARES: Final = (
    text(f"""
SELECT DISTINCT n.group_id FROM {_GIVEN}
JOIN share_state s ON (s.group_id, s.topic_id, s.partition) = (n.group_id, n.topic_id, n.partition)
WHERE n."offset" >= 0 AND s.start_offset > n."offset"
""")
    .bindparams(*_ARRAYS)
    .columns(group_id=ClientText)
)
_UNWRITABLE: Final = text(f"""
SELECT name
FROM topic t
WHERE configs ? '{LINKED}'
  AND split_part(configs ->> '{LINKED}', ',', 1) = :link
  AND EXISTS (
    SELECT FROM acl
    WHERE (resource_type, principal, host, permission_type)
        = ({ResourceType.TOPIC:d}, 'User:*', '*', {Permission.DENY:d})
      AND operation IN ({Operation.WRITE:d}, {Operation.ALL:d})
      AND CASE pattern_type
        WHEN {PatternType.PREFIXED:d} THEN starts_with(t.name, resource_name)
        ELSE resource_name IN (t.name, '*')
      END)
""")
_PAGE: Final = 1_000
_ADOPT: Final = text(f"""
UPDATE group_offset SET commit_timestamp_ms = {DATABASE_NOW_MS}
WHERE topic = (SELECT name FROM topic WHERE topic_id = :topic_id) AND commit_timestamp_ms = {_COPIED}
""")


async def copy_offsets(
    connection: AsyncConnection, offsets: Sequence[pb.CopiedOffset]
) -> pb.CopyGroupOffsetsResponse:
    """Stores the source's group offsets, and names the groups whose offsets here still differ.

    A negative offset in `offsets` removes the offset that was copied earlier. A copied offset
    follows the source in both directions, but an offset that was committed here only moves forward.

    The response has:

    - `active_groups`: the consumer groups that were not updated, because they have members here.
    - `advanced_groups`: the groups whose own offsets here are ahead of the source's.
    - `waiting_groups`: by topic id, one active group whose offsets of that topic need an update.
    """
    advanced_share_groups: set[str] = set()
    if shares := [row for row in offsets if row.is_share]:
        await connection.execute(_FOLLOW_SHARES, _columns(shares))
        advanced_share_groups.update(await connection.scalars(_OWN_SHARES, _columns(shares)))
        offsets = [row for row in offsets if not row.is_share]
    # There is one row for each group and topic whose offsets here differ from the source's.
    different = (await connection.execute(_DIFFERENT, _columns(offsets))).all()
    groups_to_update = {row.group_id for row in different if row.must_follow}
    states = await connection.execute(
        select(group_state).where(group_state.c.group_id.in_(groups_to_update))
    )
    active = {row.group_id for row in states if StoredGroup(row.version, row.document).is_in_use}
    groups_to_update -= active
    updates = [row for row in offsets if row.group_id in groups_to_update]
    if to_store := [row for row in updates if row.offset >= 0]:
        await connection.execute(_FOLLOW, _columns(to_store))
    if to_remove := [row for row in updates if row.offset < 0]:
        await connection.execute(_REMOVE, _columns(to_remove))
    return pb.CopyGroupOffsetsResponse(
        active_groups=sorted(active),
        advanced_groups=sorted(
            advanced_share_groups | {row.group_id for row in different if row.is_ahead}
        ),
        waiting_groups={
            str(from_uuid(row.topic_id)): row.group_id
            for row in different
            if row.must_follow and row.group_id in active
        },
    )


class _OffsetRow(NamedTuple):
    group_id: str
    topic: str
    partition: int
    offset: int


class _ShareStartRow(NamedTuple):
    group_id: str
    topic_id: KafkaUuid
    partition: int
    start_offset: int


async def copied_page(
    connection: AsyncConnection, topics: Mapping[str, str], after: pb.CopiedOffset | None
) -> list[pb.CopiedOffset]:
    """Returns the next page of the consumer group offsets that a link has copied.

    `topics` maps the ids of the topics to list to their names. `after` is the last offset of the
    previous page, or None for the first page.
    """
    columns, ids_by_name = group_offset.c, {name: topic_id for topic_id, name in topics.items()}
    key = (columns.group_id, columns.topic, columns.partition)
    query = select(*key, columns.offset).where(has_text_of(columns.topic, ids_by_name))
    if after is not None:
        query = query.where(
            tuple_(*key) > (after.group_id, topics[after.topic_id], after.partition)
        )
    query = query.where(columns.commit_timestamp_ms == _COPIED).order_by(*key).limit(_PAGE)
    return [
        pb.CopiedOffset(
            group_id=row.group_id,
            topic_id=ids_by_name[row.topic],
            partition=row.partition,
            offset=row.offset,
        )
        for row in await Query(_OffsetRow, query).rows(connection)
    ]


async def share_page(
    connection: AsyncConnection, topics: Mapping[str, str], after: pb.CopiedOffset | None
) -> list[pb.CopiedOffset]:
    """Returns the next page of the share group start offsets that a link has copied.

    Rows that a broker has claimed are left out. `topics` has the ids of the topics to list as its
    keys. `after` is the last offset of the previous page, or None for the first page.
    """
    columns = share_state.c
    key = (columns.group_id, columns.topic_id, columns.partition)
    query = select(*key, columns.start_offset).where(has_id_of(columns.topic_id, map(_key, topics)))
    if after is not None:
        query = query.where(tuple_(*key) > (after.group_id, _key(after.topic_id), after.partition))
    query = query.where(columns.token == 0, columns.start_offset >= 0).order_by(*key).limit(_PAGE)
    return [
        pb.CopiedOffset(
            group_id=row.group_id,
            topic_id=str(row.topic_id),
            partition=row.partition,
            offset=row.start_offset,
            is_share=True,
        )
        for row in await Query(_ShareStartRow, query).rows(connection)
    ]


async def read_settings(
    connection: AsyncConnection, request: pb.ReadClientSettingsRequest
) -> pb.ReadClientSettingsResponse:
    """Reads the settings that a link's clients will meet in this cluster.

    The response has the effective settings of each live broker, the configs of the requested
    groups, and the topics of the requested link that an ACL denies everyone to write to.
    """
    query = select(broker.c.broker_id, broker.c.topic_defaults).where(broker.c.alive)
    static_by_broker = {
        str(row.broker_id): row.topic_defaults or {} for row in await connection.execute(query)
    }
    group_by_config_name = {
        GROUP_CONFIG_PREFIX + quote(group_id, safe=""): group_id for group_id in request.group_ids
    }
    # A config row is named after a broker id or a group. The empty name is for all brokers.
    config_query = select(broker_config).where(
        has_text_of(broker_config.c.name, ["", *static_by_broker, *group_by_config_name])
    )
    dynamic = {row.name: row.configs for row in await connection.execute(config_query)}
    response = pb.ReadClientSettingsResponse()
    for name, values in static_by_broker.items():
        # Dynamic configs override static ones, and a broker's own override those for all brokers.
        response.brokers[int(name)].values.update(
            values | dynamic.get("", {}) | dynamic.get(name, {})
        )
    for name in group_by_config_name.keys() & dynamic.keys():
        response.groups[group_by_config_name[name]].values.update(dynamic[name])
    if request.link:
        response.unwritable_topics.extend(
            await connection.scalars(_UNWRITABLE, {"link": request.link})
        )
    return response


async def adopt_offsets(connection: AsyncConnection, topic_id: uuid.UUID) -> None:
    """Treats the copied offsets of a topic that is being promoted as committed now, so that their
    retention starts anew.
    """
    await connection.execute(_ADOPT, {"topic_id": topic_id})


def _columns(offsets: Sequence[pb.CopiedOffset]) -> dict[str, list[object]]:
    """Returns the offsets as one list per field, for the array parameters of a statement."""
    columns: dict[str, list[object]] = {
        name: [getattr(offset, name) for offset in offsets] for name in _FIELDS
    }
    keys = {topic_id: _key(topic_id) for topic_id in {offset.topic_id for offset in offsets}}
    return columns | {"topic_id": [keys[offset.topic_id] for offset in offsets]}


def _key(topic_id: str) -> uuid.UUID:
    return to_uuid(KafkaUuid.parse(topic_id))
