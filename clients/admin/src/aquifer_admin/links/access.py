"""Compares the ACLs and quotas that a link copies from a source cluster to this cluster.

`target` and "here" mean this cluster. A fence is an ACL that denies writes to a topic at the
source.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Collection
from typing import Final

from aquifer_core.cluster_metadata.access import Acl, PatternType, ResourceType
from aquifer_core.cluster_metadata.links import acl_text, covers, fence_of, topic_of
from aquifer_core.cluster_metadata.quotas import DEFAULT, QuotaKey
from aquifer_core.errors import AquiferError, InvalidRequestError, PreconditionError

from aquifer_admin.access.acls import read_acls
from aquifer_admin.access.quotas import Quota, read_quotas
from aquifer_admin.kafka.cluster import KafkaCluster
from aquifer_admin.links.companions import Mismatch

_POLL_S: Final = 0.5


async def compare_acls(
    source: KafkaCluster, target: KafkaCluster, topics: Collection[str], fenced: Collection[str]
) -> list[Mismatch]:
    """Returns a mismatch for each ACL of the source that clients of `topics` lack at the target.

    The link may still be copying ACLs, so the comparison is repeated for up to the target's
    timeout. The fences of the `fenced` topics are ignored. There are no mismatches if either
    cluster has no authorizer.
    """
    try:
        wanted = sorted(set(await read_acls(source)).difference(map(fence_of, fenced)))
    except PreconditionError:  # The source has no authorizer.
        return []
    except AquiferError as error:
        return [_unreadable("ACLs", "at the source", error)]

    async def missing() -> list[Mismatch]:
        try:
            present = set(await read_acls(target))
        except PreconditionError:  # Without an authorizer, no client needs an ACL here.
            return []
        except AquiferError as error:
            return [_unreadable("ACLs", "here", error)]
        lacking = [acl for acl in wanted if _is_lacking(acl, present, topics)]
        # A lacking ACL may have been deleted at the source since the first read.
        still_at_source = set(await read_acls(source)) if lacking else ()
        return [
            Mismatch(
                subject=acl.principal, difference=f"only the source has the ACL {acl_text(acl)}"
            )
            for acl in lacking
            if acl in still_at_source
        ]

    return await _compare_until_copied(missing, target.timeout_s)


async def compare_quotas(source: KafkaCluster, target: KafkaCluster) -> list[Mismatch]:
    """Returns a mismatch for each quota of the source that the target lacks or sets differently.

    A copied quota has the source's value rounded up. The link may still be copying quotas, so the
    comparison is repeated for up to the target's timeout.
    """

    async def differing() -> list[Mismatch]:
        side_being_read = "at the source"
        try:
            source_quotas = await read_quotas(source)
            side_being_read = "here"
            target_values = {_key(quota): quota.value for quota in await read_quotas(target)}
        except AquiferError as error:
            return [_unreadable("quotas", side_being_read, error)]
        mismatches = []
        for quota in filter(_can_be_copied, source_quotas):
            target_value = target_values.get(_key(quota))
            if target_value != math.ceil(quota.value):
                mismatches.append(_quota_mismatch(quota, target_value))
        return mismatches

    return await _compare_until_copied(differing, target.timeout_s)


def _quota_mismatch(source_quota: Quota, target_value: float | None) -> Mismatch:
    entities = (f"{kind} {name or 'default'}" for kind, name in source_quota.entity.items())
    target_text = "not set" if target_value is None else f"{target_value:g}"
    return Mismatch(
        subject=", ".join(entities),
        difference=f"{source_quota.key} is {target_text} here, and {source_quota.value:g} at the source",
    )


async def _compare_until_copied(
    compare: Callable[[], Awaitable[list[Mismatch]]], timeout_s: float
) -> list[Mismatch]:
    """Repeats a comparison until the link has copied everything, and returns the last mismatches.

    It also stops at the timeout, and if the only mismatches say that a cluster cannot be read.
    """
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + timeout_s
    while True:
        found = await compare()
        # Only the mismatches from `_unreadable` have these subjects.
        has_nothing_to_await = all(row.subject in ("ACLs", "quotas") for row in found)
        if has_nothing_to_await or loop.time() >= deadline_s:
            return found
        await asyncio.sleep(_POLL_S)


def _is_lacking(acl: Acl, present: Collection[Acl], topics: Collection[str]) -> bool:
    """Whether clients of `topics` need an ACL of the source that the target does not have.

    `present` holds the target's ACLs. The target may replace a prefixed or wildcard topic ACL with
    literal ACLs. That is enough if each of the `topics` that the source's ACL covers has one.
    """
    if acl in present:
        return False
    try:
        acl.validate()
    except InvalidRequestError:  # `link status` reports ACLs that this cluster does not support.
        return False
    if acl.resource_type != ResourceType.TOPIC:
        return True
    only_topic = topic_of(acl)  # None for a prefixed or wildcard ACL.
    if only_topic is None:
        covered_topics = {name for name in topics if covers(acl, name)}
    else:
        covered_topics = {only_topic}.intersection(topics)
    return any(
        acl._replace(resource_name=name, pattern_type=PatternType.LITERAL.value) not in present
        for name in covered_topics
    )


def _key(quota: Quota) -> QuotaKey:
    names = {kind: name or DEFAULT for kind, name in quota.entity.items()}
    return QuotaKey(quota.key, names.get("user"), names.get("client-id"))


def _can_be_copied(quota: Quota) -> bool:
    try:
        _key(quota).validate(float(math.ceil(quota.value)))
    except InvalidRequestError, OverflowError, ValueError:
        return False
    return True


def _unreadable(what: str, side: str, error: AquiferError) -> Mismatch:
    return Mismatch(subject=what, difference=f"they cannot be read {side}: {error.message}")
