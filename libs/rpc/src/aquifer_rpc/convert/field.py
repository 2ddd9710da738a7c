"""Field validation and enum mapping shared by the converters."""

from enum import IntEnum

from aquifer_core.errors import InvalidRequestError
from google.protobuf.message import Message


def missing(field: str) -> InvalidRequestError:
    """Returns the error for an absent field."""
    return InvalidRequestError(f"{field} is missing", metadata={"field": field})


def required[M: Message](parent: Message, name: str, value: M, path: str = "") -> M:
    """Returns `value`, the field `name` of `parent`, after checking that the field is present.

    `path` is the parent's own field path, for the error message.

    Raises:
        InvalidRequestError: The field is absent.
    """
    if not parent.HasField(name):
        raise missing(f"{path}.{name}" if path else name)
    return value


def shifted_from_pb[E: IntEnum](enum: type[E], number: int, field: str) -> E:
    """Returns the enum member for a wire number, which is one more than the member's value.

    On the wire, 0 means unspecified.

    Raises:
        InvalidRequestError: The number is 0 or unknown.
    """
    if number == 0:
        raise missing(field)
    try:
        return enum(number - 1)
    except ValueError as error:
        raise InvalidRequestError(
            f"{field} has the unknown value {number}", metadata={"field": field}
        ) from error
