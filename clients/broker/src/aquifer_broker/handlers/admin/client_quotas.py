"""DescribeClientQuotas and AlterClientQuotas (KIP-546)."""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final

from aquifer_core.cluster_metadata.quotas import DEFAULT, QUOTA_TYPES, QuotaChanges, QuotaKey
from aquifer_core.errors import AquiferError, InvalidRequestError
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.admin.acls import failure_of
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.entities import ErrorFields, no_error
from aquifer_broker.protocol.messages.requests import (
    AlterClientQuotasRequest,
    AlterClientQuotasRequestEntryData,
    ComponentData,
    DescribeClientQuotasRequest,
)
from aquifer_broker.protocol.messages.responses import (
    AlterClientQuotasResponse,
    DescribeClientQuotasEntityData,
    DescribeClientQuotasEntryData,
    DescribeClientQuotasResponse,
)
from aquifer_broker.quotas.cache import QuotaCache

_USER: Final = "user"
_CLIENT_ID: Final = "client-id"
_IP: Final = "ip"
_EXACT: Final = 0
_DEFAULT: Final = 1
_ANY: Final = 2

_Entity = frozenset[tuple[str, str | None]]
"""Entity types with their names, as in a request: None is the default."""


class ClientQuotaHandlers:
    """Serves v0 and v1 of both APIs."""

    def __init__(self, quotas: QuotaCache) -> None:
        self._quotas = quotas

    async def describe(
        self, call: Call[DescribeClientQuotasRequest]
    ) -> DescribeClientQuotasResponse:
        """Lists the entities that match a filter, with their quotas."""
        components = call.body.components
        if any(
            component.entity_type not in ("", _USER, _CLIENT_ID, _IP) for component in components
        ):
            return {
                "error_code": ErrorCode.unsupported_version,
                "error_message": f"the entity type must be {_USER}, {_CLIENT_ID} or {_IP}",
                "entries": (),
            }
        try:
            wanted = _filter(components)
            quotas = await self._quotas.latest()
        except AquiferError as error:
            return {**failure_of(error), "entries": ()}
        entries = await asyncio.to_thread(_matching, quotas, wanted, strict=call.body.strict)
        return {**no_error(), "entries": entries}

    async def alter(self, call: Call[AlterClientQuotasRequest]) -> AlterClientQuotasResponse:
        """Applies the quota changes of all valid entities in one write, and returns each one's result.

        An entity that is invalid or named twice gets an error, and keeps its quotas.
        """
        valid: dict[_Entity, QuotaChanges] = {}
        results: dict[_Entity, ErrorFields] = {}
        for entry in call.body.entries:
            entity = frozenset((part.entity_type, part.entity_name) for part in entry.entity)
            try:
                if entity in results:
                    valid.pop(entity, None)
                    raise InvalidRequestError("name each entity once per request")
                valid[entity], results[entity] = _changes(entry), no_error()
            except InvalidRequestError as error:
                results[entity] = failure_of(error)
        changes = {key: value for quotas in valid.values() for key, value in quotas.items()}
        if changes and not call.body.validate_only:
            try:
                await self._quotas.alter(changes)
            except AquiferError as error:
                results |= dict.fromkeys(valid, failure_of(error))
        return {
            "entries": [
                {**result, "entity": _entity_data(dict(entity))}
                for entity, result in results.items()
            ]
        }


def _filter(components: Sequence[ComponentData]) -> dict[str, str | None]:
    """Validates a request's filter, and returns the wanted name for each entity type.

    The name is `DEFAULT` (the empty string) for the default entity, and None for any entity.
    """
    wanted: dict[str, str | None] = {}
    for component in components:
        if not component.entity_type or component.entity_type in wanted:
            raise InvalidRequestError("each component needs an entity type of its own")
        if component.match_type not in (_EXACT, _DEFAULT, _ANY):
            raise InvalidRequestError(f"unknown match type {component.match_type}")
        has_name, needs_name = component.match is not None, component.match_type == _EXACT
        if has_name != needs_name:
            raise InvalidRequestError("an exact match needs a name, and other matches take none")
        # An exact match on the empty name must find nothing, but "" would find the default entity.
        # So the empty name is replaced by NUL, which no entity has.
        names = {_EXACT: component.match or "\0", _DEFAULT: DEFAULT, _ANY: None}
        wanted[component.entity_type] = names[component.match_type]
    if _IP in wanted and len(wanted) > 1:
        raise InvalidRequestError(f"{_IP} cannot be combined with {_USER} or {_CLIENT_ID}")
    return wanted


def _matching(
    quotas: Mapping[QuotaKey, float], wanted: Mapping[str, str | None], *, strict: bool
) -> list[DescribeClientQuotasEntryData]:
    """Returns a response entry, with all its quotas, for each entity that matches a filter.

    `wanted` maps entity types to a name, or to None for any name. With `strict`, an entity must
    have no other types.
    """
    entries: dict[tuple[str | None, str | None], DescribeClientQuotasEntryData] = {}
    for key, bytes_per_s in quotas.items():
        names = _names(key)  # Entity type -> name.
        if strict and len(names) != len(wanted):
            continue
        has_wanted_names = all(
            entity_type in names and name in (None, names[entity_type])
            for entity_type, name in wanted.items()
        )
        if has_wanted_names:
            # The default entity is stored with the name "", and is None in a response.
            entity = _entity_data(
                {entity_type: name or None for entity_type, name in names.items()}
            )
            entry = entries.setdefault((key.user, key.client_id), {"entity": entity, "values": []})
            entry["values"] = [*entry["values"], {"key": key.quota_type, "value": bytes_per_s}]
    return list(entries.values())


def _changes(entry: AlterClientQuotasRequestEntryData) -> QuotaChanges:
    """Validates one entity's operations, and returns each quota's new value (None removes it)."""
    names: dict[str, str] = {}
    for part in entry.entity:
        if part.entity_type not in (_USER, _CLIENT_ID):
            raise InvalidRequestError(
                f"entity type {part.entity_type[:100]!r} is not supported; use {_USER} or {_CLIENT_ID}"
            )
        if part.entity_name == "" or part.entity_type in names:
            raise InvalidRequestError(f"give one {part.entity_type}, which must not be empty")
        names[part.entity_type] = part.entity_name or DEFAULT
    if not names:
        raise InvalidRequestError(f"the entity is empty; give a {_USER}, a {_CLIENT_ID} or both")
    if len({op.key for op in entry.ops}) < len(entry.ops):
        raise InvalidRequestError("name each quota type once per entity")
    changes: dict[QuotaKey, float | None] = {}
    for op in entry.ops:
        # As in Kafka, removing a quota that cannot exist succeeds.
        if not op.remove or op.key in QUOTA_TYPES:
            key = QuotaKey(op.key, names.get(_USER), names.get(_CLIENT_ID))
            changes[key] = None if op.remove else op.value
            key.validate(changes[key])
    return changes


def _names(key: QuotaKey) -> dict[str, str]:
    pairs = ((_USER, key.user), (_CLIENT_ID, key.client_id))
    return {kind: name for kind, name in pairs if name is not None}


def _entity_data(names: Mapping[str, str | None]) -> list[DescribeClientQuotasEntityData]:
    return [{"entity_type": kind, "entity_name": name} for kind, name in names.items()]
