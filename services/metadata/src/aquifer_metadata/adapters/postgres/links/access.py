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
    all_promoted = {row.name for source_link in source_links for row in source_link.promoted}
    # The scope groups this cluster's topics: those that this link is copying, those that have
    # moved here from the source, and those that no link from the source is copying.
    scope = AccessScope(
        copying=copying_by_link[stored.link.name],
        promoted=all_promoted - all_copying,
        foreign=set(await connection.scalars(select(topic.c.name))) - all_copying,
        copies_shared=stored.link.copies_shared_access,
    )
    if acls is not None:
        acls = set(acls) - _fences(stored, source_links, scope.promoted)
    return await _apply(connection, stored, scope, acls, quotas, is_covered=is_covered)


def _fences(
    stored: pb.StoredLink, source_links: Collection[pb.StoredLink], promoted: Collection[str]
) -> set[Acl]:
    """Returns the ACLs that count as fences at the source, and so must not be copied.

    A fence denies all writes to a topic at the source, and must not deny them here. The result has
    the fence of each `promoted` topic, and of each topic that one of `source_links` lists as
    fenced. On any other topic, an ACL that equals a fence is the operator's, and is copied.
    """
    fences = set(map(fence_of, promoted))
    # An ACL that the link has already copied does not become a fence by the topic's promotion.
    fences.difference_update(map(acl_from_pb, stored.acls))
    for source_link in source_links:
        fences.update(map(fence_of, source_link.fenced))
    return fences


async def release_access(
    connection: AsyncConnection, stored: pb.StoredLink, deleted: Collection[str]
) -> pb.CopyAccessResponse | None:
    """Cleans up the ACLs and quotas of a link that is being deleted, and returns the removed ones.

    `deleted` names the topics that are deleted with the link. Quotas, group ACLs and prefix ACLs
    are *shared*: all links from one source need them, but only the first link to copy them lists
    them. There are three cases:

    - The link has promoted a topic. Nothing is removed, and the result is None.
    - The link has a sibling. The ACLs of the deleted topics are removed, and the sibling inherits
      the other ACLs and the quotas.
    - Otherwise all of the link's ACLs and quotas are removed.
    """
    siblings = await _siblings(connection, stored)
    if stored.promoted:
        # Clients that have moved here may rely on the shared ACLs and quotas. Once this link is
        # gone, the siblings cannot know of those clients. The shared ACLs and quotas are therefore
        # taken off the siblings' lists, so that no sibling ever removes them.
        for sibling in siblings:
            single_topic_acls = [
                row for row in map(acl_from_pb, sibling.acls) if topic_of(row) is not None
            ]
            _set_acls(sibling, single_topic_acls)
            sibling.ClearField("quotas")
            await rows.save_link(connection, sibling)
        return None
    if siblings:
        heir = siblings[0]
        link_acls = set(map(acl_from_pb, stored.acls))
        deleted_topics = set(deleted)
        inherited = {entry for entry in link_acls if topic_of(entry) not in deleted_topics}
        _set_acls(heir, inherited.union(map(acl_from_pb, heir.acls)))
        _set_acls(stored, link_acls - inherited)
        heir.quotas.extend(stored.quotas)
        stored.ClearField("quotas")
        await rows.save_link(connection, heir)
    # Remove what the link still lists, by pretending that the source has no ACLs and no quotas.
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
    """Copies the source's `acls` and `quotas`, and returns what was changed and what was withheld.

    An argument that is None leaves this cluster's ACLs or quotas unchanged. Only an ACL that
    `is_covered` accepts can be removed. The response counts the withheld ACLs that the link's
    topics have no substitute for (`scope.missing`), and lists the first `_NAMED_ACLS` of them.
    """
    added: Collection[Acl] = ()
    removed: Collection[Acl] = ()
    if acls is not None:
        added, removed = await _copy_acls(connection, stored, scope, acls, is_covered)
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
