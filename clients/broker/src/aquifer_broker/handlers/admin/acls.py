"""DescribeAcls, CreateAcls and DeleteAcls."""

import asyncio
from collections.abc import Iterable, Sequence
from typing import Final

from aquifer_core.bounds.access import ACL_COMPARISONS, ACL_MATCHES
from aquifer_core.cluster_metadata import access
from aquifer_core.errors import AquiferError, InvalidRequestError
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.authorization.changes import acl_of
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.entities import ErrorFields, no_error
from aquifer_broker.protocol.error_codes import error_code_of
from aquifer_broker.protocol.messages.requests import (
    CreateAclsRequest,
    DeleteAclsFilter,
    DeleteAclsRequest,
    DescribeAclsRequest,
)
from aquifer_broker.protocol.messages.responses import (
    AclDescription,
    CreateAclsResponse,
    DeleteAclsFilterResult,
    DeleteAclsMatchingAcl,
    DeleteAclsResponse,
    DescribeAclsResponse,
)
from aquifer_broker.security.components import Security

_ANY: Final = 1
_MATCH: Final = 2
_DISABLED: Final[ErrorFields] = {
    "error_code": ErrorCode.security_disabled,
    "error_message": "the broker has no authorizer; set authorizer.class.name",
}

type _Filter = DescribeAclsRequest | DeleteAclsFilter


def failure_of(error: AquiferError) -> ErrorFields:
    """The keys with which a response, or a part of it, reports an error."""
    return {"error_code": error_code_of(error), "error_message": str(error)}


class AclHandlers:
    """Serves v1 to v3 of DescribeAcls, CreateAcls and DeleteAcls."""

    def __init__(self, security: Security) -> None:
        self._is_enabled = security.config.authorizes
        self._cache = security.cache

    async def describe(self, call: Call[DescribeAclsRequest]) -> DescribeAclsResponse:
        """Lists the ACLs that match a filter, by resource pattern."""
        if not self._is_enabled:
            return {**_DISABLED, "resources": ()}
        try:
            return await asyncio.to_thread(_described, call.body, (await self._cache.latest()).acls)
        except AquiferError as error:
            return {**failure_of(error), "resources": ()}

    async def create(self, call: Call[CreateAclsRequest]) -> CreateAclsResponse:
        """Validates each ACL, stores the valid ones in one change, and returns a result for each."""
        if not self._is_enabled:
            return {"results": [_DISABLED for _ in call.body.creations]}
        acls = [acl_of(creation) for creation in call.body.creations]
        distinct = dict.fromkeys(acls)
        failures: dict[access.Acl, ErrorFields] = {}
        for acl in distinct:
            try:
                acl.validate()
            except InvalidRequestError as error:
                failures[acl] = failure_of(error)
        valid = [acl for acl in distinct if acl not in failures]
        try:
            await self._cache.refresh()
            await self._cache.alter(access.AccessChange(added_acls=valid))
        except AquiferError as error:
            failures |= dict.fromkeys(valid, failure_of(error))
        return {"results": [failures.get(acl, no_error()) for acl in acls]}

    async def delete(self, call: Call[DeleteAclsRequest]) -> DeleteAclsResponse:
        """Removes the ACLs that match any filter in one change, and returns each filter's matches."""
        filters = call.body.filters
        if not self._is_enabled:
            return {"filter_results": [{**_DISABLED, "matching_acls": ()} for _ in filters]}
        try:
            stored = (await self._cache.refresh()).acls
            matches = await asyncio.to_thread(_matching_each, filters, stored)
            removed = sorted({acl for found in matches for acl in found})
            await self._cache.alter(access.AccessChange(removed_acls=removed))
        except AquiferError as error:
            failed: DeleteAclsFilterResult = {**failure_of(error), "matching_acls": ()}
            return {"filter_results": [failed] * len(filters)}
        return {
            "filter_results": [
                {**no_error(), "matching_acls": list(map(_deleted, found))} for found in matches
            ]
        }


def _described(wanted: DescribeAclsRequest, stored: Iterable[access.Acl]) -> DescribeAclsResponse:
    """Returns the ACLs that match the request's filter, grouped by resource pattern."""
    entries: dict[tuple[int, str, int], list[AclDescription]] = {}
    for acl in sorted(_matching(wanted, stored)):
        # The first three fields are the resource's type, name and pattern type.
        entries.setdefault(acl[:3], []).append(_description(acl))
    return {
        **no_error(),
        "resources": [
            {"resource_type": kind, "resource_name": name, "pattern_type": pattern, "acls": acls}
            for (kind, name, pattern), acls in entries.items()
        ],
    }


def _description(acl: access.Acl) -> AclDescription:
    return {
        "principal": acl.principal,
        "host": acl.host,
        "operation": acl.operation,
        "permission_type": acl.permission_type,
    }


def _deleted(acl: access.Acl) -> DeleteAclsMatchingAcl:
    return {
        **no_error(),
        "resource_type": acl.resource_type,
        "resource_name": acl.resource_name,
        "pattern_type": acl.pattern_type,
        **_description(acl),
    }


def _matching_each(
    filters: Sequence[DeleteAclsFilter], stored: Sequence[access.Acl]
) -> list[list[access.Acl]]:
    """Returns the matching ACLs for each filter, in the filters' order.

    A filter that names a resource or a principal is compared only with the ACLs of that name. The
    totals of comparisons and of matches are checked against their limits.
    """
    by_name: dict[str, list[access.Acl]] = {}
    by_principal: dict[str, list[access.Acl]] = {}
    for acl in stored:
        by_name.setdefault(acl.resource_name, []).append(acl)
        by_principal.setdefault(acl.principal, []).append(acl)

    def candidates(acl_filter: DeleteAclsFilter) -> Sequence[access.Acl]:
        """Returns the shortest list that is sure to contain all ACLs that the filter matches."""
        choices = [stored]
        # With MATCH, a name also matches the ACLs of its prefixes and of the wildcard.
        if acl_filter.resource_name_filter is not None and acl_filter.pattern_type_filter != _MATCH:
            choices.append(by_name.get(acl_filter.resource_name_filter, ()))
        if acl_filter.principal_filter is not None:
            choices.append(by_principal.get(acl_filter.principal_filter, ()))
        return min(choices, key=len)

    candidates_by_filter = {acl_filter: candidates(acl_filter) for acl_filter in filters}
    ACL_COMPARISONS.check(sum(map(len, candidates_by_filter.values())))
    matches_by_filter = {
        acl_filter: _matching(acl_filter, acls) for acl_filter, acls in candidates_by_filter.items()
    }
    matches = [matches_by_filter[acl_filter] for acl_filter in filters]
    ACL_MATCHES.check(sum(map(len, matches)))
    return matches


def _matching(acl_filter: _Filter, acls: Iterable[access.Acl]) -> list[access.Acl]:
    """Returns the ACLs that match a filter; raises `InvalidRequestError` for an unknown code in it."""
    if (
        acl_filter.resource_type_filter not in (_ANY, *access.ResourceType)
        or acl_filter.pattern_type_filter not in (_ANY, _MATCH, *access.PatternType)
        or acl_filter.operation not in (_ANY, *access.Operation)
        or acl_filter.permission_type not in (_ANY, *access.Permission)
    ):
        raise InvalidRequestError(
            "the filter has an unknown resource type, pattern type, operation or permission"
        )
    return [
        acl
        for acl in acls
        if acl_filter.resource_type_filter in (_ANY, acl.resource_type)
        and acl_filter.pattern_type_filter in (_ANY, _MATCH, acl.pattern_type)
        and acl_filter.principal_filter in (None, acl.principal)
        and acl_filter.host_filter in (None, acl.host)
        and acl_filter.operation in (_ANY, acl.operation)
        and acl_filter.permission_type in (_ANY, acl.permission_type)
        and _matches_name(acl_filter.resource_name_filter, acl_filter.pattern_type_filter, acl)
    ]


def _matches_name(name: str | None, pattern_type: int, acl: access.Acl) -> bool:
    if name is None or pattern_type != _MATCH:
        return name in (None, acl.resource_name)
    if acl.pattern_type == access.PatternType.PREFIXED:
        return name.startswith(acl.resource_name)
    return acl.resource_name in (name, access.WILDCARD)
