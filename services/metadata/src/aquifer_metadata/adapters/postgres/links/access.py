"""Stores the ACLs and quotas that a link copies from its source.

A link's record (`stored`) lists the ACLs and quotas that the link has added, and the link removes
no others. Its *siblings* are the other links from the same source. An `AccessScope` plans the
changes, and *withholds* those that would affect the clients of other topics in this cluster.
"""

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
    """Brings this cluster's ACLs and quotas in line with the source's, and returns what has changed.

    Updates `stored`, which the caller must save.

    Args:
        acls: The source's ACLs. None leaves this cluster's ACLs unchanged.
        quotas: The source's quotas. None leaves this cluster's quotas unchanged.
        is_covered: Whether an ACL is in the part of the source's ACLs that `acls` holds. ACLs
            outside that part are not removed.
    """
    source_links = [stored, *await _siblings(connection, stored)]
    topics_by_link = await rows.list_topics(connection)
    copying_by_link = {
        source_link.link.name: {
            row.name for row in topics_by_link.get(source_link.link.name, ()) if not row.sealed
        }
        for source_link in source_links
    }
    all_copying = set[str]().union(*copying_by_link.values())
    scope = AccessScope(
        copying=copying_by_link[stored.link.name],
        promoted={row.name for source_link in source_links for row in source_link.promoted}
        - all_copying,
        foreign=set(await connection.scalars(select(topic.c.name))) - all_copying,
        copies_shared=stored.link.copies_shared_access,
    )
    if acls is not None:
        # A fence denies writes at the source, and must not deny them here. The same ACL on a topic
        # that is neither promoted nor fenced is the operator's, and is copied.
        fences = set(map(fence_of, scope.promoted)).difference(map(acl_from_pb, stored.acls))
        fences.update(fence_of(name) for source_link in source_links for name in source_link.fenced)
        acls = set(acls) - fences
    return await _apply(connection, stored, scope, acls, quotas, is_covered=is_covered)


async def release_access(
    connection: AsyncConnection, stored: pb.StoredLink, deleted: Collection[str]
) -> pb.CopyAccessResponse | None:
    """Removes or hands over the ACLs and quotas of a link that is being deleted, and returns those removed.

    `deleted` names the topics that are deleted with the link. Links from one source share the
    quotas and the ACLs of groups and prefixes, which the first link to copy them has added. A
    sibling therefore inherits all but the ACLs of the deleted topics.

    If the link has promoted a topic, nothing is removed and the result is None.
    """
    siblings = await _siblings(connection, stored)
    if stored.promoted:
        # Clients that have moved here may rely on the shared ACLs and quotas. The siblings will not
        # know of this link's promotions, so they give up the shared ones and never remove them.
        for sibling in siblings:
            single_topic_acls = [
                row for row in map(acl_from_pb, sibling.acls) if topic_of(row) is not None
            ]
            _set_acls(sibling, single_topic_acls)
            sibling.ClearField("quotas")
            await rows.save_link(connection, sibling)
        return None
    if siblings:
        heir, link_acls, deleted_topics = (
            siblings[0],
            set(map(acl_from_pb, stored.acls)),
            set(deleted),
        )
        inherited = {entry for entry in link_acls if topic_of(entry) not in deleted_topics}
        _set_acls(heir, inherited.union(map(acl_from_pb, heir.acls)))
        _set_acls(stored, link_acls - inherited)
        heir.quotas.extend(stored.quotas)
        stored.ClearField("quotas")
        await rows.save_link(connection, heir)
    # Following a source without ACLs and quotas removes those that the link still lists.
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
    """Follows the source's `acls` and `quotas`, and returns what was changed and what was withheld.

    An argument that is None leaves this cluster's ACLs or quotas unchanged.
    """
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
    """Applies the ACL changes that `scope` plans, records them in `stored`, and returns (added, removed).

    `wanted` are the source's ACLs. An ACL is removed only if the link added it and `is_covered`
    accepts it.
    """
    added_by_link = set(map(acl_from_pb, stored.acls))
    present = set(map(Acl._make, await connection.execute(select(acl))))
    added, removed = scope.acl_changes(wanted, present, set(filter(is_covered, added_by_link)))
    if added or removed:
        await apply_rows(connection, acl, list(removed), [entry._asdict() for entry in added])
        await advance_access(connection)
        _set_acls(stored, (added_by_link | added) - removed)
    return added, removed


async def _copy_quotas(
    connection: AsyncConnection,
    stored: pb.StoredLink,
    scope: AccessScope,
    wanted: Mapping[QuotaKey, float],
) -> Mapping[QuotaKey, float | None]:
    """Applies the quota changes that `scope` plans, records them in `stored`, and returns them.

    `wanted` are the source's quotas. A rate of None in the result means that the quota was removed.
    """
    present = (await load_quotas(connection)).quotas
    # A quota whose rate somebody else has changed since does not count as the link's.
    set_by_link = {
        key: quota.bytes_per_second
        for quota in stored.quotas
        if present.get(key := quota_key_from_pb(quota)) == quota.bytes_per_second
    }
    if changes := scope.quota_changes(wanted, present, set_by_link):
        await change_quotas(connection, changes)
        stored.ClearField("quotas")
        stored.quotas.extend(
            quota_to_pb(key, rate)
            for key, rate in {**set_by_link, **changes}.items()
            if rate is not None
        )
    return changes


def _set_acls(stored: pb.StoredLink, acls: Collection[Acl]) -> None:
    stored.ClearField("acls")
    stored.acls.extend(map(acl_to_pb, sorted(acls)))
