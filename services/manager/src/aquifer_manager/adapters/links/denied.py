"""Finds the topics that a link's source cluster hides from the link's user.

It also finds out whether the source serves clients that no ACL allows. `SAMPLE` is a made-up name
with which the source's authorizer is probed.
"""

import re
from collections.abc import Collection
from contextlib import suppress
from typing import Final

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_client.kafka.probes import SAMPLE, is_denied, samples
from aquifer_core.cluster_metadata.access import Acl, ResourceType
from aquifer_core.cluster_metadata.links import covers
from aquifer_core.cluster_metadata.metadata_topic import DEFAULT_NAME
from aquifer_core.errors import PermissionDeniedError

from aquifer_manager.adapters.links.parts import LinkContext
from aquifer_manager.adapters.links.source import Source

_INTERNAL: Final = (
    "__consumer_offsets",
    "__transaction_state",
    "__share_group_state",
    DEFAULT_NAME,
)
_ALLOW_EVERYONE: Final = "allow.everyone.if.no.acl.found"


class DeniedTopics:
    """The topics that a link's pattern names or may match, and that the link cannot get.

    Attributes:
        internal: Named topics that belong to the brokers.
        denies_some: The link's user may not describe every topic that could match.
    """

    def __init__(self, context: LinkContext) -> None:
        self.internal: list[str] = []
        self.denies_some = False
        self._context = context
        self._absent: list[str] = []
        self._denied: list[str] = []

    async def look(self, source: Source) -> None:
        """Asks the source about the link's topic pattern, and records what is absent or denied.

        The source is asked about one name for each `|` alternative of the pattern. For
        `orders|app-.*`, those are the literal name `orders`, and a made-up name that starts with
        `app-`. The source logs each refusal, so call this rarely.
        """
        context = self._context
        is_literal = samples(
            context.link.topics
        )  # Each name to ask about -> whether it is literal.
        codes = await source.topic_errors(
            [name for name in is_literal if not context.patterns.excludes(name)]
        )
        denied = [name for name, code in codes.items() if code == "topic_authorization_failed"]
        absent = (name for name, code in codes.items() if code == "unknown_topic_or_partition")
        self._absent = [name for name in absent if is_literal.get(name)]
        self._denied = [name for name in denied if is_literal.get(name)]
        # The other denied names are made up, and stand for the topics that a wildcard may match.
        self.denies_some = len(denied) > len(self._denied)
        self.internal = [name for name in codes if name in _INTERNAL]

    def absent(self, seen: Collection[str]) -> list[str]:
        """The named topics that the source lacks, and that the link has not seen since."""
        # A dot in a name of the pattern stands for any character.
        absent = (name for name in self._absent if name not in self.internal)
        return [name for name in absent if not any(re.fullmatch(name, one) for one in seen)]

    def refused(self, seen: Collection[str]) -> list[pb.TopicProgress]:
        """The report's rows for the named topics that the link's user may not describe."""
        problem = "the link's user may not describe it; grant Read and DescribeConfigs on it, or correct --topics"
        return [
            pb.TopicProgress(name=name, problem=problem)
            for name in self._denied
            if name not in seen
        ]


async def may_allow_everyone(source: Source, acls: Collection[Acl]) -> bool:
    """Returns whether the source may let any client use a resource that has no ACL.

    The broker config `allow.everyone.if.no.acl.found` says so, but Kafka may hide its value. In
    that case the source is asked about a made-up topic or group that no ACL covers. A refusal
    proves that the value is false.
    """
    with suppress(PermissionDeniedError):  # Without the config, the probes below still work.
        values = await source.broker_configs(min(source.brokers), [_ALLOW_EVERYONE])
        # `broker_configs` returns "set" for a value that Kafka hides.
        value = values.get(_ALLOW_EVERYONE, "false").strip().lower()
        if value != "set":
            return value == "true"
    types_with_acl = {acl.resource_type for acl in acls if covers(acl, SAMPLE)}
    if ResourceType.TOPIC not in types_with_acl:
        codes = await source.topic_errors([SAMPLE])
        return "topic_authorization_failed" not in codes.values()
    if ResourceType.GROUP not in types_with_acl:
        groups = [{"group_id": SAMPLE, "topics": ()}]
        response = await source.ask(None, "offset_fetch", groups=groups, require_stable=False)
        return not any(map(is_denied, response.groups))
    # ACLs cover the made-up topic and group, so neither probe can reveal the value. It could still
    # matter for transactional ids, unless ACLs cover those too.
    return ResourceType.TRANSACTIONAL_ID not in types_with_acl
