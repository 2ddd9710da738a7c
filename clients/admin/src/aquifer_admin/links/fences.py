"""Denies writes to a link's topics at the source cluster, and allows them again.

A fence is an ACL at the source that denies writes to one topic. The link records a fence in
metadata before the ACL is created, and keeps the record until the ACL is deleted. Only that record
tells a fence from an operator's identical ACL, which is never lifted.
"""

from collections.abc import Collection, Sequence
from typing import Final

from aquifer_client.kafka.router import Results
from aquifer_core.cluster_metadata.access import WILDCARD, PatternType, ResourceType
from aquifer_core.cluster_metadata.links import fence_of
from aquifer_core.errors import (
    ErrorReason,
    InvalidRequestError,
    PreconditionError,
    UnavailableError,
)

from aquifer_admin.access.acls import delete_acls, read_acls
from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.kafka.cluster import KafkaCluster
from aquifer_admin.kafka.failures import whole
from aquifer_admin.links.status import read_link
from aquifer_admin.services.metadata import Metadata

_WITHOUT_FENCE: Final = "stop the clients, and use --clients-stopped in place of --fence"


async def unfenced(source: KafkaCluster, topics: Sequence[str]) -> list[str]:
    """Returns the topics that have no fence yet.

    Raises:
        InvalidRequestError: The source has no authorizer, or a fence would be the first ACL of a
            topic. Kafka can allow everyone to use a topic without ACLs, and a first ACL ends that.
    """
    try:
        acls = {acl for acl in await read_acls(source) if acl.resource_type == ResourceType.TOPIC}
    except PreconditionError as error:
        raise InvalidRequestError(f"the source has no authorizer; {_WITHOUT_FENCE}") from error
    names = {acl.resource_name for acl in acls if acl.pattern_type == PatternType.LITERAL}
    prefixes = tuple(
        {acl.resource_name for acl in acls if acl.pattern_type == PatternType.PREFIXED}
    )
    for topic in topics:
        has_acl = topic in names or WILDCARD in names or topic.startswith(prefixes)
        if not has_acl:
            raise InvalidRequestError(
                f"{topic!r} has no ACL at the source, so a fence could lock its readers out too; {_WITHOUT_FENCE}"
            )
    return [topic for topic in topics if fence_of(topic) not in acls]


async def is_stored(metadata: Metadata, link: str, topics: Collection[str]) -> bool:
    """Whether the link's fences of all `topics` are recorded in the bucket.

    With that record, a rebuilt database still knows that the fences belong to the link.
    """
    return set(topics) <= set((await read_link(metadata, link)).report.stored_fences)


async def await_everywhere(source: KafkaCluster, topics: Collection[str]) -> None:
    """Waits until every broker of the source has the topics' fences.

    Each broker learns of an ACL independently.

    Raises:
        UnavailableError: A broker still lacks a fence at the timeout.
    """

    async def check(broker_ids: list[int]) -> Results[int, None]:
        acls_by_broker = await in_parallel(
            read_acls(source, source.brokers[broker_id]) for broker_id in broker_ids
        )
        results: Results[int, None] = {}
        for broker_id, acls in zip(broker_ids, acls_by_broker, strict=True):
            if set(map(fence_of, topics)) <= set(acls):
                results[broker_id] = None
            else:
                # This error makes `retrying` ask the broker again.
                results[broker_id] = UnavailableError(
                    f"broker {broker_id} of the source does not have the fence; check it"
                )
        return results

    await source.describe(())  # Refreshes `source.brokers`.
    whole(await source.retrying(source.brokers, check))


async def lift(
    metadata: Metadata, link: str, source: KafkaCluster, topics: Collection[str]
) -> None:
    """Removes the fences of topics. Idempotent."""
    if topics:
        await delete_acls(source, list(map(fence_of, topics)))
        await metadata.record_fences(name=link, lifted=topics)


async def lift_all(metadata: Metadata, link: str, source: KafkaCluster) -> list[str]:
    """Removes the fences that a link has recorded, and returns the topics that had one.

    Raises:
        PreconditionError: A promotion of the link is waiting, and may rely on the fences.
    """
    present = set(await read_acls(source))
    found = await read_link(metadata, link)
    if found.requested:
        raise PreconditionError(
            f"a promotion of link {link!r} is waiting; if its command has ended, repeat this one in 10 s",
            reason=ErrorReason.NOT_READY,
        )
    await lift(metadata, link, source, found.fenced)
    return [name for name in found.fenced if fence_of(name) in present]
