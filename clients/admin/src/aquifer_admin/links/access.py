"""Compares the ACLs and quotas that a link copies."""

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
    """Names the source's ACLs that the clients of some topics lack here. The `fenced` topics may have a fence there."""
    try:
        wanted = sorted(set(await read_acls(source)).difference(map(fence_of, fenced)))
    except PreconditionError:  # It has no authorizer.
        return []
    except AquiferError as error:
        return [_unread("ACLs", "at the source", error)]

    async def missing() -> list[Mismatch]:
        try:
            present = set(await read_acls(target))
        except PreconditionError:  # No client needs an ACL here.
            return []
        except AquiferError as error:
            return [_unread("ACLs", "here", error)]
        lacking = [acl for acl in wanted if _is_lacking(acl, present, topics)]
        # One of them may have gone at the source meanwhile.
        still = set(await read_acls(source)) if lacking else ()
        return [
            Mismatch(
                subject=acl.principal, difference=f"only the source has the ACL {acl_text(acl)}"
            )
            for acl in lacking
            if acl in still
        ]

    return await _until_followed(missing, target.timeout_s)


async def compare_quotas(source: KafkaCluster, target: KafkaCluster) -> list[Mismatch]:
    """Names the source's quotas that this cluster lacks, or has with another value."""

    async def differing() -> list[Mismatch]:
        side = "at the source"
        try:
            theirs, side = await read_quotas(source), "here"
            ours = {_key(quota): quota.value for quota in await read_quotas(target)}
        except AquiferError as error:
            return [_unread("quotas", side, error)]
        return [
            Mismatch(
                subject=", ".join(
                    f"{kind} {name or 'default'}" for kind, name in quota.entity.items()
                ),
                difference=(
                    f"{quota.key} is {f'{ours[key]:g}' if key in ours else 'not set'} here, and "
                    f"{quota.value:g} at the source"
                ),
            )
            for quota in theirs
            if _is_copied(quota) and ours.get(key := _key(quota)) != math.ceil(quota.value)
        ]

    return await _until_followed(differing, target.timeout_s)


async def _until_followed(
    compare: Callable[[], Awaitable[list[Mismatch]]], timeout_s: float
) -> list[Mismatch]:
    """Gives the link until the timeout to copy what is new."""
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + timeout_s
    while True:
        found = await compare()
        if all(row.subject in ("ACLs", "quotas") for row in found) or loop.time() >= deadline_s:
            return found
        await asyncio.sleep(_POLL_S)


def _is_lacking(acl: Acl, present: Collection[Acl], topics: Collection[str]) -> bool:
    """An ACL for several topics may have been replaced by one for each linked topic."""
    if acl in present:
        return False
    try:
        acl.validate()
    except InvalidRequestError:  # This cluster has no such kind, which `link status` says.
        return False
    if acl.resource_type != ResourceType.TOPIC:
        return True
    names = (
        (name for name in topics if covers(acl, name))
        if (topic := topic_of(acl)) is None
        else {topic}.intersection(topics)
    )
    return any(
        acl._replace(resource_name=name, pattern_type=PatternType.LITERAL.value) not in present
        for name in names
    )


def _key(quota: Quota) -> QuotaKey:
    names = {kind: name or DEFAULT for kind, name in quota.entity.items()}
    return QuotaKey(quota.key, names.get("user"), names.get("client-id"))


def _is_copied(quota: Quota) -> bool:
    try:
        _key(quota).validate(float(math.ceil(quota.value)))
    except InvalidRequestError, OverflowError, ValueError:
        return False
    return True


def _unread(what: str, side: str, error: AquiferError) -> Mismatch:
    return Mismatch(subject=what, difference=f"they cannot be read {side}: {error.message}")
