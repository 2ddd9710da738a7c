"""`aquifer quotas`: list, create and delete client quotas.

A quota applies to an *entity*: a user, a client id or an IP address, or a combination. It maps each
of those types to a name, or to None for the type's default.
"""

import ipaddress
import math
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Annotated, Final

import typer
from aquifer_core.cluster_metadata.quotas import QUOTA_TYPES
from aquifer_core.errors import InvalidRequestError
from aquifer_core.text.escaping import shortened

from aquifer_admin.access.quotas import Entity, Quota, alter_quotas, read_quotas
from aquifer_admin.kafka.cluster import connect
from aquifer_admin.output.documents import Document
from aquifer_admin.output.errors import UsageError
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.changes import change_report, delete_shown
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.kafka_options import at_most_one
from aquifer_admin.terminal.kafka_settings import admin_settings
from aquifer_admin.terminal.prompts import DryRunOption, YesOption
from aquifer_admin.terminal.render import Column, Report, table
from aquifer_admin.terminal.units import bytes_per_second

app = typer.Typer(help="List, create and delete client quotas.", no_args_is_help=True)

_KEYS: Final = (
    *QUOTA_TYPES,
    *("request_percentage", "controller_mutation_rate", "connection_creation_rate"),
)


def _entity_text(entity: Entity) -> str:
    parts = (
        f"default {kind}" if name is None else f"{kind} {name!r}" for kind, name in entity.items()
    )
    return ", ".join(parts)


def _value_text(value: float | None) -> str:
    return "-" if value is None else f"{value:,}"


_COLUMNS: Final = (
    Column(key="entity", header="ENTITY", show=_entity_text, wraps=True),
    Column(key="key", header="QUOTA"),
    Column(key="value", header="VALUE", show=_value_text, justify="right"),
)
_PREVIOUS: Final = Column(key="previous_value", header="BEFORE", show=_value_text, justify="right")

# Lists, because the parser would drop all but the last value of a repeated option.
_Name = list[str] | None
User = Annotated[_Name, typer.Option("--user", metavar="NAME", help="A user, without User:.")]
ClientId = Annotated[_Name, typer.Option("--client-id", metavar="ID", help="A client id.")]
Ip = Annotated[
    _Name, typer.Option("--ip", metavar="ADDRESS", help="An address; Apache Kafka only.")
]
DefaultUser = Annotated[bool, typer.Option("--default-user", help="Each user without its own.")]
DefaultClientId = Annotated[
    bool, typer.Option("--default-client-id", help="Each client id without its own.")
]
DefaultIp = Annotated[bool, typer.Option("--default-ip", help="Each address without its own.")]


@command(app, "list", talks_kafka=True)
async def list_quotas(
    session: Session,
    *,
    user: User = None,
    default_user: DefaultUser = False,
    client_id: ClientId = None,
    default_client_id: DefaultClientId = False,
    ip: Ip = None,
    default_ip: DefaultIp = False,
) -> Report:
    """List the quotas whose entity includes the given parts."""
    wanted = _entity((user, default_user), (client_id, default_client_id), (ip, default_ip))
    async with connect(session, admin_settings(session)) as cluster:
        stored = await read_quotas(cluster)
    rows = _rows(quota for quota in stored if wanted.items() <= quota.entity.items())
    return Report(document={"quotas": rows}, body=table("Quotas", _COLUMNS, rows))


@command(app, "create", talks_kafka=True)
async def create(
    session: Session,
    quotas: Annotated[
        list[str],
        typer.Argument(
            metavar="KEY=VALUE...",
            help="Such as producer_byte_rate=10MiB/s or consumer_byte_rate=1GB.",
        ),
    ],
    *,
    user: User = None,
    default_user: DefaultUser = False,
    client_id: ClientId = None,
    default_client_id: DefaultClientId = False,
    ip: Ip = None,
    default_ip: DefaultIp = False,
    dry_run: DryRunOption = False,
) -> Report:
    """Set or change quotas of one entity. Its other quotas stay."""
    entity = _require_entity(
        _entity((user, default_user), (client_id, default_client_id), (ip, default_ip))
    )
    _check_effective(entity)
    values = dict(map(_assignment, quotas))
    if len(values) < len(quotas):
        raise UsageError("give each quota once")
    async with connect(session, admin_settings(session)) as cluster:
        before = [quota for quota in await read_quotas(cluster) if quota.entity == entity]
        await alter_quotas(cluster, entity, values, dry_run=dry_run)
    previous = {row["key"]: row["value"] for row in _rows(before)}
    new_rows = _rows(Quota(entity=entity, key=key, value=values[key]) for key in sorted(values))
    rows = [row | {"previous_value": previous.get(row["key"])} for row in new_rows]
    return change_report("created", "quota", (*_COLUMNS, _PREVIOUS), rows, dry_run=dry_run)


@command(app, "delete", talks_kafka=True)
async def delete(
    session: Session,
    keys: Annotated[
        list[str] | None,
        typer.Argument(metavar="[KEY]...", help="Such as producer_byte_rate. Default: all."),
    ] = None,
    *,
    user: User = None,
    default_user: DefaultUser = False,
    client_id: ClientId = None,
    default_client_id: DefaultClientId = False,
    ip: Ip = None,
    default_ip: DefaultIp = False,
    dry_run: DryRunOption = False,
    yes: YesOption = False,
) -> Report:
    """Delete quotas of exactly one entity: --user alone leaves those for the user with a client id."""
    entity = _require_entity(
        _entity((user, default_user), (client_id, default_client_id), (ip, default_ip))
    )
    wanted_keys = set(map(_key, keys or ()))
    async with connect(session, admin_settings(session)) as cluster:
        entity_quotas = [quota for quota in await read_quotas(cluster) if quota.entity == entity]
        to_delete = [
            quota for quota in entity_quotas if not wanted_keys or quota.key in wanted_keys
        ]
        missing = wanted_keys.difference(quota.key for quota in to_delete)
        if missing or not to_delete:
            raise InvalidRequestError(
                f"{shortened(_entity_text(entity))} has no {min(missing, default='quota')}, so nothing"
                " was deleted; see `aquifer quotas list`"
            )
        removals = dict.fromkeys(quota.key for quota in to_delete)  # None removes a quota.
        work = partial(alter_quotas, cluster, entity, removals, dry_run=False)
        return await delete_shown(
            work, "quota", _COLUMNS, _rows(to_delete), dry_run=dry_run, yes=yes
        )


def _entity(*parts: tuple[Sequence[str] | None, bool]) -> Entity:
    """Builds an entity from the options for the user, the client id and the address, in that order.

    Each of `parts` has the values of an option such as `--user`, and its `--default-user` flag.
    """
    entity = {}
    for kind, (names, default) in zip(("user", "client-id", "ip"), parts, strict=True):
        if names and (len(names) > 1 or names[0] == ""):
            raise UsageError(f"give one --{kind}, which must not be empty")
        given_options = at_most_one({f"--{kind}": names or None, f"--default-{kind}": default})
        if given_options:
            entity[kind] = names[0] if names else None
    return entity


def _require_entity(entity: Entity) -> Entity:
    if not entity:
        raise UsageError("give --user, --client-id or --ip, or one of their --default-* forms")
    return entity


def _check_effective(entity: Entity) -> None:
    """Refuses entities that brokers would store, but apply to nobody."""
    for kind, name in entity.items():
        if name in ("*", "<default>"):
            raise UsageError(f"--{kind} takes no wildcard; use --default-{kind}")
    if (entity.get("user") or "").startswith("User:"):
        raise UsageError("give the user's name without User:, which only principals have")
    try:
        if address := entity.get("ip"):
            ipaddress.ip_address(address)
    except ValueError:
        raise UsageError("--ip takes one IP address") from None


def _key(text: str) -> str:
    if (key := text.strip().lower().replace("-", "_")) not in _KEYS:
        raise UsageError(f"unknown quota {shortened(text)!r}; use {', '.join(_KEYS)}")
    return key


def _assignment(text: str) -> tuple[str, float]:
    """Parses `KEY=VALUE` into a quota's key and a positive number. A byte rate may have a unit."""
    name, _, value_text = text.partition("=")
    key, value = _key(name), 0.0
    if "=" in value_text:
        raise UsageError("separate quotas with spaces")
    # A value that is no number stays 0, and is refused below.
    with suppress(ValueError):
        is_byte_rate = key in QUOTA_TYPES
        value = bytes_per_second(value_text) if is_byte_rate and value_text else float(value_text)
    if not 0 < value < math.inf:
        raise UsageError(f"write {key}=VALUE, with a number above 0")
    return key, float(value)


def _rows(quotas: Iterable[Quota]) -> list[Document]:
    return [
        {
            "entity": dict(quota.entity),
            "key": quota.key,
            "value": int(quota.value) if quota.value.is_integer() else quota.value,
        }
        for quota in quotas
    ]
