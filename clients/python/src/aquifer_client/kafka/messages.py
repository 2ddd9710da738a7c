"""Encodes Kafka requests and decodes responses with kio, a library of the protocol's schemas.

kio is used because no Python client has the admin requests of share groups. Import this module on
use: kio would slow down the start of every command.
"""

import dataclasses
import functools
import io
import struct
import typing
from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any, Final

from aiokafka.protocol import api  # type: ignore[import-untyped]
from aquifer_core.errors import InvalidRequestError
from aquifer_core.formats.message_shape import readable_response
from aquifer_core.text.escaping import shortened
from kio.index import load_request_schema, load_response_from_request
from kio.schema.errors import ErrorCode
from kio.schema.index import api_key_map
from kio.serial import entity_reader, entity_writer
from kio.serial.errors import SerialError

from aquifer_client.kafka.brokers import Address, UnreadableError, UnsupportedError, address_text

_API_KEYS: Final = {name: key for key, name in api_key_map.items()}
_ERROR_CODES: Final = frozenset(map(int, ErrorCode))
_VERSIONS: Final[Mapping[str, tuple[int, ...]]] = {
    "alter_client_quotas": (1,),
    "alter_share_group_offsets": (0,),
    "alter_user_scram_credentials": (0,),
    "api_versions": (4, 3),
    "consumer_group_describe": (0,),
    "create_acls": (3, 2),
    "delete_acls": (3, 2),
    "describe_acls": (3, 2),
    "describe_client_quotas": (1,),
    "describe_configs": (4,),
    "describe_groups": (5,),
    "describe_log_dirs": (4,),
    "describe_producers": (0,),
    "describe_share_group_offsets": (1, 0),
    "describe_transactions": (0,),
    "describe_user_scram_credentials": (0,),
    "fetch": (13,),
    "find_coordinator": (4,),
    "list_config_resources": (1,),
    "list_groups": (5, 4),
    "list_offsets": (9, 8, 7),
    "list_transactions": (0,),
    "metadata": (12,),
    "offset_commit": (8,),
    "offset_fetch": (8,),
    "offset_for_leader_epoch": (4,),
    "produce": (9,),
    "share_group_describe": (1,),
    "streams_group_describe": (0,),
}
"""The versions of each request, by preference. All are flexible versions, with the same fields."""


class Request:
    """A request in the form that aiokafka's connection sends."""

    def __init__(self, address: Address, name: str, fields: Mapping[str, Any]) -> None:
        self.API_KEY = _API_KEYS[name]
        self._address = address
        self._name = name
        self._title = name.title().replace("_", "")
        self._fields = fields

    def prepare(self, versions: Mapping[int, tuple[int, int]]) -> Request:
        """Chooses the preferred version that the broker supports, or raises `UnsupportedError`.

        `versions` has the broker's lowest and highest version by API key. aiokafka reads the
        upper-case attributes that this method sets.
        """
        lowest, highest = versions.get(self.API_KEY, (0, -1))
        usable = [version for version in _VERSIONS[self._name] if lowest <= version <= highest]
        if not usable:
            raise UnsupportedError(
                f"broker at {address_text(self._address)} does not support {self._title}; upgrade it"
            )
        self.API_VERSION = usable[0]
        self._schema = load_request_schema(self.API_KEY, self.API_VERSION)
        self.RESPONSE_TYPE = SimpleNamespace(decode=self._decode)
        return self

    def _decode(self, body: io.BytesIO) -> Any:
        """Returns the response, or an `UnreadableError` if it cannot be parsed.

        The error is returned and not raised, because aiokafka would mistake an exception for a
        closed connection.
        """
        schema, position = load_response_from_request(self._schema), body.tell()
        try:
            # Unlike `read`, `getvalue` does not copy the response.
            data = readable_response(schema, body.getvalue(), position, _ERROR_CODES)
            return entity_reader(schema)(data, position)[0]
        except (InvalidRequestError, LookupError, ValueError, struct.error, SerialError) as error:
            return UnreadableError(
                f"broker at {address_text(self._address)} sent a response to {self._title}"
                f" that cannot be read ({shortened(str(error), 100)}); check for a proxy before it"
            )

    def build_request_header(self, correlation_id: int, client_id: str) -> Any:
        """Returns the header of a flexible request."""
        return api.RequestHeader_v2(self, correlation_id, client_id)

    def parse_response_header(self, response: io.BytesIO) -> Any:
        """Reads the header of the response."""
        # ApiVersions keeps the first header, so that any client can read it.
        header = api.ResponseHeader_v0 if self._name == "api_versions" else api.ResponseHeader_v1
        return header.decode(response)

    def encode(self) -> bytes:
        """Returns the body of the request."""
        body = io.BytesIO()
        entity_writer(self._schema)(body, _entity(self._schema, self._fields))
        return body.getvalue()


def _entity(schema: Any, fields: Mapping[str, Any]) -> Any:
    """Builds the kio entity `schema` from its fields, converting the mappings in arrays to nested entities."""
    values = dict(fields)
    for name, item in _array_item_types(schema).items():
        if values[name] is not None:
            values[name] = tuple(_entity(item, entry) for entry in values[name])
    return schema(**values)


@functools.cache
def _array_item_types(schema: Any) -> dict[str, Any]:
    """Returns the item type of each field of `schema` that is an array of entities, by field name."""
    found = {}
    for name, hint in typing.get_type_hints(schema).items():
        # A nullable array is a union, so the hint's arguments are candidates too.
        for array in (hint, *typing.get_args(hint)):
            if typing.get_origin(array) is tuple:
                item = typing.get_args(array)[0]
                if dataclasses.is_dataclass(item):
                    found[name] = item
    return found
