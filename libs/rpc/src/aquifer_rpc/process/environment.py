"""Loads settings from the environment and rejects unknown variables."""

import difflib
import os
import re
from collections.abc import Iterator, Mapping
from typing import Annotated, Any, get_args

from aquifer_core.config.text import find_quotes_or_comment
from aquifer_core.properties import refused
from pydantic import BaseModel, SecretStr, ValidationError
from pydantic_settings import BaseSettings, EnvSettingsSource
from pydantic_settings.exceptions import SettingsError

NESTED_DELIMITER = "__"
_SERVICE_LINK = re.compile(
    r"SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT(_\d+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?)?"
)


def load_settings[S: BaseSettings](
    settings_type: type[S], prefix: str, environ: Mapping[str, str] | None = None
) -> S:
    """Reads the settings of a process from its environment.

    Args:
        settings_type: A `BaseSettings` class whose `env_nested_delimiter` is "__".
        prefix: The prefix of the variables, for example `AQUIFER_STORAGE_`.
        environ: The variables whose names are checked, by default `os.environ`. The values always
            come from `os.environ`.

    Raises:
        InvalidConfigurationError: A variable with the prefix is unknown or has an invalid value.
    """
    refuse_unknown_variables(settings_type, prefix, os.environ if environ is None else environ)
    try:
        return settings_type(_env_prefix=prefix)
    except ValidationError as error:
        first = error.errors(include_url=False, include_input=False)[0]
        name = prefix + NESTED_DELIMITER.join(str(part) for part in first["loc"]).upper()
        raise refused(name, f"{name}: {first['msg']}") from None
    except SettingsError as error:
        raise refused(prefix, f"{prefix}*: {error}") from None


def is_in_environment(
    settings_type: type[BaseSettings], prefix: str, group: str, field: str
) -> bool:
    """Whether the environment sets a field of a group, by its own variable or in the group's JSON."""
    return field in EnvSettingsSource(settings_type, env_prefix=prefix)().get(group, {})


def refuse_unknown_variables(
    settings_type: type[BaseModel], prefix: str, environ: Mapping[str, str]
) -> None:
    """Refuses variables that begin with the prefix but name no setting.

    pydantic-settings would ignore them silently. Any key is accepted below a setting that is a
    mapping, and so are the variables that Kubernetes sets for Services.

    Raises:
        InvalidConfigurationError: The message names the variable and the most similar real one.
    """
    known = dict(_variables(settings_type, prefix.upper()))
    mapping_prefixes = tuple(
        f"{name}{NESTED_DELIMITER}" for name, is_mapping in known.items() if is_mapping
    )
    for name in sorted(environ):
        upper = name.upper()
        if not upper.startswith(prefix.upper()):
            continue
        is_setting = upper in known or upper.startswith(mapping_prefixes)
        if is_setting or _is_service_link(name, environ):
            continue
        similar = difflib.get_close_matches(upper, known, n=1, cutoff=0.5)
        remedy = f"did you mean {similar[0]}?" if similar else "remove it"
        raise refused(name, f"{name} is not a setting; {remedy}")


def _is_service_link(name: str, environ: Mapping[str, str]) -> bool:
    """Whether Kubernetes set the variable to describe a Service.

    For a Service named `aquifer-storage`, Kubernetes sets `AQUIFER_STORAGE_SERVICE_HOST`,
    `AQUIFER_STORAGE_PORT` and others. It always sets the first, so `AQUIFER_STORAGE_PORT` without
    `AQUIFER_STORAGE_SERVICE_HOST` is the user's mistake.
    """
    service_prefixes = (
        key.removesuffix("SERVICE_HOST") for key in environ if key.endswith("_SERVICE_HOST")
    )
    return any(
        name.startswith(prefix) and _SERVICE_LINK.fullmatch(name.removeprefix(prefix))
        for prefix in service_prefixes
    )


def suspicious_secrets(settings: BaseModel, prefix: str = "") -> Iterator[str]:
    """Yields a warning for each secret that seems to contain quotes, a comment or padding by mistake.

    `docker --env-file` keeps such syntax of an env file in the value.
    """
    for field, value in settings:
        name = prefix + field.upper()
        if isinstance(value, BaseModel):
            yield from suspicious_secrets(value, name + NESTED_DELIMITER)
        elif isinstance(value, SecretStr):
            text = value.get_secret_value()
            problem = find_quotes_or_comment(text)
            if not problem and text != text.strip():
                problem = "starts or ends with whitespace"
            if problem:
                yield f"{name} {problem}; the value is used exactly as given"


def _variables(model: type[BaseModel], prefix: str) -> Iterator[tuple[str, bool]]:
    """Yields (variable name, is_mapping) for each field of a settings model and its nested models.

    A mapping accepts any key below its name.
    """
    for field_name, field in model.model_fields.items():
        name = prefix + field_name.upper()
        union_members = _parts(field.annotation)
        nested_models = [member for member in union_members if _is_model(member)]
        is_mapping = any(
            getattr(member, "__origin__", member) in (dict, Mapping) for member in union_members
        )
        yield name, is_mapping
        for nested_model in nested_models:
            yield from _variables(nested_model, name + NESTED_DELIMITER)


def _parts(annotation: Any) -> list[Any]:
    """The alternatives of a union, or the annotation itself."""
    if hasattr(annotation, "__origin__") and annotation.__origin__ is Annotated:
        return _parts(get_args(annotation)[0])
    arguments = get_args(annotation)
    if type(None) in arguments or type(annotation).__name__ == "UnionType":
        return [part for argument in arguments for part in _parts(argument)]
    return [annotation]


def _is_model(annotation: Any) -> bool:
    return isinstance(annotation, type) and issubclass(annotation, BaseModel)
