"""Evaluates ACLs with the semantics of Kafka's `StandardAuthorizer`."""

import functools
import ipaddress
import itertools
from collections.abc import Iterable
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.access import (
    WILDCARD,
    Acl,
    Operation,
    PatternType,
    Permission,
    ResourceType,
)

_IMPLIED_BY: Final = {
    Operation.DESCRIBE: (Operation.READ, Operation.WRITE, Operation.DELETE, Operation.ALTER),
    Operation.DESCRIBE_CONFIGS: (Operation.ALTER_CONFIGS,),
}
_ANY_USER: Final = "User:*"
_CACHED_DECISIONS: Final = 32_768
_MAX_CACHED_NAME: Final = 256


class Decision(NamedTuple):
    """An authorization decision, with the ACLs that led to it.

    Attributes:
        has_acls: the resource has an ACL, for whichever principal or operation.
        matching: the ACLs for this principal, operation and host.
        other_hosts: the ACLs that would match if the request came from another host.
    """

    allowed: bool
    has_acls: bool
    matching: list[Acl]
    other_hosts: list[Acl]


class AclIndex:
    """An immutable set of ACLs. DENY overrides ALLOW; `default` decides for a resource without any ACL."""

    def __init__(self, acls: Iterable[Acl], *, default: bool) -> None:
        """Indexes the ACLs by resource pattern and principal.

        For each ACL that allows an operation on topics, it also stores one *sample*: a topic name
        that the ACL matches. `allows_some_topic` tries these names.
        """
        self._default = default
        # (resource type, pattern type, resource name) -> principal -> ACLs.
        self._by_pattern: dict[tuple[int, int, str], dict[str, list[Acl]]] = {}
        self._sample_topics_by_principal: dict[str, set[str]] = {}
        for acl in acls:
            pattern = (acl.resource_type, acl.pattern_type, acl.resource_name)
            self._by_pattern.setdefault(pattern, {}).setdefault(acl.principal, []).append(acl)
            if acl.resource_type == ResourceType.TOPIC and acl.permission_type == Permission.ALLOW:
                # The sample of a prefix is the prefix plus NUL. No ACL's name contains NUL, so this
                # sample stands for any name with the prefix that has no more specific ACL.
                suffix = "\0" if acl.pattern_type == PatternType.PREFIXED else ""
                self._sample_topics_by_principal.setdefault(acl.principal, set()).add(
                    acl.resource_name + suffix
                )
        # `decide` looks up only the prefixes of a name that have one of these lengths.
        self._prefix_lengths = {
            len(name) for _, kind, name in self._by_pattern if kind == PatternType.PREFIXED
        }
        self._cached = functools.lru_cache(_CACHED_DECISIONS)(self._allows)

    def allows(
        self,
        principal: str,
        host: str,
        operation: Operation,
        resource: ResourceType,
        name: str,
        *,
        by_name: bool = False,
    ) -> bool:
        """Whether a principal may perform an operation on the named resource from a host.

        With `by_name`, only an ACL with exactly this resource name can allow the operation.
        """
        # A long name bypasses the cache, which bounds the cache's memory.
        decide = self._cached if len(name) <= _MAX_CACHED_NAME else self._allows
        return decide(principal, host, operation, resource, name, by_name=by_name)

    def allows_some_topic(self, principal: str, host: str, operation: Operation) -> bool:
        """Whether any topic name exists for which the operation is allowed (KIP-679).

        It need not try every name. For each ALLOW ACL on topics that applies to the principal, it
        tries one name that the ACL matches. It also tries the name NUL, which stands for a topic
        that no ACL mentions.
        """
        names = (
            "\0",
            *self._sample_topics_by_principal.get(principal, ()),
            *self._sample_topics_by_principal.get(_ANY_USER, ()),
        )
        return any(
            self.allows(principal, host, operation, ResourceType.TOPIC, name) for name in names
        )

    def decide(
        self,
        principal: str,
        host: str,
        operation: Operation,
        resource: ResourceType,
        name: str,
        *,
        by_name: bool = False,
    ) -> Decision:
        """Returns whether a principal may perform an operation, with the ACLs that decide it.

        With `by_name`, only an ACL with exactly this resource name can allow the operation. Unlike
        `allows`, this is not cached.
        """
        # The patterns that match the resource are its name, the wildcard, and prefixes of its name.
        patterns = [(resource, PatternType.LITERAL, literal) for literal in {name, WILDCARD}]
        patterns += [
            (resource, PatternType.PREFIXED, name[:prefix_length])
            for prefix_length in self._prefix_lengths
            if prefix_length <= len(name)
        ]
        resource_acls = [
            self._by_pattern[pattern] for pattern in patterns if pattern in self._by_pattern
        ]
        matching: list[Acl] = []
        other_hosts: list[Acl] = []
        for by_principal, user in itertools.product(resource_acls, {principal, _ANY_USER}):
            for acl in by_principal.get(user, ()):
                if not _covers(acl, operation):
                    continue
                if _matches_host(acl.host, host):
                    matching.append(acl)
                else:
                    other_hosts.append(acl)
        if any(acl.permission_type != Permission.ALLOW for acl in matching):
            allowed = False  # A DENY overrides every ALLOW.
        elif by_name:
            allowed = any(acl.resource_name == name for acl in matching)
        elif resource_acls:
            allowed = bool(matching)
        else:
            allowed = self._default  # The resource has no ACL for any principal.
        return Decision(allowed, bool(resource_acls), matching, other_hosts)

    def _allows(
        self,
        principal: str,
        host: str,
        operation: Operation,
        resource: ResourceType,
        name: str,
        *,
        by_name: bool,
    ) -> bool:
        return self.decide(principal, host, operation, resource, name, by_name=by_name).allowed


def _covers(acl: Acl, operation: Operation) -> bool:
    return acl.operation in (operation, Operation.ALL) or (
        acl.permission_type == Permission.ALLOW and acl.operation in _IMPLIED_BY.get(operation, ())
    )


def _matches_host(pattern: str, host: str) -> bool:
    """Whether an ACL's host (`*`, an address or a CIDR block) covers a client's address.

    An IPv4-mapped IPv6 address counts as its IPv4 address.
    """
    if pattern in (WILDCARD, host):
        return True
    try:
        address = ipaddress.ip_address(host)
        unmapped_address = getattr(address, "ipv4_mapped", None) or address
        return unmapped_address in ipaddress.ip_network(pattern, strict=False)
    except ValueError:
        return False
