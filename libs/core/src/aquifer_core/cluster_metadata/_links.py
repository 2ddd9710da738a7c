"""What the parts of a link agree on. docs/internals/links.md explains how they work together."""

import re
import zlib
from collections.abc import Iterable
from typing import Any, Final

from aquifer_core.bounds.coordination import REGEX_EXPANSIONS, REGEX_PROGRAM
from aquifer_core.bounds.services import LINK_PATTERN
from aquifer_core.cluster_metadata.access import (
    WILDCARD,
    Acl,
    Operation,
    PatternType,
    Permission,
    ResourceType,
)
from aquifer_core.errors import InvalidRequestError
from aquifer_core.text._patterns import compile_pattern
from aquifer_core.text.escaping import shortened

LINK_FEATURE: Final = "linked-topics"
GROUPS, ACLS, QUOTAS = SKIPPABLE = ("groups", "acls", "quotas")

PLAIN_PROPERTIES: Final = frozenset(
    {
        *("security.protocol", "ssl.truststore.certificates", "ssl.protocol"),
        *("ssl.enabled.protocols", "ssl.cipher.suites", "ssl.endpoint.identification.algorithm"),
    }
)
"""The client properties that are no secret. A login with any other is stored sealed."""

STORAGE_CONFIGS: Final = (
    *("remote.", "local.retention.", "diskless.", "aquifer.", "unclean.leader.", "internal."),
    *("leader.replication.", "follower.replication."),
)
"""The prefixes of the topic configs that say where a cluster keeps replicas and segments. A link does not copy them."""

_BRACKETED: Final = re.compile(r"\{[^{}]*\}|\[[^\[\]]*\]")


class LinkPatterns:
    """The topics and groups that a link copies. An empty `excluded` leaves out no topic, and an empty `groups` no group.

    Raises:
        InvalidRequestError: A pattern is invalid or too large. The message names its option.
    """

    def __init__(self, topics: str, excluded: str = "", groups: str = "") -> None:
        self._topics = _compiled("--topics", topics)
        self._excluded = _compiled("--exclude", excluded) if excluded else None
        self._groups = _compiled("--groups", groups) if groups else None
        for option, pattern in (("--topics", topics), ("--exclude", excluded)):
            if re.search(r"[,\s]", _BRACKETED.sub("", pattern)):
                raise InvalidRequestError(
                    f"{option} has a comma or a space, which no topic name has; separate names with |, as in 'orders|users'"
                )

    def has_topic(self, name: str) -> bool:
        """Whether the link copies a topic of this name."""
        return bool(self._topics.fullmatch(name)) and not self.excludes(name)

    def excludes(self, name: str) -> bool:
        """Whether a topic is left out on purpose."""
        return self._excluded is not None and bool(self._excluded.fullmatch(name))

    def has_group(self, group_id: str) -> bool:
        """Whether the link copies this group's offsets."""
        return self._groups is None or bool(self._groups.fullmatch(group_id))


def _compiled(option: str, pattern: str) -> Any:
    LINK_PATTERN.check(len(pattern))
    too_large = InvalidRequestError(f"{option} has too many repetitions; use * or + for some")
    # RE2 expands these before it applies its memory limit.
    if sum(map(pattern.count, ("{", r"\p", r"\P"))) > REGEX_EXPANSIONS.most:
        raise too_large
    try:
        compiled = compile_pattern(pattern)
    except ValueError as error:
        looks_around = re.search(r"\(\?<?[!=]", pattern)
        remedy = (
            "RE2 has no lookaround, so leave topics out with --exclude"
            if looks_around
            else "write it like 'orders|users-.*'"
        )
        raise InvalidRequestError(
            f"{option} is not a regular expression ({shortened(str(error), 100)}); {remedy}"
        ) from None
    if compiled.programsize > REGEX_PROGRAM.most + 2 * len(pattern):
        raise too_large
    return compiled


def login_purpose(name: str, addresses: Iterable[tuple[str, int]]) -> str:
    """The purpose for which a link's login is sealed. It names the brokers, so that the login cannot be sent to others."""
    return " ".join(["link", name, *sorted(f"{host}:{port}" for host, port in addresses)])


def fence_of(topic: str) -> Acl:
    """The ACL that denies everyone but super users to write to a topic."""
    return Acl(
        ResourceType.TOPIC.value,
        topic,
        PatternType.LITERAL.value,
        f"User:{WILDCARD}",
        WILDCARD,
        Operation.WRITE.value,
        Permission.DENY.value,
    )


def part_of(acl: Acl, parts: int) -> int:
    """The number of the request that carries an ACL, if all of them take this many. A principal's ACLs change together."""
    return zlib.crc32(acl.principal.encode()) % max(1, parts)


def topic_of(acl: Acl) -> str | None:
    """The topic that an ACL names, if it applies to only one."""
    is_literal = (acl.resource_type, acl.pattern_type) == (ResourceType.TOPIC, PatternType.LITERAL)
    return acl.resource_name if is_literal and acl.resource_name != WILDCARD else None
