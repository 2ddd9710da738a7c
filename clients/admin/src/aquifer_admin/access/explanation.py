"""Finds the rule that allows or denies an operation, with the ACL evaluation that brokers use.

The *protected topic* is the remote log metadata topic. On broker nodes, only an ACL with that
topic's full name allows changing it; a wildcard or a prefix does not. ACLs are *suspended* after a
recovery until an operator confirms them, and meanwhile only super users are allowed anything.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any, Final

from aquifer_core.cluster_metadata.access import (
    INSPECTING,
    Acl,
    Operation,
    Permission,
    ResourceType,
)
from aquifer_core.cluster_metadata.acl_index import AclIndex, Decision
from aquifer_core.cluster_metadata.metadata_topic import DEFAULT_NAME
from aquifer_core.errors import AquiferError
from aquifer_core.text.escaping import shell_word, shortened

from aquifer_admin.access.failures import STANDARD_AUTHORIZER
from aquifer_admin.access.selection import CLUSTER, Resource, java_host, word
from aquifer_admin.kafka.cluster import KafkaCluster
from aquifer_admin.output.errors import UsageError

_SUPER_USERS: Final = "super.users"
_ALLOW_EVERYONE: Final = "allow.everyone.if.no.acl.found"
_AUTHORIZER: Final = "authorizer.class.name"
_PRINCIPAL_BUILDER: Final = "principal.builder.class"
_USUAL_BUILDERS: Final = (
    "",
    "org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder",
)
_LAST_LEVEL_WITHOUT_CIDR: Final = 30
"""The highest `metadata.version` of Apache Kafka 4.3."""
_ONLY_ON_NODES: Final = "aquifer.authentication.timeout.ms"


class Ground(StrEnum):
    """The rule that decides a verdict."""

    SUPER_USER = "super_user"
    SUSPENDED = "suspended"
    DENY_ACL = "deny_acl"
    ALLOW_ACL = "allow_acl"
    PROTECTED_TOPIC = "protected_topic"
    NO_MATCHING_ACL = "no_matching_acl"
    NO_ACL_ON_RESOURCE = "no_acl_on_resource"


@dataclass(frozen=True, slots=True, kw_only=True)
class Question:
    """The operation to explain: may this principal do it to this resource?

    If `host` is None, only the ACLs for every host (`*`) count.
    """

    principal: str
    operation: Operation
    resource: Resource
    host: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Authorizer:
    """The broker settings that decide a verdict together with the ACLs. None means unknown.

    Attributes:
        allows_everyone: the value of `allow.everyone.if.no.acl.found`.
        why_unknown: a clause that completes "... is unknown, because".
        has_other_principals: a plugin of Apache Kafka may match principals of another type than
            User.
        ignores_cidr: the brokers compare a host only as text, as Apache Kafka does before 4.4.
    """

    super_users: frozenset[str] | None = None
    allows_everyone: bool | None = None
    on_broker_nodes: bool | None = None
    is_suspended: bool | None = None
    class_name: str | None = None
    why_unknown: str = ""
    has_other_principals: bool = False
    ignores_cidr: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Explanation:
    """Whether an operation is allowed, and why.

    Attributes:
        allowed: None if it depends on `allow.everyone.if.no.acl.found`, and that is unknown.
        overridden: ACLs that match and allow, but lose.
        other_hosts: ACLs that would match from another host.
        unknown: the settings that could not be read, and could change the verdict.
    """

    allowed: bool | None
    ground: Ground
    deciding: Sequence[Acl] = ()
    overridden: Sequence[Acl] = ()
    other_hosts: Sequence[Acl] = ()
    unknown: Sequence[str] = ()
    notices: Sequence[str] = ()


async def read_authorizer(cluster: KafkaCluster) -> Authorizer:
    """Returns the authorizer settings of the brokers that show their configs.

    The super users and `allow.everyone.if.no.acl.found` are None (unknown) if those brokers differ
    in them. The other settings are the first broker's.
    """
    answers = (await cluster.broker_configs(cluster.brokers)).values()
    configs = [answer for answer in answers if not isinstance(answer, AquiferError)]
    if not configs:
        return Authorizer(
            why_unknown="no broker showed its settings, for which this login needs describe-configs on the cluster"
        )
    each_broker = list(map(_authorizer, configs))
    first = each_broker[0]
    if first.class_name == STANDARD_AUTHORIZER:
        first = replace(first, ignores_cidr=await _predates_cidr(cluster))
    unknown_settings: dict[str, Any] = {
        name: None
        for name in ("super_users", "allows_everyone")
        if any(getattr(other, name) != getattr(first, name) for other in each_broker)
    }
    return (
        replace(first, **unknown_settings, why_unknown="brokers differ in it")
        if unknown_settings
        else first
    )


async def _predates_cidr(cluster: KafkaCluster) -> bool:
    """Whether a broker says that it is Apache Kafka 4.3 or older. False if the request fails."""
    with suppress(AquiferError):
        response = await cluster.ask_any(
            "api_versions", client_software_name="aquifer", client_software_version="unknown"
        )
        return any(
            feature.name == "metadata.version" and feature.max_version <= _LAST_LEVEL_WITHOUT_CIDR
            for feature in response.supported_features
        )
    return False


async def check_supported(cluster: KafkaCluster, acls: Sequence[Acl]) -> None:
    """Raises `UsageError` for an ACL that this cluster's brokers could never match.

    Only an ACL with a CIDR block, or with a principal of another type than User, depends on the
    brokers. Their settings are read only if there is such an ACL.
    """
    broker_dependent = [
        acl for acl in acls if "/" in acl.host or not acl.principal.startswith("User:")
    ]
    authorizer = await read_authorizer(cluster) if broker_dependent else Authorizer()
    for acl in broker_dependent:
        check_principal_type(acl.principal, authorizer)
        if "/" in acl.host and authorizer.ignores_cidr:
            raise UsageError(
                f"Apache Kafka before 4.4 never matches the CIDR block {acl.host}; repeat --host for each address"
            )


def check_principal_type(principal: str, authorizer: Authorizer) -> None:
    """Raises `UsageError` unless a client of these brokers can have a principal of this type."""
    if not principal.startswith("User:") and not authorizer.has_other_principals:
        raise UsageError(
            f"every client's principal has the type User, not {shortened(principal.partition(':')[0])!r};"
            f" for a name with colons, write --principal {shortened(shell_word(f'User:{principal}'))}"
        )


def explain(question: Question, acls: Sequence[Acl], authorizer: Authorizer) -> Explanation:
    """Returns the verdict that a broker would give on `question`, with the ACLs that decide it.

    The notices of the result name unknown settings and other facts that could change the outcome.
    """
    if question.principal in (authorizer.super_users or ()):
        return Explanation(allowed=True, ground=Ground.SUPER_USER)
    if authorizer.ignores_cidr:
        # An ACL with a CIDR block must match no host. It stays in the list, because a resource that
        # has any ACL is not subject to `allow.everyone.if.no.acl.found`.
        acls = [
            acl._replace(host=f"{acl.host} (ignored)") if "/" in acl.host else acl for acl in acls
        ]
    index = AclIndex(acls, default=bool(authorizer.allows_everyone))
    needs_full_name = _is_protected(question) and bool(authorizer.on_broker_nodes)
    verdict = _verdict(
        _decide(index, question, by_name=needs_full_name), authorizer, by_name=needs_full_name
    )
    if needs_full_name and verdict.allowed:
        # Wildcards and prefixes match the protected topic too, but do not allow changing it.
        _, topic_name = question.resource
        named = [acl for acl in verdict.deciding if acl.resource_name == topic_name]
        verdict = replace(verdict, deciding=named)
    unknown: list[str] = []
    if verdict.allowed is None:
        unknown.append(_ALLOW_EVERYONE)
    if not verdict.allowed and authorizer.super_users is None:
        unknown.append(_SUPER_USERS)
    notices = [
        *(
            f"{setting} could change this. It is unknown, because {authorizer.why_unknown}."
            for setting in unknown
        ),
        *_caveats(question, verdict, authorizer),
        *_alternative_permissions(question, verdict, index),
    ]
    return replace(verdict, unknown=unknown, notices=notices)


def _authorizer(configs: Mapping[str, str]) -> Authorizer:
    """Reads the authorizer's settings from a broker's configs.

    Apache Kafka lists `super.users` and `allow.everyone.if.no.acl.found` only if they are set, and
    then hides their values. An empty value from Apache Kafka therefore means unknown.
    """
    is_broker_node = bool(configs.get(_ONLY_ON_NODES))

    super_users_text = configs.get(_SUPER_USERS)
    listed_names = [name.strip() for name in (super_users_text or "").split(";")]
    super_users = frozenset(name for name in listed_names if name)
    are_super_users_hidden = super_users_text == "" and not is_broker_node

    allows_everyone: bool | None = None
    if allow_everyone_text := configs.get(_ALLOW_EVERYONE, "false"):
        allows_everyone = allow_everyone_text.strip().lower() == "true"

    # A custom authorizer or principal builder may use other types of principal than User.
    authorizer_class = configs.get(_AUTHORIZER) or STANDARD_AUTHORIZER
    builders = (value for key, value in configs.items() if key.endswith(_PRINCIPAL_BUILDER))
    has_custom_builder = any(builder not in _USUAL_BUILDERS for builder in builders)
    has_plugins = authorizer_class != STANDARD_AUTHORIZER or has_custom_builder
    return Authorizer(
        has_other_principals=has_plugins and not is_broker_node,
        super_users=None if are_super_users_hidden else super_users,
        allows_everyone=allows_everyone,
        on_broker_nodes=is_broker_node,
        class_name=None if is_broker_node else configs.get(_AUTHORIZER),
        why_unknown="Apache Kafka hides its value",
    )


def _decide(index: AclIndex, question: Question, *, by_name: bool = False) -> Decision:
    """Evaluates `question` against the ACLs. With `by_name`, only the resource's full name allows."""
    host = java_host(question.host or "")
    return index.decide(
        question.principal, host, question.operation, *question.resource, by_name=by_name
    )


def _verdict(decision: Decision, authorizer: Authorizer, *, by_name: bool) -> Explanation:
    """Turns the ACLs' decision into an explanation that names the deciding rule.

    `by_name` says that the question is about changing the protected topic on broker nodes.
    """
    allows = sorted(acl for acl in decision.matching if acl.permission_type == Permission.ALLOW)
    denies = sorted(set(decision.matching).difference(allows))
    base = Explanation(
        allowed=decision.allowed,
        ground=Ground.NO_MATCHING_ACL,
        other_hosts=sorted(decision.other_hosts),
    )
    if authorizer.is_suspended:
        return replace(base, allowed=False, ground=Ground.SUSPENDED, overridden=allows)
    if denies:
        return replace(base, ground=Ground.DENY_ACL, deciding=denies, overridden=allows)
    if by_name and not decision.allowed:
        return replace(base, ground=Ground.PROTECTED_TOPIC, overridden=allows)
    if allows:
        return replace(base, ground=Ground.ALLOW_ACL, deciding=allows)
    if not decision.has_acls:
        return replace(base, allowed=authorizer.allows_everyone, ground=Ground.NO_ACL_ON_RESOURCE)
    return base


def _is_protected(question: Question) -> bool:
    """Whether the operation does more to the protected topic than read or describe it."""
    is_metadata_topic = question.resource == (ResourceType.TOPIC, DEFAULT_NAME)
    return is_metadata_topic and question.operation not in INSPECTING


def _caveats(question: Question, verdict: Explanation, authorizer: Authorizer) -> Iterator[str]:
    """Yields a sentence for each reason why the brokers might decide otherwise than `verdict`.

    A field of `authorizer` that is None is unknown. The verdict was made without that setting.
    """
    if authorizer.class_name not in (None, STANDARD_AUTHORIZER):
        yield f"This is the verdict of Kafka's StandardAuthorizer; the brokers use {authorizer.class_name}."
    if verdict.allowed and authorizer.on_broker_nodes and authorizer.is_suspended is None:
        yield "This assumes that no recovery has suspended the ACLs; `aquifer access confirm` shows that."
    if verdict.allowed and authorizer.on_broker_nodes is None and _is_protected(question):
        yield "On broker nodes, only an ACL with this topic's full name allows changing it."
    if not authorizer.on_broker_nodes:
        # Apache Kafka compares hosts as text, so an IPv6 address must be spelled as Java prints it.
        for host in sorted({acl.host for acl in verdict.deciding}):
            if host != java_host(host):
                yield f"Apache Kafka ignores an ACL for the host {host}; it must be written {java_host(host)}."


def _alternative_permissions(
    question: Question, verdict: Explanation, index: AclIndex
) -> Iterator[str]:
    """Yields a sentence if the operation is not allowed, but another permission has its effect.

    Brokers accept Create or Delete on the cluster in place of the same on a topic, and Write on any
    topic in place of IdempotentWrite.
    """
    operation = question.operation
    if verdict.allowed or verdict.ground in (Ground.SUSPENDED, Ground.PROTECTED_TOPIC):
        return
    if (
        question.resource[0] == ResourceType.TOPIC
        and operation in (Operation.CREATE, Operation.DELETE)
        and _decide(index, replace(question, resource=CLUSTER)).allowed
    ):
        verb = word(Operation, operation)
        yield f"It can still {verb} the topic, because it is allowed {verb} on the cluster."
    if operation == Operation.IDEMPOTENT_WRITE and index.allows_some_topic(
        question.principal, java_host(question.host or ""), Operation.WRITE
    ):
        yield "It can still use an idempotent producer, because it may write to a topic."
