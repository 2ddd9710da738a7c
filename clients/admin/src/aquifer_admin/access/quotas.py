"""Lists and changes client quotas (KIP-546)."""

from collections.abc import Mapping
from dataclasses import dataclass

from aquifer_admin.access.failures import check
from aquifer_admin.kafka.cluster import KafkaCluster

type Entity = Mapping[str, str | None]
"""The name for each entity type, which is `user`, `client-id` or `ip`. None is the default."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Quota:
    """A limit, in the unit of its key."""

    entity: Entity
    key: str
    value: float


async def read_quotas(cluster: KafkaCluster) -> list[Quota]:
    """Lists all quotas, sorted by entity and key.

    Each entity has its types in reverse alphabetical order, which puts `user` before `client-id`.
    """
    response = await cluster.ask_any("describe_client_quotas", components=[], strict=False)
    check(response, "list quotas", "describe-configs")
    found = []
    for entry in response.entries or ():
        types_and_names = [(part.entity_type, part.entity_name) for part in entry.entity]
        for value in entry.values:
            entity = dict(sorted(types_and_names, reverse=True))
            found.append(Quota(entity=entity, key=value.key, value=value.value))
    return sorted(found, key=_sort_key)


def _sort_key(quota: Quota) -> tuple[list[tuple[str, str]], str]:
    """Orders quotas by entity and then by key. A default entity, whose name is None, is first."""
    return [(kind, name or "") for kind, name in quota.entity.items()], quota.key


async def alter_quotas(
    cluster: KafkaCluster, entity: Entity, values: Mapping[str, float | None], *, dry_run: bool
) -> None:
    """Sets the quota `values` of one entity in one request. A value of None removes that quota.

    In a dry run, the broker only validates the change.
    """
    entry = {
        "entity": [{"entity_type": kind, "entity_name": name} for kind, name in entity.items()],
        "ops": [
            {"key": key, "value": float(value or 0), "remove": value is None}
            for key, value in values.items()
        ],
    }
    response = await cluster.ask_any("alter_client_quotas", entries=[entry], validate_only=dry_run)
    for result in response.entries:
        check(result, "change quotas", "alter-configs")
