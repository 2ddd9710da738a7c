"""Message descriptions, which serve every version of an API.

kio has one set of dataclasses per version. A handler describes its response once, as nested mappings
with kio's field names, times in milliseconds and ids as `KafkaUuid` or `UUID`. The writer leaves out
what the version asked for does not have.
"""

import dataclasses
import datetime
import sys
import typing
import uuid
from typing import Any, Final

from aquifer_core.formats.message_shape import without_none
from aquifer_core.ids import KafkaUuid
from kio.index import load_response_schema
from kio.schema.index import api_key_map, schema_name_map

_MILLISECOND: Final = datetime.timedelta(milliseconds=1)
LAST_TIMESTAMP_MS: Final = 253_402_300_799_999

TopicKey = str | uuid.UUID | None
"""A topic's name or id in a request; kio decodes the zero id as None."""


class Sparse(dict[str, Any]):
    """A description whose missing fields are null, empty or zero, as in Kafka's error responses."""


def millis(duration: datetime.timedelta) -> int:
    """A duration of a request, in whole milliseconds."""
    return duration // _MILLISECOND


def to_uuid(topic_id: KafkaUuid | uuid.UUID | None) -> uuid.UUID | None:
    """The id as kio wants it; None stands for the zero uuid."""
    if not isinstance(topic_id, KafkaUuid):
        return topic_id
    return None if topic_id == KafkaUuid.ZERO else uuid.UUID(bytes=topic_id.raw)


def blank_fields(entity_type: type[Any]) -> dict[str, Any]:
    """What `Sparse` stands for in the fields without a default."""
    hints = typing.get_type_hints(entity_type)
    zeros = {"string": "", "bytes": b"", "records": b"", "struct": Sparse()}
    blank: dict[str, Any] = {}
    for field in dataclasses.fields(entity_type):
        if field.default is dataclasses.MISSING:
            hint = without_none(hints[field.name])
            if typing.get_origin(hint) is tuple:
                blank[field.name] = ()
            elif hint is not hints[field.name]:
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
