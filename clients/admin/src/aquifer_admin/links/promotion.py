"""Asks a link's manager for a promotion, and fences the source's topics if that is wanted."""

import asyncio
import uuid
from collections.abc import Callable, Sequence
from contextlib import suppress

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_core.cluster_metadata._links import fence_of
from aquifer_core.cluster_metadata.access import WILDCARD, Acl, PatternType, ResourceType
from aquifer_core.errors import AquiferError, InvalidRequestError
from aquifer_core.text.escaping import shell_arguments, shortened

from aquifer_admin.access.acls import create_acls, delete_acls, read_acls
from aquifer_admin.kafka.cluster import KafkaCluster
from aquifer_admin.kafka.failures import extended
from aquifer_admin.links.status import POLL_S, LinkStatus
from aquifer_admin.services.metadata import Metadata


def chosen_topics(status: LinkStatus, names: Sequence[str]) -> list[str]:
    """Returns the named topics, or all of the link's.

    Raises:
        InvalidRequestError: One has no copy, or the link has no topic.
    """
    see = f"see `aquifer link status {shell_arguments(status.name)}`"
    copied = {row.topic for row in status.topics if row.state != "refused"}
    wanted = set(names) or {row.topic for row in status.topics}
    if missing := wanted - copied:
        others = "" if names else ", or name the other topics"
        raise InvalidRequestError(
            f"link {status.name!r} has no copy of {shortened(min(missing))!r}; {see}{others}"
        )
    if not wanted:
        raise InvalidRequestError(f"link {status.name!r} has no topic; {see}")
    return sorted(wanted)


async def promote(
    metadata: Metadata,
    status: LinkStatus,
    topics: Sequence[str],
    *,
    force: bool,
    fenced: KafkaCluster | None,
    wait_s: float,
    on_wait: Callable[[Sequence[str]], None],
) -> list[str]:
    """Promotes topics. Returns what still stands in the way after the wait; the request is then withdrawn.

    Args:
        fenced: The source, if writes to the topics are to be denied there. Those that are not promoted are left as they were.
        on_wait: Gets the blockers after each poll that has not ended the wait.
    """
    promotion = pb.Promotion(id=uuid.uuid4().hex, topics=topics, force=force)
    fences = await _missing_fences(fenced, topics) if fenced else []
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + wait_s

    async def give_up() -> pb.PromoteLinkResponse:
        try:
            last = await metadata.promote_link(name=status.name, promotion=promotion, withdraw=True)
            kept = {fence_of(topic.name) for topic in last.promoted}
            if fenced:
                await delete_acls(fenced, [fence for fence in fences if fence not in kept])
        except AquiferError as error:
            left = " and writes to the source may still be denied" if fences else ""
            raise extended(
                error, f"the topics may have been promoted{left}; repeat the command"
            ) from error
        return last

    try:
        if fenced:
            await create_acls(fenced, fences)
        while True:
            state = await metadata.promote_link(name=status.name, promotion=promotion)
            if state.done or loop.time() >= deadline_s:
                break
            on_wait(state.blockers)
            await asyncio.sleep(POLL_S)
    except (AquiferError, asyncio.CancelledError):
        await give_up()
        raise
    if not state.done:
        return [] if (await give_up()).done else list(state.blockers)
    with suppress(AquiferError):  # It lapses anyway.
        await metadata.promote_link(name=status.name, promotion=promotion, withdraw=True)
    return []


async def _missing_fences(source: KafkaCluster, topics: Sequence[str]) -> list[Acl]:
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
    return [fence for fence in map(fence_of, topics) if fence not in acls]
