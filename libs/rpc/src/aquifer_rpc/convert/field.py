"""Field validation and enum mapping shared by the converters."""

from enum import IntEnum

from aquifer_core.errors import InvalidRequestError
from google.protobuf.message import Message


def missing(field: str) -> InvalidRequestError:
    """The rejection of an absent field."""
    return InvalidRequestError(f"{field} is missing", metadata={"field": field})


def required[M: Message](parent: Message, name: str, value: M, path: str = "") -> M:
    """The value of a message field that must be present.

    Raises:
        InvalidRequestError: it is absent; names the field.
    """
    if not parent.HasField(name):
        raise missing(f"{path}.{name}" if path else name)
    return value


def shifted_from_pb[E: IntEnum](enum: type[E], number: int, field: str) -> E:
    if number == 0:
        raise missing(field)
    try:
        return enum(number - 1)
    except ValueError as error:
        raise InvalidRequestError(
            f"{field} has the unknown value {number}", metadata={"field": field}
        ) from error
