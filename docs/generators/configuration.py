"""Pages of every setting: the services' from their settings classes, the broker's from its definitions."""

import importlib
import inspect
import re
import types
from collections.abc import Iterable, Iterator
from enum import Enum
from pathlib import Path
from typing import Annotated, Any, Literal, Union, get_args, get_origin

from aquifer_broker.config.keys.broker_keys import BROKER_DEFINITIONS
from aquifer_core.config.definitions import INT_MAX, LONG_MAX, Definition
from aquifer_core.config.topic import TOPIC_DEFINITIONS
from aquifer_rpc.process.environment import NESTED_DELIMITER
from aquifer_rpc.settings import (
    GrpcClientSettings,
    GrpcServerSettings,
    LogSettings,
    ServiceSettings,
    TelemetrySettings,
)
from pydantic import BaseModel, SecretBytes, SecretStr
from pydantic.fields import FieldInfo
from pydantic_core import PydanticUndefined

from generators.essential import ESSENTIAL
from generators.page import MARK, table
from generators.ranking import MOST_IMPORTANT, is_advanced

Row = tuple[str, ...]

SERVICES = ("storage", "metadata", "manager", "coordinator")

_SHARED_GROUPS: dict[type[BaseModel], str] = {
    GrpcServerSettings: "gRPC server",
    GrpcClientSettings: "gRPC client",
    TelemetrySettings: "Telemetry",
    LogSettings: "Logging",
}

_INTRODUCTION = """# Configuration

Services read environment variables, and the broker reads Kafka's `server.properties`. A process
refuses to start if a value is invalid. A service also refuses to start if it finds an unknown variable
with its own prefix, such as `AQUIFER_STORAGE_`. In both cases, the process prints one line that names
the key, the value and the remedy.

Read the [twenty settings that matter most](#the-settings-that-matter-most), then
[what you must set](#what-you-must-set) to connect the processes. The rest of this page is for
look-up: [storage](#storage-service), [metadata](#metadata-service), [manager](#manager-service),
[coordinator](#coordinator-service), [what the services share](#shared-groups),
[broker](#broker-serverproperties) and [topics](#broker-topic-settings). The
[advanced settings](advanced.md) cover timers, retries, and Kafka keys that have no effect here.

## The settings that matter most

These settings decide which data is kept, which data can be lost, and what the cluster costs. The
most important ones come first.

"""
_ESSENTIAL_INTRODUCTION = """
## What you must set

`make up`, Compose and the Helm chart configure the processes below for you. Apache Kafka needs only
the storage service, the metadata service and the [plugin](../../clients/kafka-plugin/README.md). Only
[coordinated topics](../use/diskless.md) need the coordinator. Turn on
[security](../secure/security.md) before anyone else can reach the ports of these processes.

"""
_ADVANCED_INTRODUCTION = """# Advanced settings

These settings have defaults that suit nearly every cluster, or are accepted only so that Kafka's
configuration files and tools keep working. [Configuration](configuration.md) describes all other settings.
"""
_SHARED_INTRODUCTION = """
## Shared groups

Several services share each of the following groups of settings. To get a variable's full name, put
one of the group's prefixes before the name in the table. The [index](variables.md) lists all full names.
"""
_INDEX_INTRODUCTION = """# Variables of the shared groups

This index lists the full name of every variable that several services share, so that you can search
for it. The pages on [configuration](configuration.md#shared-groups) and
[advanced settings](advanced.md#shared-groups) describe these variables without their prefixes.
"""
_BOUNDS = {"ge": "≥", "gt": ">", "le": "≤", "lt": "<", "min_length": "length ≥"}
_SERVICE_HEADER = ("variable", "type", "default", "meaning")
_BROKER_HEADER = ("key", "type", "default", "dynamic", "meaning")
_TOPIC_HEADER = ("key", "type", "default", "broker key that sets the default", "meaning")
_LARGEST = {INT_MAX: "2^31-1", LONG_MAX: "2^63-1"}


def configuration_page() -> str:
    """The settings that a user may need: the most important, the essential, then all by process."""
    return "".join(
        (
            MARK + _INTRODUCTION,
            table(("set on", "setting", "default", "why it matters"), _most_important()),
            _ESSENTIAL_INTRODUCTION,
            table(("process", "setting", "example", "purpose"), _essential()),
            *_tables(advanced=False),
        )
    )


def advanced_page() -> str:
    """The settings that `configuration_page` leaves out."""
    return MARK + _ADVANCED_INTRODUCTION + "".join(_tables(advanced=True))


def variables_page() -> str:
    """The full names that the other two pages shorten, for those who search for one."""
    parts = [MARK, _INDEX_INTRODUCTION]
    for group, title in _SHARED_GROUPS.items():
        names = (name for prefix in _uses(group) for name, _, _ in variables(group, prefix))
        parts += ["\n", table((title,), ((f"`{name}`",) for name in sorted(names)))]
    return "".join(parts)


def _tables(*, advanced: bool) -> Iterator[str]:
    """Yields the section of each process and shared group, with only its advanced or only its other settings."""

    def section(heading: str, header: Row, rows: Iterable[Row]) -> str:
        chosen = [row for row in rows if is_advanced(_name(row), row[-1]) == advanced]
        return f"\n{heading}\n\n{table(header, _without_repeats(chosen))}" if chosen else ""

    for service in SERVICES:
        yield section(f"## {service.capitalize()} service", _SERVICE_HEADER, _own_rows(service))
    yield _SHARED_INTRODUCTION
    for group, title in _SHARED_GROUPS.items():
        prefixes = ", ".join(f"`{prefix}`" for prefix in _uses(group))
        heading = f"### {title}\n\nPrefixes: {prefixes}."
        yield section(heading, ("name", *_SERVICE_HEADER[1:]), _shared_rows(group))
    broker_rows = map(_broker_row, BROKER_DEFINITIONS)
    yield section("## Broker: server.properties", _BROKER_HEADER, broker_rows)
    topic_rows = map(_topic_row, TOPIC_DEFINITIONS.values())
    yield section("## Broker: topic settings", _TOPIC_HEADER, topic_rows)


def _without_repeats(rows: Iterable[Row]) -> Iterator[Row]:
    """Yields the rows, replacing a repeated description with a reference to the first row that has it."""
    first: dict[str, str] = {}
    for row in rows:
        name = first.setdefault(row[-1], _name(row))
        yield row if name == _name(row) else (*row[:-1], f"See the description of `{name}`.")


def _name(row: Row) -> str:
    return row[0].split("`")[1]


def _own_rows(service: str) -> Iterator[Row]:
    """Yields the rows of a service's variables, except those that belong to a shared group."""
    shared = tuple(prefix for group in _SHARED_GROUPS for prefix in _uses(group))
    for name, field, default in variables(*service_settings(service)):
        if not name.startswith(shared):
            yield (f"`{name}`", _type(field), _default(default), field.description or "")


def _most_important() -> Iterator[Row]:
    """Yields the rows of `MOST_IMPORTANT`, each with where the setting is set and with its default."""
    rows_by_owner = {service: _own_rows(service) for service in SERVICES}
    rows_by_owner["topic"] = map(_topic_row, TOPIC_DEFINITIONS.values())
    rows_by_owner["broker"] = map(_broker_row, BROKER_DEFINITIONS)
    found = {_name(row): (owner, row) for owner, rows in rows_by_owner.items() for row in rows}
    for name, reason in MOST_IMPORTANT.items():
        owner, (_, _, default, *_) = found[name]
        yield (owner, f"`{name}`", default, reason)


def _essential() -> Iterator[Row]:
    for process, settings in ESSENTIAL.items():
        for index, (name, example, purpose) in enumerate(settings):
            yield ("" if index else process, f"`{name}`", f"`{example}`", purpose)


def _uses(group: type[BaseModel]) -> dict[str, str]:
    """Maps each variable prefix under which a shared group appears to the service that has that prefix."""

    def prefixes(model: type[BaseModel], prefix: str) -> Iterator[str]:
        if model is group:
            yield prefix
        for name, field in model.model_fields.items():
            if nested := _group(field.annotation):
                yield from prefixes(nested, prefix + name.upper() + NESTED_DELIMITER)

    return {
        prefix: service for service in SERVICES for prefix in prefixes(*service_settings(service))
    }


def _shared_rows(group: type[BaseModel]) -> Iterator[Row]:
    """Yields the rows of a shared group. If the services have different defaults, a row lists each service's."""
    defaults = {
        name: _default(default)
        for service in SERVICES
        for name, _, default in variables(*service_settings(service))
    }
    for settings, prefix in map(service_settings, SERVICES):
        if settings.well_known_address:
            defaults[f"{prefix}GRPC__LISTEN"] = f"`{settings.well_known_address}`"
    uses = _uses(group)
    for name, field, _ in variables(group, ""):
        found = list(
            dict.fromkeys((service, defaults[prefix + name]) for prefix, service in uses.items())
        )
        agreed = len({default for _, default in found}) == 1
        default = found[0][1] if agreed else ", ".join(map(": ".join, found))
        yield (f"`{name}`", _type(field), default, field.description or "")


def service_settings(name: str) -> tuple[type[ServiceSettings], str]:
    """Returns a service's settings class and variable prefix, which it finds in the `settings` module."""
    module = importlib.import_module(f"aquifer_{name}.settings")
    [found] = [
        value
        for value in vars(module).values()
        if inspect.isclass(value)
        and issubclass(value, ServiceSettings)
        and value.__module__ == module.__name__
    ]
    [prefix] = {
        value
        for value in vars(module).values()
        if isinstance(value, str) and re.fullmatch(r"AQUIFER_[A-Z]+_", value)
    }
    return found, prefix


def variables(model: type[BaseModel], prefix: str) -> Iterator[tuple[str, FieldInfo, Any]]:
    """Yields the name, field and default of every variable of a model, including those of nested groups."""
    yield from _walk(model, prefix, None)


def _walk(
    model: type[BaseModel], prefix: str, instance: BaseModel | None
) -> Iterator[tuple[str, FieldInfo, Any]]:
    """Yields the name, field and default of every variable of `model`, recursing into nested groups.

    Defaults come from `instance` if it is given, because a service can override a group's own
    defaults.
    """
    for field_name, field in model.model_fields.items():
        default = (
            getattr(instance, field_name)
            if instance is not None
            else field.get_default(call_default_factory=True)
        )
        name = prefix + field_name.upper()
        group = _group(field.annotation)
        if group is None:
            yield name, field, default
        else:
            nested = name + NESTED_DELIMITER
            if isinstance(default, BaseModel):
                yield from _walk(group, nested, default)
            elif field.is_required():
                yield from _walk(group, nested, None)
            else:
                yield from _unset_group(group, nested)


def _unset_group(model: type[BaseModel], prefix: str) -> Iterator[tuple[str, FieldInfo, Any]]:
    """Yields the variables of an optional group. Its required fields are shown as unset."""
    for name, field, default in _walk(model, prefix, None):
        yield name, field, None if default is PydanticUndefined else default


def _group(annotation: Any) -> type[BaseModel] | None:
    parts = _alternatives(annotation)
    models = [part for part in parts if inspect.isclass(part) and issubclass(part, BaseModel)]
    return models[0] if models else None


def _type(field: FieldInfo) -> str:
    """Describes a field's type and numeric bounds for the table, as in `integer, ≥1, ≤64`."""
    marks = [*field.metadata, *_inner_marks(field.annotation)]
    bounds = [
        f"{words}{getattr(mark, bound)}"
        for mark in marks
        for bound, words in _BOUNDS.items()
        if hasattr(mark, bound)
    ]
    return ", ".join([_type_name(field.annotation), *bounds])


def _inner_marks(annotation: Any) -> list[Any]:
    """Returns the constraints on a union's alternatives, which pydantic does not list in the field's metadata."""
    if get_origin(annotation) in (Union, types.UnionType):
        return [mark for part in get_args(annotation) for mark in _inner_marks(part)]
    return list(getattr(annotation, "__metadata__", ()))


def _type_name(annotation: Any) -> str:
    parts = [part for part in _alternatives(annotation) if part is not type(None)]
    return " or ".join(_single_type_name(part) for part in parts)


def _single_type_name(part: Any) -> str:
    """Returns the name that the table shows for a type that is not a union."""
    if get_origin(part) is Literal:
        return " or ".join(f"`{value}`" for value in get_args(part))
    if get_origin(part) in (tuple, list, set, frozenset):
        inner = [argument for argument in get_args(part) if argument is not Ellipsis]
        return "list of " + _type_name(inner[0])
    if get_origin(part) is dict:
        return "map"
    if inspect.isclass(part) and issubclass(part, Enum):
        return " or ".join(f"`{member.value}`" for member in part)
    names = {
        int: "integer",
        float: "number",
        bool: "boolean",
        str: "text",
        Path: "path",
        SecretStr: "secret text",
        SecretBytes: "secret text",
    }
    return names.get(part, getattr(part, "__name__", str(part)))


def _alternatives(annotation: Any) -> list[Any]:
    """Returns the types that an annotation allows, with unions flattened and `Annotated` removed."""
    if get_origin(annotation) is Annotated:
        return _alternatives(get_args(annotation)[0])
    if get_origin(annotation) in (Union, types.UnionType):
        return [part for argument in get_args(annotation) for part in _alternatives(argument)]
    return [annotation]


def _default(value: Any) -> str:
    if value is PydanticUndefined:
        return "must be given"
    return _value(value)


def _value(value: Any) -> str:
    """Formats a default value for the table, without revealing a secret."""
    if value is None:
        return "unset"
    if isinstance(value, SecretStr | SecretBytes):
        return "for local use only"
    if isinstance(value, int) and value in _LARGEST:
        return f"`{value}` ({_LARGEST[value]})"
    text = _plain(value)
    return f"`{text}`" if text else "empty"


def _plain(value: Any) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, Enum):
        return str(value.value)
    if isinstance(value, tuple | list):
        return ",".join(str(element) for element in value)
    return str(value)


def _broker_row(definition: Definition) -> Row:
    also = "".join(f", also `{alias}`" for alias in definition.aliases)
    dynamic = "yes" if definition.dynamic else ""
    key, kind = f"`{definition.name}`{also}", definition.type.value.lower()
    # The description of a topic config's default repeats the config's description first. That part
    # is dropped, because the config has a row of its own.
    _, found, rest = definition.doc.rpartition("Default for the topic config ")
    meaning = f"Default for the topic setting {rest}" if found else definition.doc
    return (key, kind, _value(definition.default), dynamic, meaning)


def _topic_row(definition: Definition) -> Row:
    synonyms = ", ".join(f"`{key}`" for key in definition.synonyms)
    kind = definition.type.value.lower()
    return (f"`{definition.name}`", kind, _value(definition.default), synonyms, definition.doc)
