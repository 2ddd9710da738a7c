"""Helpers for message descriptions, which serve every version of an API.

kio, the Kafka protocol library, has one set of dataclasses ("entities") per version. A handler
instead describes its response once, as the nested dictionaries of `messages.responses`. These
descriptions have kio's field names, times in milliseconds and ids as `KafkaUuid` or `UUID`. The
writer (`protocol.writer`) leaves out the fields that the requested version does not have.
"""

import dataclasses
import datetime
import sys
import typing
import uuid
from typing import Any, Final, Protocol, ReadOnly, TypedDict, cast

from aquifer_core.formats.message_shape import without_none
from aquifer_core.ids import KafkaUuid
from kio.index import load_response_schema
from kio.schema.errors import ErrorCode
from kio.schema.index import api_key_map, schema_name_map

_MILLISECOND: Final = datetime.timedelta(milliseconds=1)
LAST_TIMESTAMP_MS: Final = 253_402_300_799_999

TopicKey = str | uuid.UUID | None
"""A topic's name or id in a request; kio decodes the zero id as None."""


class Sparse(dict[str, Any]):
    """A description whose missing fields are null, empty or zero, as in Kafka's error responses."""


class HasErrorCode(TypedDict):
    """A response with an error code for the whole request."""

    error_code: ReadOnly[ErrorCode]


class ErrorFields(TypedDict):
    """The two keys with which many responses and their parts report an error."""

    error_code: ErrorCode
    error_message: str | None


class NamesTopic(Protocol):
    """A struct of a request that names a topic."""

    @property
    def topic_key(self) -> TopicKey: ...


def error_only[Response: HasErrorCode](code: ErrorCode) -> Response:  # type: ignore[type-var]
    """Returns a response of the type that the caller expects, with nothing but an error code.

    The response lacks the other required keys, which the writer encodes as null, empty or zero. So
    code that may be given such a response checks the error code first, or reads other keys with
    `get`.
    """
    return cast(Response, Sparse(error_code=code))


def no_error() -> ErrorFields:
    """Returns the keys with which a response, or a part of it, reports success."""
    return {"error_code": ErrorCode.none, "error_message": None}


def description_of(struct: object) -> Any:
    """Converts a decoded struct to the description from which the writer writes the same fields."""
    if dataclasses.is_dataclass(struct):
        fields = dataclasses.fields(struct)
        return {field.name: description_of(getattr(struct, field.name)) for field in fields}
    if isinstance(struct, tuple):
        return [description_of(element) for element in struct]
    return millis(struct) if isinstance(struct, datetime.timedelta) else struct


def millis(duration: datetime.timedelta) -> int:
    """A duration of a request, in whole milliseconds."""
    return duration // _MILLISECOND


def to_uuid(topic_id: KafkaUuid | uuid.UUID | None) -> uuid.UUID | None:
    """The id as kio wants it; None stands for the zero uuid."""
    if not isinstance(topic_id, KafkaUuid):
        return topic_id
    return None if topic_id == KafkaUuid.ZERO else uuid.UUID(bytes=topic_id.raw)


def blank_fields(entity_type: type[Any]) -> dict[str, Any]:
    """Returns a blank value for each field of a kio entity that has no default, by field name.

    The writer uses these values for the fields that a `Sparse` description omits. An array is
    empty, any other nullable field is None, and the rest are empty or zero.
    """
    hints = typing.get_type_hints(entity_type)
    zeros = {"string": "", "bytes": b"", "records": b"", "struct": Sparse()}
    blank: dict[str, Any] = {}
    for field in dataclasses.fields(entity_type):
        if field.default is dataclasses.MISSING:
            non_null_hint = without_none(hints[field.name])
            if typing.get_origin(non_null_hint) is tuple:
                blank[field.name] = ()
            elif non_null_hint is not hints[field.name]:  # The field is nullable.
                blank[field.name] = None
            else:
                blank[field.name] = zeros.get(field.metadata.get("kafka_type", "struct"), 0)
    return blank


def check_known(entity_type: type[Any], name: str) -> None:
    """Raises `KeyError` unless some version of the entity has a field of this name."""
    api_key: int = entity_type.__api_key__
    for version in schema_name_map[api_key_map[api_key]]:
        module = sys.modules[load_response_schema(api_key, version).__module__]
        other = getattr(module, entity_type.__name__, None)
        if other is not None and name in other.__dataclass_fields__:
            return
    raise KeyError(f"{entity_type.__name__} has no field {name!r} in any version")
