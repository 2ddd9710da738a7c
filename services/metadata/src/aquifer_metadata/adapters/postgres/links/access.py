"""Stores the ACLs and quotas that a link copies."""

from collections.abc import Callable, Collection, Mapping
from typing import Final

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_core.cluster_metadata.access import Acl
from aquifer_core.cluster_metadata.links import fence_of, topic_of
from aquifer_core.cluster_metadata.quotas import QuotaKey
from aquifer_rpc.convert.access import acl_from_pb, acl_to_pb, quota_key_from_pb, quota_to_pb
from sqlalchemy import select
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.access import (
    advance_access,
    apply_rows,
    change_quotas,
    load_quotas,
)
from aquifer_metadata.adapters.postgres.links import rows
from aquifer_metadata.adapters.postgres.tables import acl, link, topic
from aquifer_metadata.domain.links.access import AccessScope

_NAMED_ACLS: Final = 20


async def copy_access(
    connection: AsyncConnection,
    stored: pb.StoredLink,
    acls: Collection[Acl] | None,
    quotas: Mapping[QuotaKey, float] | None,
    is_covered: Callable[[Acl], bool] = lambda _: True,
) -> pb.CopyAccessResponse:
    """Follows the source's ACLs and quotas, and returns what has changed.

    None leaves them as they are, and only covered ACLs are removed.
    """
    of_source = [stored, *await _siblings(connection, stored)]
    linked = await rows.list_topics(connection)
    copying = {
        one.link.name: {row.name for row in linked.get(one.link.name, ()) if not row.sealed}
        for one in of_source
    }
    copies = set[str]().union(*copying.values())
    scope = AccessScope(
        copying=copying[stored.link.name],
        promoted={row.name for one in of_source for row in one.promoted} - copies,
        foreign=set(await connection.scalars(select(topic.c.name))) - copies,
        copies_shared=stored.link.copies_shared_access,
    )
    if acls is not None:
        # A fence is not for the clients here. The same ACL on another topic is the operator's.
        fences = set(map(fence_of, scope.promoted)).difference(map(acl_from_pb, stored.acls))
        fences.update(fence_of(name) for one in of_source for name in one.fenced)
        acls = set(acls) - fences
    return await _apply(connection, stored, scope, acls, quotas, is_covered=is_covered)


async def release_access(
    connection: AsyncConnection, stored: pb.StoredLink, deleted: Collection[str]
) -> pb.CopyAccessResponse | None:
    """Settles the ACLs and quotas of a link that is deleted with some topics, and returns those that go with it.

    Links from one source share the ACLs of groups and prefixes, and the quotas, which the first of them has added.
    """
    siblings = await _siblings(connection, stored)
    if stored.promoted:
        # Moved clients may rely on them, and the other links will no longer know of that promotion.
        for sibling in siblings:
            single = [row for row in map(acl_from_pb, sibling.acls) if topic_of(row) is not None]
            _set_acls(sibling, single)
            sibling.ClearField("quotas")
            await rows.save_link(connection, sibling)
        return None
    if siblings:
        heir, own, gone = siblings[0], set(map(acl_from_pb, stored.acls)), set(deleted)
        shared = {entry for entry in own if topic_of(entry) not in gone}
        _set_acls(heir, shared.union(map(acl_from_pb, heir.acls)))
        _set_acls(stored, own - shared)
        heir.quotas.extend(stored.quotas)
        stored.ClearField("quotas")
        await rows.save_link(connection, heir)
    scope = AccessScope(copying=(), promoted=(), foreign=())
    return await _apply(connection, stored, scope, (), {})


async def _siblings(connection: AsyncConnection, stored: pb.StoredLink) -> list[pb.StoredLink]:
    """Reads the other links from the same source."""
    source = link.c.document["link"]["source_cluster_id"].astext
    names = await connection.scalars(
        select(link.c.name)
        .where(source == stored.link.source_cluster_id, link.c.name != stored.link.name)
        .order_by(link.c.name)
    )
    return [await rows.load_link(connection, name) for name in names]


async def _apply(
    connection: AsyncConnection,
    stored: pb.StoredLink,
    scope: AccessScope,
    acls: Collection[Acl] | None,
    quotas: Mapping[QuotaKey, float] | None,
    *,
    is_covered: Callable[[Acl], bool] = lambda _: True,
) -> pb.CopyAccessResponse:
    added, removed = (
        ((), ()) if acls is None else await _copy_acls(connection, stored, scope, acls, is_covered)
    )
    changed = {} if quotas is None else await _copy_quotas(connection, stored, scope, quotas)
    return pb.CopyAccessResponse(
        added_acls=map(acl_to_pb, added),
        removed_acls=map(acl_to_pb, removed),
        quotas=(quota_to_pb(*change) for change in changed.items()),
        withheld=sorted(scope.withheld),
        withheld_acls=map(acl_to_pb, sorted(scope.missing)[:_NAMED_ACLS]),
        withheld_acl_count=len(scope.missing),
    )


async def _copy_acls(
    connection: AsyncConnection,
    stored: pb.StoredLink,
    scope: AccessScope,
    wanted: Collection[Acl],
    is_covered: Callable[[Acl], bool],
) -> tuple[Collection[Acl], Collection[Acl]]:
    own = set(map(acl_from_pb, stored.acls))
    present = set(map(Acl._make, await connection.execute(select(acl))))
    added, removed = scope.acl_changes(wanted, present, set(filter(is_covered, own)))
    if added or removed:
        await apply_rows(connection, acl, list(removed), [entry._asdict() for entry in added])
        await advance_access(connection)
        _set_acls(stored, (own | added) - removed)
    return added, removed


async def _copy_quotas(
    connection: AsyncConnection,
    stored: pb.StoredLink,
    scope: AccessScope,
    wanted: Mapping[QuotaKey, float],
) -> Mapping[QuotaKey, float | None]:
    present = (await load_quotas(connection)).quotas
    own = {
        key: quota.bytes_per_second
        for quota in stored.quotas
        if present.get(key := quota_key_from_pb(quota)) == quota.bytes_per_second
    }
    if changes := scope.quota_changes(wanted, present, own):
        await change_quotas(connection, changes)
        stored.ClearField("quotas")
        stored.quotas.extend(
            quota_to_pb(key, rate) for key, rate in {**own, **changes}.items() if rate is not None
        )
    return changes


def _set_acls(stored: pb.StoredLink, acls: Collection[Acl]) -> None:
    stored.ClearField("acls")
    stored.acls.extend(map(acl_to_pb, sorted(acls)))
