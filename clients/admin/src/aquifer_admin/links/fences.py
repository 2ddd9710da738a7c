"""Denies writes to a link's topics at the source, and allows them again.

The link records a fence before it exists and until it is gone, so that one which an interruption leaves is a finding.
"""

from collections.abc import Collection, Sequence

from aquifer_core.cluster_metadata._links import fence_of
from aquifer_core.cluster_metadata.access import WILDCARD, PatternType, ResourceType
from aquifer_core.errors import ErrorReason, InvalidRequestError, PreconditionError

from aquifer_admin.access.acls import create_acls, delete_acls, read_acls
from aquifer_admin.kafka.cluster import KafkaCluster
from aquifer_admin.links.status import read_link
from aquifer_admin.services.metadata import Metadata


async def unfenced(source: KafkaCluster, topics: Sequence[str]) -> list[str]:
    """Returns the topics that have no fence yet.

    Raises:
        InvalidRequestError: A fence would be the first ACL of a topic.
    """
    acls = {acl for acl in await read_acls(source) if acl.resource_type == ResourceType.TOPIC}
    names = {acl.resource_name for acl in acls if acl.pattern_type == PatternType.LITERAL}
    prefixes = tuple(
        {acl.resource_name for acl in acls if acl.pattern_type == PatternType.PREFIXED}
    )
    for topic in topics:
        if names.isdisjoint((topic, WILDCARD)) and not topic.startswith(prefixes):
            raise InvalidRequestError(
                f"{topic!r} has no ACL at the source, so a fence could lock its readers out too; stop its producers, and omit --fence"
            )
    return [topic for topic in topics if fence_of(topic) not in acls]


async def fence(
    metadata: Metadata, link: str, source: KafkaCluster, topics: Collection[str]
) -> None:
    """Denies writes to topics."""
    if topics:
        await metadata.record_fences(name=link, added=topics)
        await create_acls(source, list(map(fence_of, topics)))


async def lift(
    metadata: Metadata, link: str, source: KafkaCluster, topics: Collection[str]
) -> None:
    """Removes the fences of topics. Idempotent."""
    if topics:
        await delete_acls(source, list(map(fence_of, topics)))
        await metadata.record_fences(name=link, lifted=topics)


async def lift_all(metadata: Metadata, link: str, source: KafkaCluster) -> list[str]:
    """Removes the fences of a link's topics that are not promoted, and returns the topics that had one.

    Raises:
        PreconditionError: A promotion is waiting.
    """
    present = set(await read_acls(source))
    found = await read_link(metadata, link)
    if found.requested:
        raise PreconditionError(
            f"a promotion of link {link!r} is waiting; if its command has ended, repeat this one in 10 s",
            reason=ErrorReason.NOT_READY,
        )
    # Release 0.5.0 has not recorded its fences.
    names = {*found.fenced, *(topic.name for topic in found.topics if not topic.sealed)}
    fenced = sorted(name for name in names if fence_of(name) in present)
    await lift(metadata, link, source, sorted({*fenced, *found.fenced}))
    return fenced
