"""Lists, creates and deletes ACLs."""

from collections.abc import Collection, Sequence
from functools import partial
from typing import Any, Final

from aquifer_client.kafka.brokers import Address
from aquifer_core.cluster_metadata.access import Acl, Permission
from aquifer_core.errors import AquiferError, ErrorReason, PreconditionError

from aquifer_admin.access.failures import check
from aquifer_admin.kafka.cluster import KafkaCluster
from aquifer_admin.kafka.failures import extended
from aquifer_admin.output.values import counted

_ANY: Final = 1
_EVERY_ACL: Final = Acl(_ANY, None, _ANY, None, None, _ANY, _ANY)  # type: ignore[arg-type]
_ACLS_PER_REQUEST: Final = 500
"""This many ACLs fit the limits of one request, on broker nodes and on Apache Kafka."""


async def read_acls(cluster: KafkaCluster, broker: Address | None = None) -> list[Acl]:
    """Returns all ACLs, sorted. Asks `broker` if it is given, and otherwise any broker."""
    ask = partial(cluster.ask, broker) if broker else cluster.ask_any
    response = await ask("describe_acls", **_filter(_EVERY_ACL))
    check(response, "list ACLs", "describe")
    return sorted(
        _acl(resource, entry) for resource in response.resources for entry in resource.acls
    )


async def read_grants(cluster: KafkaCluster, users: Collection[str]) -> list[Acl]:
    """Returns the ALLOW ACLs whose principal is one of `users`, without those for `User:*`.

    Returns an empty list if the cluster has no authorizer.
    """
    try:
        acls = await read_acls(cluster) if users else []
    except PreconditionError as error:
        has_authorizer = error.reason is not ErrorReason.INVALID_CONFIGURATION
        if has_authorizer:
            raise
        return []
    principals = {f"User:{user}" for user in users} - {"User:*"}
    return [
        acl
        for acl in acls
        if acl.principal in principals and acl.permission_type == Permission.ALLOW
    ]


async def create_acls(cluster: KafkaCluster, acls: Sequence[Acl]) -> None:
    """Creates ACLs, in batches. Idempotent.

    After a failure some of the ACLs may exist; the error says how many are known to.
    """
    for start in range(0, len(acls), _ACLS_PER_REQUEST):
        creations = [acl._asdict() for acl in acls[start : start + _ACLS_PER_REQUEST]]
        for creation in creations:
            creation["resource_pattern_type"] = creation.pop("pattern_type")
        created_count = start
        try:
            results = (await cluster.ask_any("create_acls", creations=creations)).results
            created_count += sum(not result.error_code for result in results)
            for result in results:
                check(result, "create ACLs", "alter")
        except AquiferError as error:
            raise _with_progress(error, created_count, "created") from None


async def delete_acls(cluster: KafkaCluster, acls: Sequence[Acl]) -> None:
    """Deletes the given ACLs, in batches. Idempotent.

    Each ACL gets an exact filter, so an ACL that was created after the caller listed them is not
    deleted too. After a failure, the error says how many are known to be deleted.
    """
    for start in range(0, len(acls), _ACLS_PER_REQUEST):
        filters = list(map(_filter, acls[start : start + _ACLS_PER_REQUEST]))
        deleted_count = start
        try:
            results = (await cluster.ask_any("delete_acls", filters=filters)).filter_results
            matches = [match for result in results for match in result.matching_acls]
            deleted_count += sum(not match.error_code for match in matches)
            for outcome in (*results, *matches):
                check(outcome, "delete ACLs", "alter")
        except AquiferError as error:
            raise _with_progress(error, deleted_count, "deleted") from None


def _with_progress(error: AquiferError, done: int, verb: str) -> AquiferError:
    """Returns `error`, with a note that `done` ACLs had already been changed, if any had."""
    text = f"{counted(done, 'ACL')} had been {verb}; see `aquifer acls list`"
    return extended(error, text) if done else error


def _acl(resource: Any, entry: Any) -> Acl:
    """Builds an ACL from a DescribeAcls response, whose `resource` has the first three fields."""
    return Acl(
        *(getattr(resource, name) for name in Acl._fields[:3]),
        *(getattr(entry, name) for name in Acl._fields[3:]),
    )


def _filter(acl: Acl) -> dict[str, Any]:
    """Returns the fields of a Kafka ACL filter that has the values of `acl`."""
    return {
        "resource_type_filter": acl.resource_type,
        "resource_name_filter": acl.resource_name,
        "pattern_type_filter": acl.pattern_type,
        "principal_filter": acl.principal,
        "host_filter": acl.host,
        "operation": acl.operation,
        "permission_type": acl.permission_type,
    }
