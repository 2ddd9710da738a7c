"""Stores what a link copies for the source's clients: group offsets, ACLs and quotas."""

from collections.abc import Collection, Mapping, Sequence
from typing import Final

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_core.cluster_metadata._links import topic_of
from aquifer_core.cluster_metadata.access import Acl
from aquifer_core.cluster_metadata.groups import StoredGroup
from aquifer_core.cluster_metadata.quotas import QuotaKey
from aquifer_core.config._linked import LINKED
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.convert.access import acl_from_pb, acl_to_pb, quota_key_from_pb, quota_to_pb
from sqlalchemy import ARRAY, bindparam, select, text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.client_text import ClientText
from aquifer_metadata.adapters.postgres.cluster.access import (
    advance_access,
    apply_rows,
    change_quotas,
    load_quotas,
)
from aquifer_metadata.adapters.postgres.cluster.deleted_topics import DATABASE_NOW_MS
from aquifer_metadata.adapters.postgres.cluster.rows import to_uuid
from aquifer_metadata.adapters.postgres.tables import acl, group_offset, group_state

_FIELDS: Final = ("group_id", "topic_id", "partition", "offset", "leader_epoch", "metadata")
_GIVEN: Final = f"""
unnest({", ".join(f":{name}" for name in _FIELDS)}) n (group_id, topic_id, partition, "offset", leader_epoch, metadata)
JOIN topic t USING (topic_id) JOIN topic_partition USING (topic_id, partition)
"""
_ARRAYS: Final = [bindparam(name, type_=ARRAY(group_offset.c[name].type)) for name in _FIELDS]
_DIFFERENT: Final = (
    text(f"""
SELECT n.group_id, bool_or(coalesce(o."offset" < n."offset", true)) AS is_behind,
  bool_or(o."offset" > n."offset" AND t.configs ? '{LINKED}') AS is_ahead
FROM {_GIVEN} LEFT JOIN group_offset o ON (o.group_id, o.topic, o.partition) = (n.group_id, t.name, n.partition)
WHERE o."offset" IS DISTINCT FROM n."offset" GROUP BY 1
""")
    .bindparams(*_ARRAYS)
    .columns(group_id=ClientText)
)
# The offsets' retention starts when a group coordinator sees them.
_ADVANCE: Final = text(f"""
INSERT INTO group_offset AS o (group_id, topic, partition, "offset", leader_epoch, metadata, commit_timestamp_ms, topic_id)
SELECT n.group_id, t.name, n.partition, n."offset", n.leader_epoch, n.metadata, {DATABASE_NOW_MS}, n.topic_id
FROM {_GIVEN} ORDER BY 1, 2, 3
ON CONFLICT (group_id, topic, partition) DO UPDATE
SET ("offset", leader_epoch, metadata, commit_timestamp_ms, topic_id, retention_ms, retained_from_ms)
  = (excluded."offset", excluded.leader_epoch, excluded.metadata, excluded.commit_timestamp_ms, excluded.topic_id, NULL, NULL)
WHERE o."offset" < excluded."offset"
""").bindparams(*_ARRAYS)


async def copy_offsets(
    connection: AsyncConnection, offsets: Sequence[pb.CopiedOffset]
) -> pb.CopyGroupOffsetsResponse:
    """Moves the offsets of groups without members forward, and names the groups that still differ."""
    different = (await connection.execute(_DIFFERENT, _columns(offsets))).all()
    behind = {row.group_id for row in different if row.is_behind}
    states = await connection.execute(select(group_state).where(group_state.c.group_id.in_(behind)))
    active = {row.group_id for row in states if StoredGroup(row.version, row.document).is_in_use}
    behind -= active
    if moved := [offset for offset in offsets if offset.group_id in behind]:
        await connection.execute(_ADVANCE, _columns(moved))
    return pb.CopyGroupOffsetsResponse(
        active_groups=sorted(active),
        advanced_groups=sorted(row.group_id for row in different if row.is_ahead),
    )


async def copy_access(
    connection: AsyncConnection,
    stored: pb.StoredLink,
    acls: Collection[Acl] | None,
    quotas: Mapping[QuotaKey, float] | None,
) -> pb.CopyAccessResponse:
    """Follows the source's ACLs and quotas, and returns what has changed. None leaves them as they are."""
    added, removed = ((), ()) if acls is None else await _copy_acls(connection, stored, acls)
    changed = {} if quotas is None else await _copy_quotas(connection, stored, quotas)
    return pb.CopyAccessResponse(
        added_acls=map(acl_to_pb, added),
        removed_acls=map(acl_to_pb, removed),
        quotas=(quota_to_pb(*change) for change in changed.items()),
    )


async def _copy_acls(
    connection: AsyncConnection, stored: pb.StoredLink, wanted: Collection[Acl]
) -> tuple[Collection[Acl], Collection[Acl]]:
    """Makes the ACLs that the link has added the source's, except those of promoted topics. Returns the added and the removed ones."""
    promoted = {topic.name for topic in stored.promoted}
    own = set(map(acl_from_pb, stored.acls))
    present = set(map(Acl._make, await connection.execute(select(acl))))
    added = {entry for entry in set(wanted) - present if topic_of(entry) not in promoted}
    removed = {entry for entry in own - set(wanted) if topic_of(entry) not in promoted}
    if added or removed:
        await apply_rows(connection, acl, list(removed), [entry._asdict() for entry in added])
        await advance_access(connection)
        stored.ClearField("acls")
        stored.acls.extend(map(acl_to_pb, sorted((own | added) - removed)))
    return added, removed


async def _copy_quotas(
    connection: AsyncConnection, stored: pb.StoredLink, wanted: Mapping[QuotaKey, float]
) -> Mapping[QuotaKey, float | None]:
    """Makes the quotas that the link has added the source's, and returns the changes. One that an operator has set here stays."""
    present = (await load_quotas(connection)).quotas
    own = {
        key
        for quota in stored.quotas
        if present.get(key := quota_key_from_pb(quota)) == quota.bytes_per_second
    }
    own |= wanted.keys() - present.keys()
    if changes := {key: wanted.get(key) for key in own if wanted.get(key) != present.get(key)}:
        await change_quotas(connection, changes)
        stored.ClearField("quotas")
        stored.quotas.extend(quota_to_pb(key, wanted[key]) for key in wanted if key in own)
    return changes


def _columns(offsets: Sequence[pb.CopiedOffset]) -> dict[str, list[object]]:
    columns: dict[str, list[object]] = {
        name: [getattr(offset, name) for offset in offsets] for name in _FIELDS
    }
    keys = {
        topic_id: to_uuid(KafkaUuid.parse(topic_id))
        for topic_id in {offset.topic_id for offset in offsets}
    }
    return columns | {"topic_id": [keys[offset.topic_id] for offset in offsets]}
