"""Lets a handler read every version of a request in the same way, as Kafka's own classes do.

kio has one dataclass for each version of a struct, with only the fields of that version. The module
`requests` has one class for all versions, with a default for each field that some versions lack. A
request is decoded into dataclasses that have kio's fields and inherit from the class in `requests`.
So a field that the version lacks is a class attribute, which costs nothing to decode or to keep.
"""

import dataclasses
import functools
import types
import typing
from typing import Any, Final, dataclass_transform

from aquifer_core.formats.message_shape import without_none

_SCHEMA_ATTRIBUTES: Final = ("__type__", "__version__", "__flexible__", "__api_key__")


@dataclass_transform(frozen_default=True, kw_only_default=True)
class RequestStruct:
    """A request, or a struct within it.

    Only the codec creates one. `dataclasses.replace` can change the fields that its version has.
    """

    __slots__ = ()


@functools.cache
def versioned_class(declared: type[RequestStruct], schema: type[Any]) -> type[Any]:
    """Builds the dataclass into which kio decodes one version of a struct.

    `declared` is the struct's class in `requests`, and `schema` is kio's class for that version.
    The result inherits from `declared`, and has the fields of `schema`.
    """
    hints = typing.get_type_hints(declared)
    fields = [
        (
            field.name,
            _versioned_hint(hints[field.name], field),
            dataclasses.field(default=field.default, metadata=field.metadata),
        )
        for field in dataclasses.fields(schema)
    ]
    return dataclasses.make_dataclass(
        declared.__name__,
        fields,
        bases=(declared,),
        namespace={name: getattr(schema, name) for name in _SCHEMA_ATTRIBUTES},
        frozen=True,
        slots=True,
        kw_only=True,
    )


def _versioned_hint(declared_hint: Any, field: dataclasses.Field[Any]) -> Any:
    """Returns the type of kio's field, with a versioned class in place of kio's nested struct."""
    if "kafka_type" in field.metadata:  # A primitive, or an array of primitives.
        return field.type
    declared, schema = without_none(declared_hint), without_none(field.type)
    hint: Any
    if typing.get_origin(schema) is tuple:
        item = versioned_class(typing.get_args(declared)[0], typing.get_args(schema)[0])
        hint = types.GenericAlias(tuple, (item, ...))
    else:
        hint = versioned_class(declared, schema)
    is_nullable = schema is not field.type
    return hint | None if is_nullable else hint
