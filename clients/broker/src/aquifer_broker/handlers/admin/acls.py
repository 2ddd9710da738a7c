"""DescribeAcls, CreateAcls and DeleteAcls."""

import asyncio
from collections.abc import Iterable, Sequence
from typing import Any, Final

from aquifer_core.bounds.access import ACL_COMPARISONS, ACL_MATCHES
from aquifer_core.cluster_metadata import access
from aquifer_core.errors import AquiferError, InvalidRequestError
from kio.schema.errors import ErrorCode

from aquifer_broker.protocol.dispatch import Answer, Call
from aquifer_broker.protocol.entities import Sparse
from aquifer_broker.protocol.error_codes import error_code_of
from aquifer_broker.security.components import Security

_ANY: Final = 1
_MATCH: Final = 2
_DISABLED: Final = Sparse(
    error_code=ErrorCode.security_disabled,
    error_message="the broker has no authorizer; set authorizer.class.name",
)


def failure_of(error: AquiferError) -> Answer:
    """An element of a response with only its error."""
    return Sparse(error_code=error_code_of(error), error_message=str(error))


class AclHandlers:
    """Serves v1 to v3 of the three APIs."""

    def __init__(self, security: Security) -> None:
        self._is_enabled = security.config.authorizes
        self._cache = security.cache

    async def describe(self, call: Call) -> Answer:
        """Lists the ACLs that match a filter, by resource pattern."""
        if not self._is_enabled:
            return _DISABLED
        try:
            return await asyncio.to_thread(_described, call.body, (await self._cache.latest()).acls)
        except AquiferError as error:
            return failure_of(error)

    async def create(self, call: Call) -> Answer:
        """Stores the valid ACLs together."""
        if not self._is_enabled:
            return {"results": [_DISABLED for _ in call.body.creations]}
        acls = [
            access.Acl(
                creation.resource_type,
                creation.resource_name,
                creation.resource_pattern_type,
                creation.principal,
                creation.host,
                creation.operation,
                creation.permission_type,
            )
            for creation in call.body.creations
        ]
        distinct = dict.fromkeys(acls)
        failures: dict[access.Acl, Answer] = {}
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
        return {"results": [failures.get(acl, Sparse()) for acl in acls]}

    async def delete(self, call: Call) -> Answer:
        """Removes the ACLs that match any filter, together."""
        filters = call.body.filters
        if not self._is_enabled:
            return {"filter_results": [_DISABLED for _ in filters]}
        try:
            stored = (await self._cache.refresh()).acls
            matches = await asyncio.to_thread(_matching_each, filters, stored)
            removed = sorted({acl for found in matches for acl in found})
            await self._cache.alter(access.AccessChange(removed_acls=removed))
        except AquiferError as error:
            return {"filter_results": [failure_of(error)] * len(filters)}
        return {
            "filter_results": [
                Sparse(matching_acls=[Sparse(acl._asdict()) for acl in found]) for found in matches
            ]
        }


def _described(wanted: Any, stored: Iterable[access.Acl]) -> Answer:
    entries: dict[tuple[int, str, int], list[Answer]] = {}
    for acl in sorted(_matching(wanted, stored)):
        entries.setdefault(acl[:3], []).append(
            dict(zip(access.Acl._fields[3:], acl[3:], strict=True))
        )
    return Sparse(
        resources=[
            {"resource_type": kind, "resource_name": name, "pattern_type": pattern, "acls": acls}
            for (kind, name, pattern), acls in entries.items()
        ]
    )


def _matching_each(filters: Sequence[Any], stored: Sequence[access.Acl]) -> list[list[access.Acl]]:
    """The matches of each filter. One that names a resource or principal searches only their ACLs."""
    by_name: dict[str, list[access.Acl]] = {}
    by_principal: dict[str, list[access.Acl]] = {}
    for acl in stored:
        by_name.setdefault(acl.resource_name, []).append(acl)
        by_principal.setdefault(acl.principal, []).append(acl)

    def candidates(wanted: Any) -> Sequence[access.Acl]:
        choices = [stored]
        if wanted.resource_name_filter is not None and wanted.pattern_type_filter != _MATCH:
            choices.append(by_name.get(wanted.resource_name_filter, ()))
        if wanted.principal_filter is not None:
            choices.append(by_principal.get(wanted.principal_filter, ()))
        return min(choices, key=len)

    searched = {wanted: candidates(wanted) for wanted in filters}
    ACL_COMPARISONS.check(sum(map(len, searched.values())))
    found = {wanted: _matching(wanted, acls) for wanted, acls in searched.items()}
    matches = [found[wanted] for wanted in filters]
    ACL_MATCHES.check(sum(map(len, matches)))
    return matches


def _matching(wanted: Any, acls: Iterable[access.Acl]) -> list[access.Acl]:
    if (
        wanted.resource_type_filter not in (_ANY, *access.ResourceType)
        or wanted.pattern_type_filter not in (_ANY, _MATCH, *access.PatternType)
        or wanted.operation not in (_ANY, *access.Operation)
        or wanted.permission_type not in (_ANY, *access.Permission)
    ):
        raise InvalidRequestError(
            "the filter has an unknown resource type, pattern type, operation or permission"
        )
    return [
        acl
        for acl in acls
        if wanted.resource_type_filter in (_ANY, acl.resource_type)
        and wanted.pattern_type_filter in (_ANY, _MATCH, acl.pattern_type)
        and wanted.principal_filter in (None, acl.principal)
        and wanted.host_filter in (None, acl.host)
        and wanted.operation in (_ANY, acl.operation)
        and wanted.permission_type in (_ANY, acl.permission_type)
        and _matches_name(wanted.resource_name_filter, wanted.pattern_type_filter, acl)
    ]


def _matches_name(name: str | None, pattern_type: int, acl: access.Acl) -> bool:
    if name is None or pattern_type != _MATCH:
        return name in (None, acl.resource_name)
    if acl.pattern_type == access.PatternType.PREFIXED:
        return name.startswith(acl.resource_name)
    return acl.resource_name in (name, access.WILDCARD)
