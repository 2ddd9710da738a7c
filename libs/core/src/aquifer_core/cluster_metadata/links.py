"""The constants and rules that all parts of a link share.

A link copies topics, group offsets, ACLs and quotas from another cluster, its *source*. Its *fence*
is an ACL that denies writes at the source. docs/internals/links.md explains how the parts work
together.
"""

import re
import zlib
from collections.abc import Collection, Iterable, Mapping
from enum import StrEnum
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
from aquifer_core.text.escaping import shell_arguments, shortened
from aquifer_core.text.patterns import alternatives, compile_pattern

ENFORCED_ACLS_FEATURE: Final = "enforced-acls"
"""The broker denies what no ACL allows."""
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

LOWER_LIMITS: Final = ("group.min.session.timeout.ms",)
CLIENT_SETTINGS: Final = (
    *("transaction.max.timeout.ms", "transactional.id.expiration.ms", "socket.request.max.bytes"),
    *("offsets.retention.minutes", "offset.metadata.max.bytes", "group.max.size", *LOWER_LIMITS),
    *("group.max.session.timeout.ms", "group.consumer.max.size", "group.consumer.assignors"),
    *("group.consumer.session.timeout.ms", "group.share.session.timeout.ms"),
    *("group.share.max.size", "group.share.max.share.sessions"),
    *("group.share.delivery.count.limit", "group.share.record.lock.duration.ms"),
    *("max.connections", "max.connections.per.ip"),
    *("auto.create.topics.enable", "delete.topic.enable"),
)
"""The settings of a broker that can refuse a client or drop its state, and are no default of a
topic config. Brokers register them.
"""

RESERVED_PREFIX: Final = "__"
"""Products keep their own topics under it, such as Amazon MSK its canary, whose writes never stop."""

UNPROVEN: Final = (
    "nothing shows that the producers have stopped, so a promotion could leave records behind; "
    "add --fence to have the source refuse them, or stop them and add --clients-stopped, or add "
    "--force to give up their later records"
)

OTHER_WAY: Final = (
    "a source that a link cannot read moves with MirrorMaker 2 (docs/install/moving-from-kafka.md)"
)

_NO_LIMIT: Final = str(2**63 - 1)
_MAX_LISTED_NAMES: Final = 5
_BRACKETED: Final = re.compile(r"\{[^{}]*\}|\[[^\[\]]*\]")


class Check(StrEnum):
    """The kinds of item on the checklist before a promotion."""

    LINK = "link"
    RECORDS = "records"
    PRODUCERS = "producers"
    TRANSACTIONS = "transactions"
    PROTECTION = "protection"
    TOPICS = "topics"
    GROUPS = "groups"
    MEMBERS = "members"
    ACLS = "acls"
    EVERYONE = "everyone"
    CONFIGS = "configs"
    SETTINGS = "settings"
    RETENTION = "retention"


ACCEPTABLE: Final = tuple(Check)[5:]
"""The kinds that `--accept` takes. Only `--force` passes the others, because they can leave records
behind or unreadable.
"""


class LinkPatterns:
    """The topics and groups that a link copies.

    An empty `excluded` leaves out no topic, and an empty `groups` no group.

    Raises:
        InvalidRequestError: A pattern is invalid or too large. The message names its option.
    """

    def __init__(self, topics: str, excluded: str = "", groups: str = "") -> None:
        self._topics = _compiled("--topics", topics)
        # A topic whose name begins with `__` is copied only if the pattern asks for it explicitly.
        # So remember the literal beginnings of the pattern's alternatives that start with `__`. For
        # `orders|__audit-.*`, that is `__audit-`.
        literal_prefixes = (alternative.start for alternative in alternatives(topics))
        self._reserved_prefixes = tuple(
            prefix for prefix in literal_prefixes if prefix.startswith(RESERVED_PREFIX)
        )
        self._excluded = _compiled("--exclude", excluded) if excluded else None
        self._groups = _compiled("--groups", groups) if groups else None
        for option, pattern in (("--topics", topics), ("--exclude", excluded)):
            # A comma or a space suggests a list such as `orders, users` instead of a pattern. Text
            # in brackets is removed first, because a comma is legitimate there, as in `{1,3}`.
            if re.search(r"[,\s]", _BRACKETED.sub("", pattern)):
                raise InvalidRequestError(
                    f"{option} has a comma or a space, which no topic name has; separate names "
                    "with |, as in 'orders|users'"
                )

    def has_topic(self, name: str) -> bool:
        """Whether the link copies a topic of this name."""
        return self._matches(name) and not self.passes_over(name)

    def passes_over(self, name: str) -> bool:
        """Whether a topic matches the pattern, but is left out for its reserved prefix `__`.

        The pattern must spell that prefix out. For example, the topic `__audit-1` is left out by
        the pattern `.*`, but is copied by `orders|__audit-.*`.
        """
        return (
            name.startswith(RESERVED_PREFIX)
            and self._matches(name)
            and not name.startswith(self._reserved_prefixes)
        )

    def _matches(self, name: str) -> bool:
        return bool(self._topics.fullmatch(name)) and not self.excludes(name)

    def excludes(self, name: str) -> bool:
        """Whether a topic is left out on purpose."""
        return self._excluded is not None and bool(self._excluded.fullmatch(name))

    def has_group(self, group_id: str) -> bool:
        """Whether the link copies this group's offsets."""
        return self._groups is None or bool(self._groups.fullmatch(group_id))


def _compiled(option: str, pattern: str) -> Any:
    """Compiles a pattern with RE2, or raises an `InvalidRequestError` if it is invalid or too large.

    `option` is the command-line option that gave the pattern, for the error message.
    """
    LINK_PATTERN.check(len(pattern))
    too_large = InvalidRequestError(f"{option} has too many repetitions; use * or + for some")
    # RE2 expands counted repetitions (`{3}`) and Unicode classes (`\pL`) before it applies its own
    # memory limit, so their number is limited here, before compiling.
    expansions = pattern.count("{") + pattern.count(r"\p") + pattern.count(r"\P")
    if expansions > REGEX_EXPANSIONS.most:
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
    # The limit grows with the pattern's length, so that a long list of plain names passes.
    if compiled.programsize > REGEX_PROGRAM.most + 2 * len(pattern):
        raise too_large
    return compiled


def login_purpose(name: str, addresses: Iterable[tuple[str, int]]) -> str:
    """Returns the text to which the encryption of a link's login is bound.

    The text names the source's brokers, so that the login cannot be sent to other brokers.
    """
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


def unfence_command(link: str, *, needs_login: bool) -> str:
    """The command that lifts a link's fences, between backticks."""
    options = "--command-config FILE" if needs_login else ""
    return f"`aquifer link unfence {shell_arguments(link, options=options)}`"


def copy_again_remedy(topic: str) -> str:
    """What to do about a copy that has lost records. A link cannot tell a loss at its source from compaction."""
    delete = f"`aquifer topics delete {shell_arguments(topic)}`"
    return (
        f"make sure that the source has lost no records of its own, and then run {delete} to have "
        "all of them copied again"
    )


def part_of(acl: Acl, parts: int) -> int:
    """Returns the index of the request that carries an ACL, when ACLs are split over `parts` requests.

    The index depends only on the principal, so that a principal's ACLs change together.
    """
    return zlib.crc32(acl.principal.encode()) % max(1, parts)


def acl_text(acl: Acl) -> str:
    """Describes a valid ACL, as in `allow read on group * for User:billing`."""
    words = [
        Permission(acl.permission_type).name,
        Operation(acl.operation).name,
        "on",
        ResourceType(acl.resource_type).name,
    ]
    name = shortened(acl.resource_name, 100)
    if acl.pattern_type == PatternType.PREFIXED:
        name += WILDCARD
    phrase = " ".join(words).lower().replace("_", " ")
    return f"{phrase} {name} for {shortened(acl.principal, 100)}"


def covers(acl: Acl, name: str) -> bool:
    """Whether an ACL applies to a resource of its type with this name."""
    if acl.pattern_type == PatternType.PREFIXED:
        return name.startswith(acl.resource_name)
    return acl.resource_name in (name, WILDCARD)


def topic_of(acl: Acl) -> str | None:
    """The topic that an ACL names, if it applies to only one."""
    is_literal = (acl.resource_type, acl.pattern_type) == (ResourceType.TOPIC, PatternType.LITERAL)
    return acl.resource_name if is_literal and acl.resource_name != WILDCARD else None


def named(what: str, names: Collection[str]) -> list[str]:
    """Returns a note that lists the first few names, or none if there are no names."""
    shown = ", ".join(shortened(name, 100) for name in sorted(names)[:_MAX_LISTED_NAMES])
    more = f" and {len(names) - _MAX_LISTED_NAMES} more" if len(names) > _MAX_LISTED_NAMES else ""
    return [f"{what}: {shown}{more}"] if names else []


def equivalent_configs(values: Mapping[str, str]) -> dict[str, str]:
    """Returns the config overrides that make a copied topic behave as it does at the source.

    `values` are the source topic's effective configs.
    """
    overrides = {}
    # Before Kafka 4.0, one config limits both past and future timestamps, unless the config for
    # that direction sets a limit. Aquifer uses only the two separate configs.
    if (combined_limit := values.get("message.timestamp.difference.max.ms")) is not None:
        for key in ("message.timestamp.before.max.ms", "message.timestamp.after.max.ms"):
            if values.get(key, _NO_LIMIT) == _NO_LIMIT:
                overrides[key] = combined_limit
    # In Kafka any negative size means "no limit", but Aquifer accepts only -1.
    if values.get("retention.bytes", "").startswith("-"):
        overrides["retention.bytes"] = "-1"
    return overrides
