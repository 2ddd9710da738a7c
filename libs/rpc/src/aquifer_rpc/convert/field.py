"""Field validation and enum mapping shared by the converters."""

from collections.abc import Callable
from enum import IntEnum
from functools import cache
from inspect import signature
from typing import Any, TypeVar

from aquifer_core.errors import InvalidRequestError
from google.protobuf.message import Message

M = TypeVar("M", bound=Message)
E = TypeVar("E", bound=IntEnum)
_T = TypeVar("_T")


def missing(field: str) -> InvalidRequestError:
    """The rejection of an absent field."""
    return InvalidRequestError(f"{field} is missing", metadata={"field": field})


def required(parent: Message, name: str, value: M, path: str = "") -> M:
    """The value of a message field that must be present.

    Raises:
        InvalidRequestError: it is absent; names the field.
    """
    if not parent.HasField(name):
        raise missing(f"{path}.{name}" if path else name)
    return value


def shifted_from_pb(enum: type[E], number: int, field: str) -> E:
    if number == 0:
        raise missing(field)
    try:
        return enum(number - 1)
    except ValueError as error:
        raise InvalidRequestError(
            f"{field} has the unknown value {number}", metadata={"field": field}
        ) from error


def alike(kind: Callable[..., _T], source: object, /, **others: Any) -> _T:
    """Makes a message or value from `others`, and from the attributes of `source` that have the names of its remaining fields."""
    same = {name: getattr(source, name) for name in _field_names(kind) if name not in others}
    return kind(**same, **others)


@cache
def _field_names(kind: Any) -> tuple[str, ...]:
    is_message = hasattr(kind, "DESCRIPTOR")
    return tuple(kind.DESCRIPTOR.fields_by_name if is_message else signature(kind).parameters)
