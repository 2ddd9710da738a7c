"""Turns the options of `aquifer acls` into exact ACLs or a filter, and checks their values."""

import ipaddress
import itertools
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from aquifer_core.cluster_metadata.access import (
    CLUSTER_NAME,
    OPERATIONS,
    WILDCARD,
    Acl,
    Operation,
    PatternType,
    Permission,
    ResourceType,
)
from aquifer_core.cluster_metadata.topology import topic_name_problem
from aquifer_core.errors import InvalidRequestError
from aquifer_core.text.escaping import shortened

from aquifer_admin.output.errors import UsageError

type Resource = tuple[ResourceType, str]

CLUSTER: Final[Resource] = (ResourceType.CLUSTER, CLUSTER_NAME)

# What `kafka-acls.sh` grants.
_PRODUCER: Final = {
    ResourceType.TOPIC: (Operation.WRITE, Operation.DESCRIBE, Operation.CREATE),
    ResourceType.TRANSACTIONAL_ID: (Operation.WRITE, Operation.DESCRIBE),
}
_CONSUMER: Final = {
    ResourceType.TOPIC: (Operation.READ, Operation.DESCRIBE),
    ResourceType.GROUP: (Operation.READ,),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """The values of the options that select ACLs. An empty value means that the option was not given.

    `producer` and `consumer` are *roles*: shorthands for the operations that `kafka-acls.sh` grants
    to such a client.
    """

    principals: Sequence[str] = ()
    resources: Sequence[Resource] = ()
    operations: Sequence[Operation] = ()
    hosts: Sequence[str] = ()
    permission: Permission | None = None
    prefixed: bool = False
    producer: bool = False
    consumer: bool = False
    idempotent: bool = False

    def exact(self) -> list[Acl]:
        """Returns an ACL for every combination of the options' values, sorted.

        The defaults are ALLOW, literal names and the host `*`.

        Raises:
            UsageError: an option is missing, or would have no effect.
        """
        if not self.principals or not self.resources:
            raise UsageError(
                "give --principal, and --topic, --group, --transactional-id or --cluster"
            )
        if self.prefixed and set(self.resources) == {CLUSTER}:
            raise UsageError("--prefixed does not apply to --cluster")
        combinations = itertools.product(
            self._actions(), self.principals, map(java_host, self.hosts or [WILDCARD])
        )
        permission = self.permission or Permission.ALLOW
        return sorted(
            {
                Acl(kind, name, self._pattern(kind), principal, host, operation, permission)
                for ((kind, name), operation), principal, host in combinations
            }
        )

    def among(self, acls: Iterable[Acl], *, applying: bool = False) -> list[Acl]:
        """Returns the ACLs that agree with every given option.

        Args:
            applying: also return the broader ACLs that apply to the selection: those with a
                wildcard or a prefix that covers a selected resource, and those for `User:*`.
        """
        hosts = set(map(java_host, self.hosts))
        principals = set(self.principals)
        if applying and principals:
            principals.add("User:*")
        # An option that was not given is empty or None, and every ACL agrees with it.
        return [
            acl
            for acl in acls
            if (not principals or acl.principal in principals)
            and (not hosts or java_host(acl.host) in hosts)
            and (not self.operations or acl.operation in self.operations)
            and self.permission in (None, acl.permission_type)
            and self._has_resource(acl, applying=applying)
        ]

    def _has_resource(self, acl: Acl, *, applying: bool) -> bool:
        """Whether the ACL's resource agrees with the selected resources and with `--prefixed`.

        With `applying`, a prefix or a wildcard that covers a selected resource agrees too.
        """
        is_prefix = acl.pattern_type == PatternType.PREFIXED
        if not self.resources:
            return is_prefix or not self.prefixed
        names = [name for kind, name in self.resources if kind == acl.resource_type]
        if not applying:
            is_same_pattern = acl.pattern_type == self._pattern(acl.resource_type)
            return is_same_pattern and acl.resource_name in names
        if is_prefix:
            return any(name.startswith(acl.resource_name) for name in names)
        return any(acl.resource_name in (name, WILDCARD) for name in names)

    def _pattern(self, kind: int) -> PatternType:
        is_prefix = self.prefixed and kind != ResourceType.CLUSTER
        return PatternType.PREFIXED if is_prefix else PatternType.LITERAL

    def _actions(self) -> Iterable[tuple[Resource, Operation]]:
        """Returns the pairs of resource and operation, from either `--operation` or the roles."""
        if self.idempotent and not self.producer:
            raise UsageError("--idempotent needs --producer")
        has_operations = bool(self.operations)
        has_role = self.producer or self.consumer
        if has_operations == has_role:  # Both were given, or neither.
            raise UsageError("give either --operation, or --producer, --consumer or both")
        return (
            itertools.product(self.resources, self.operations) if self.operations else self._roles()
        )

    def _roles(self) -> Iterator[tuple[Resource, Operation]]:
        """Yields the pairs of resource and operation that `--producer` and `--consumer` stand for.

        Raises:
            UsageError: a role lacks a resource that it needs, or no role uses a given resource.
        """
        resource_kinds = {kind for kind, _ in self.resources}
        if ResourceType.TOPIC not in resource_kinds:
            raise UsageError("--producer and --consumer need --topic")
        if self.consumer and ResourceType.GROUP not in resource_kinds:
            raise UsageError("--consumer needs --group; give '*' for every group")
        # For each chosen role, the operations that it grants on each kind of resource.
        grants_of_roles: list[Mapping[ResourceType, Sequence[Operation]]] = []
        if self.producer:
            grants_of_roles.append(_PRODUCER)
        if self.consumer:
            grants_of_roles.append(_CONSUMER)
        if unused_kinds := resource_kinds.difference(*grants_of_roles):
            raise UsageError(
                f"--{word(ResourceType, min(unused_kinds))} has no effect here: --producer takes topics and"
                " transactional ids, and --consumer topics and groups"
            )
        for grants, resource in itertools.product(grants_of_roles, self.resources):
            kind, _ = resource
            for operation in grants.get(kind, ()):
                yield resource, operation
        if self.idempotent:
            yield CLUSTER, Operation.IDEMPOTENT_WRITE


def check_effective(acl: Acl) -> None:
    """Raises `UsageError` for an ACL that a broker would refuse, or would store and never match."""
    name = acl.resource_name
    is_topic_with_star = WILDCARD in name and acl.resource_type == ResourceType.TOPIC
    if acl.pattern_type == PatternType.PREFIXED and (name == WILDCARD or is_topic_with_star):
        raise UsageError(f"{shortened(name)!r} is no prefix; leave out the *, or --prefixed")
    if is_topic_with_star and name != WILDCARD:
        raise UsageError(
            f"* matches only on its own; for {shortened(name)!r}, give the start of the names and --prefixed"
        )
    if acl.resource_type == ResourceType.TOPIC:
        check_topic(name, is_prefix=acl.pattern_type == PatternType.PREFIXED)
    check_principal(acl.principal)
    _check_host(acl.host)
    if acl.operation != Operation.ALL:
        check_operation(ResourceType(acl.resource_type), Operation(acl.operation))
    try:
        acl.validate()
    except InvalidRequestError as error:
        raise UsageError(error.message) from None


def doubts_about(acl: Acl) -> Iterator[str]:
    """Yields a warning for each name in the ACL that is legal, but looks like a pattern or a list."""
    names = {"principal": acl.principal.partition(":")[2]}
    if acl.resource_type in (ResourceType.GROUP, ResourceType.TRANSACTIONAL_ID):
        names[word(ResourceType, acl.resource_type)] = acl.resource_name
    for kind, name in names.items():
        # A certificate's subject has commas, and may have a wildcard.
        is_subject = kind == "principal" and "=" in name
        if name != WILDCARD and not is_subject and re.search(r"[*,]|^\s|\s$", name):
            yield f"The {kind} {shortened(name)!r} is matched literally, with any *, comma or space."


def check_topic(name: str, *, is_prefix: bool = False) -> None:
    """Raises `UsageError` unless a topic can have this name or prefix, or it is the wildcard."""
    # "." and ".." are illegal names but legal prefixes, so they are checked with a letter added.
    problem = topic_name_problem(f"{name}x" if is_prefix and name in (".", "..") else name)
    if problem and name not in ("", WILDCARD):
        remedy = "; repeat --topic for each name" if "," in name else ""
        raise UsageError(f"no topic can match {shortened(name)!r}, which {problem}{remedy}")


def _check_host(host: str) -> None:
    """Raises `UsageError` unless `host` is `*`, or an address or CIDR block that a client can have."""
    if host == WILDCARD:
        return
    try:
        network = ipaddress.ip_network(host, strict=False)
    except ValueError:
        raise UsageError(
            f"invalid host {shortened(host)!r}; brokers compare addresses, so give one, a CIDR block or *"
        ) from None
    if network.is_unspecified or network.is_multicast:
        raise UsageError(f"no client connects from {host}; for every host, give *")


def check_principal(principal: str) -> None:
    """Raises `UsageError` for a misspelling of `User:name`."""
    kind, _, name = principal.partition(":")
    is_type_misspelled = kind != "User" and kind.strip().lower() == "user"
    if not name or name != name.strip() or is_type_misspelled:
        raise UsageError(f"invalid principal {shortened(principal)!r}; write User:NAME")
    if re.search(r"[,;\s]User:", name):
        raise UsageError(f"{shortened(principal)!r} is a list; repeat --principal for each user")


def check_operation(kind: ResourceType, operation: Operation) -> None:
    """Raises `UsageError` if no request needs the operation on that type of resource."""
    # Delete on the cluster allows deleting any topic, although Kafka does not list it.
    known = {*OPERATIONS[kind], *([Operation.DELETE] if kind == ResourceType.CLUSTER else [])}
    if operation not in known:
        raise UsageError(
            f"{word(Operation, operation)} does not apply to --{word(ResourceType, kind)}; use"
            f" {', '.join(word(Operation, name) for name in sorted(known))}"
        )


def principal_of(text: str) -> str:
    """Completes a principal: a name without a type is a user's."""
    return text if ":" in text else f"User:{text}"


def operation_of(text: str) -> Operation:
    """Parses `describe-configs`, `DESCRIBE_CONFIGS` or `DescribeConfigs`; raises `UsageError`."""
    wanted = text.upper().replace("-", "").replace("_", "")
    for operation in Operation:
        if operation.name.replace("_", "") == wanted:
            return operation
    known = ", ".join(word(Operation, operation) for operation in Operation)
    raise UsageError(f"unknown operation {shortened(text)!r}; use {known}")


def word(kind: type[IntEnum], value: int) -> str:
    """Returns an enum value as the options spell it, or its number if only a later Kafka knows it."""
    try:
        return kind(value).name.lower().replace("_", "-")
    except ValueError:
        return str(value)


def java_host(host: str) -> str:
    """Returns an IPv6 address as Java prints it, and any other host unchanged.

    Apache Kafka compares hosts as text, so the spelling matters.
    """
    try:
        address = ipaddress.IPv6Address(host)
    except ValueError:
        return host
    if address.ipv4_mapped or address.scope_id:
        return str(address.ipv4_mapped or host)
    return ":".join(f"{int(part, 16):x}" for part in address.exploded.split(":"))
