"""What the parts of a link agree on. docs/internals/links.md explains how they work together."""

from collections.abc import Iterable
from typing import Final

from aquifer_core.cluster_metadata.access import (
    WILDCARD,
    Acl,
    Operation,
    PatternType,
    Permission,
    ResourceType,
)

LINK_FEATURE: Final = "linked-topics"
DEFAULT_DELAY_MS: Final = 30_000
GROUPS, ACLS, QUOTAS = SKIPPABLE = ("groups", "acls", "quotas")

PLAIN_PROPERTIES: Final = frozenset(
    {
        *("security.protocol", "ssl.truststore.certificates", "ssl.protocol"),
        *("ssl.enabled.protocols", "ssl.cipher.suites", "ssl.endpoint.identification.algorithm"),
    }
)
"""The client properties that are no secret. A login with any other is stored sealed."""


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


def topic_of(acl: Acl) -> str | None:
    """The topic that an ACL names, if it applies to only one."""
    is_literal = (acl.resource_type, acl.pattern_type) == (ResourceType.TOPIC, PatternType.LITERAL)
    return acl.resource_name if is_literal and acl.resource_name != WILDCARD else None
