"""ACLs and SCRAM credentials of the Kafka listeners. Enum values are those of the Kafka protocol."""

import hashlib
import ipaddress
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final, NamedTuple, Protocol

from aquifer_core.bounds.access import ACCESS_NAME, ACL_HOST, SCRAM_ITERATIONS, SCRAM_SALT
from aquifer_core.bounds.bound import Bound
from aquifer_core.cluster_metadata.quotas import QuotaStore
from aquifer_core.errors import InvalidRequestError

__all__ = [
    "CLUSTER_NAME",
    "INSPECTING",
    "MIN_SCRAM_ITERATIONS",
    "OPERATIONS",
    "SCRAM_HASHES",
    "WILDCARD",
    "AccessChange",
    "AccessState",
    "AccessStore",
    "Acl",
    "Operation",
    "PatternType",
    "Permission",
    "ResourceType",
    "ScramCredential",
]

CLUSTER_NAME: Final = "kafka-cluster"
WILDCARD: Final = "*"
SCRAM_HASHES: Final = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}
MIN_SCRAM_ITERATIONS: Final = 4096
_MIN_SALT_BYTES: Final = 12


class ResourceType(IntEnum):
    """What an ACL protects."""

    TOPIC = 2
    GROUP = 3
    CLUSTER = 4
    TRANSACTIONAL_ID = 5
    DELEGATION_TOKEN = 6
    USER = 7


class PatternType(IntEnum):
    """How an ACL's resource name is matched."""

    LITERAL = 3
    PREFIXED = 4


class Operation(IntEnum):
    """What an ACL allows or denies."""

    ALL = 2
    READ = 3
    WRITE = 4
    CREATE = 5
    DELETE = 6
    ALTER = 7
    DESCRIBE = 8
    CLUSTER_ACTION = 9
    DESCRIBE_CONFIGS = 10
    ALTER_CONFIGS = 11
    IDEMPOTENT_WRITE = 12
    CREATE_TOKENS = 13
    DESCRIBE_TOKENS = 14
    TWO_PHASE_COMMIT = 15


_COMMON: Final = (Operation.DESCRIBE, Operation.DESCRIBE_CONFIGS, Operation.ALTER_CONFIGS)
OPERATIONS: Final = {
    ResourceType.TOPIC: (
        *_COMMON,
        Operation.READ,
        Operation.WRITE,
        Operation.CREATE,
        Operation.DELETE,
        Operation.ALTER,
    ),
    ResourceType.GROUP: (*_COMMON, Operation.READ, Operation.DELETE),
    ResourceType.CLUSTER: (
        *_COMMON,
        Operation.CREATE,
        Operation.ALTER,
        Operation.CLUSTER_ACTION,
        Operation.IDEMPOTENT_WRITE,
    ),
    ResourceType.TRANSACTIONAL_ID: (
        Operation.DESCRIBE,
        Operation.WRITE,
        Operation.TWO_PHASE_COMMIT,
    ),
}
"""The operations that Kafka lists for each type of resource."""
INSPECTING: Final = (Operation.READ, Operation.DESCRIBE, Operation.DESCRIBE_CONFIGS)
"""The other operations on the remote log metadata topic need an ACL with its full name."""


class Permission(IntEnum):
    """The effect of an ACL."""

    DENY = 2
    ALLOW = 3


class Acl(NamedTuple):
    """An access control entry with its resource pattern (Kafka's `AclBinding`)."""

    resource_type: int
    resource_name: str
    pattern_type: int
    principal: str
    host: str
    operation: int
    permission_type: int

    def validate(self) -> None:
        """Raises `InvalidRequestError` unless the entry can be stored."""
        try:
            # Each of these calls raises `ValueError` for an invalid value. The results are unused.
            ResourceType(self.resource_type)
            PatternType(self.pattern_type)
            Operation(self.operation)
            Permission(self.permission_type)
            if "/" in self.host:
                ipaddress.ip_network(self.host, strict=False)
        except ValueError as error:
            raise InvalidRequestError(f"invalid ACL: {str(error)[:300]}") from None
        _check_text("resource name", self.resource_name)
        _check_text("principal", self.principal)
        _check_text("host", self.host, ACL_HOST)
        if ":" not in self.principal:
            raise InvalidRequestError("the principal must have the form User:name")
        if self.resource_type == ResourceType.CLUSTER and self.resource_name != CLUSTER_NAME:
            raise InvalidRequestError(f"the name of the cluster resource must be {CLUSTER_NAME}")


@dataclass(frozen=True, slots=True, kw_only=True)
class ScramCredential:
    """A user's verifier for one mechanism (RFC 5802)."""

    name: str
    mechanism: str
    iterations: int
    salt: bytes = field(repr=False)
    stored_key: bytes = field(repr=False)
    server_key: bytes = field(repr=False)

    def validate(self) -> None:
        """Raises `InvalidRequestError` unless a client could authenticate with the credential."""
        _check_text("user name", self.name)
        if self.mechanism not in SCRAM_HASHES:
            raise InvalidRequestError(f"the mechanism must be one of {', '.join(SCRAM_HASHES)}")
        SCRAM_ITERATIONS.check(self.iterations)
        if self.iterations < MIN_SCRAM_ITERATIONS:
            raise InvalidRequestError(f"iterations must be at least {MIN_SCRAM_ITERATIONS}")
        SCRAM_SALT.check(len(self.salt))
        if len(self.salt) < _MIN_SALT_BYTES:
            raise InvalidRequestError(f"the salt must have at least {_MIN_SALT_BYTES} bytes")
        size = hashlib.new(SCRAM_HASHES[self.mechanism]).digest_size
        if not len(self.stored_key) == len(self.server_key) == size:
            raise InvalidRequestError(f"the keys of {self.mechanism} must have {size} bytes")


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessState:
    """All stored ACLs and credentials. While `suspended`, they may be stale and grant nothing."""

    version: int
    suspended: bool
    acls: Sequence[Acl] = ()
    credentials: Sequence[ScramCredential] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessChange:
    """An atomic change. Credentials are removed by name and mechanism."""

    added_acls: Sequence[Acl] = ()
    removed_acls: Sequence[Acl] = ()
    added_credentials: Sequence[ScramCredential] = ()
    removed_credentials: Sequence[tuple[str, str]] = ()


class AccessStore(QuotaStore, Protocol):
    """The brokers' operations of AccessControlService, whose contract lists the errors."""

    async def sync(self, seen_version: int, *, cached: bool) -> AccessState | None:
        """Returns all ACLs and credentials, or None if the caller's cached state is current.

        A `seen_version` above the database's marks the stored state as `suspended`.
        """

    async def alter(self, change: AccessChange) -> None:
        """Applies a change. Idempotent."""


def _check_text(what: str, text: str, length: Bound = ACCESS_NAME) -> None:
    length.check(len(text.encode()))
    if not text or "\0" in text:
        raise InvalidRequestError(f"the {what} must not be empty or contain NUL")
