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
_AT_ONCE: Final = 500
"""Fits the limits of one request on both kinds of broker."""


async def read_acls(cluster: KafkaCluster, broker: Address | None = None) -> list[Acl]:
    """Lists all ACLs, sorted, as one broker or any has them."""
    ask = partial(cluster.ask, broker) if broker else cluster.ask_any
    response = await ask("describe_acls", **_filter(_EVERY_ACL))
    check(response, "list ACLs", "describe")
    return sorted(
        _acl(resource, entry) for resource in response.resources for entry in resource.acls
    )


async def read_grants(cluster: KafkaCluster, users: Collection[str]) -> list[Acl]:
    """Lists the ACLs that allow something to these users by name. A cluster without an authorizer has none."""
    try:
        acls = await read_acls(cluster) if users else []
    except PreconditionError as error:
        if error.reason is not ErrorReason.INVALID_CONFIGURATION:
            raise
        return []
    principals = {f"User:{user}" for user in users} - {"User:*"}
    return [
        acl
        for acl in acls
        if acl.principal in principals and acl.permission_type == Permission.ALLOW
    ]


async def create_acls(cluster: KafkaCluster, acls: Sequence[Acl]) -> None:
    """Creates ACLs. Idempotent; after a failure, some of them may exist."""
    for start in range(0, len(acls), _AT_ONCE):
        creations = [acl._asdict() for acl in acls[start : start + _AT_ONCE]]
        for creation in creations:
            creation["resource_pattern_type"] = creation.pop("pattern_type")
        stored = start
        try:
            results = (await cluster.ask_any("create_acls", creations=creations)).results
            stored += sum(not result.error_code for result in results)
            for result in results:
                check(result, "create ACLs", "alter")
        except AquiferError as error:
            raise _partly(error, stored, "created") from None


async def delete_acls(cluster: KafkaCluster, acls: Sequence[Acl]) -> None:
    """Removes exactly these, so that none that was created since the listing goes with them. Idempotent."""
    for start in range(0, len(acls), _AT_ONCE):
        filters = list(map(_filter, acls[start : start + _AT_ONCE]))
        removed = start
        try:
            results = (await cluster.ask_any("delete_acls", filters=filters)).filter_results
            matches = [match for result in results for match in result.matching_acls]
            removed += sum(not match.error_code for match in matches)
            for outcome in (*results, *matches):
                check(outcome, "delete ACLs", "alter")
        except AquiferError as error:
            raise _partly(error, removed, "deleted") from None


def _partly(error: AquiferError, done: int, verb: str) -> AquiferError:
    text = f"{counted(done, 'ACL')} had been {verb}; see `aquifer acls list`"
    return extended(error, text) if done else error


def _acl(resource: Any, entry: Any) -> Acl:
    return Acl(
        *(getattr(resource, name) for name in Acl._fields[:3]),
        *(getattr(entry, name) for name in Acl._fields[3:]),
    )


def _filter(acl: Acl) -> dict[str, Any]:
    return {
        "resource_type_filter": acl.resource_type,
        "resource_name_filter": acl.resource_name,
        "pattern_type_filter": acl.pattern_type,
        "principal_filter": acl.principal,
        "host_filter": acl.host,
        "operation": acl.operation,
        "permission_type": acl.permission_type,
    }
