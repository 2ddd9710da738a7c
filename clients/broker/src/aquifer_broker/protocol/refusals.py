"""Responses that refuse a whole request, built from the response schema alone."""

import functools
import typing
from typing import Any, Final

from aquifer_core.formats.message_shape import without_none
from kio.index import load_response_schema
from kio.schema.errors import ErrorCode

from aquifer_broker.protocol.entities import Sparse
from aquifer_broker.protocol.versions import ApiKey

# Produce may expect no response, and librdkafka forgets the brokers that a Metadata response omits.
_NEVER_ANSWERED: Final = (ApiKey.PRODUCE, ApiKey.METADATA)


def refusal(api_key: ApiKey, version: int, message: str) -> Sparse | None:
    """Returns a response that refuses a whole request with INVALID_REQUEST.

    The code goes into the response's top-level `error_code`. Some responses have error codes only
    in nested results, for example one per topic. Such a response gets a single result without a
    name, such as `{"topics": [{"error_code": ...}]}`. `message` is included if the struct that has
    the code also has an `error_message` field.

    Returns None if the API cannot carry a refusal, so that the connection has to be closed.
    """
    if api_key in _NEVER_ANSWERED:
        return None
    schema: Any = load_response_schema(api_key, version)
    # A path is the names of the nested arrays that lead to a struct. It is empty for the top level.
    path_to_code = () if "error_code" in schema.__dataclass_fields__ else _path_to_message(schema)
    if path_to_code is None:
        return None
    answer = Sparse(error_code=ErrorCode.invalid_request)
    if _path_to_message(schema) == path_to_code:
        answer["error_message"] = message
    for name in reversed(path_to_code):
        answer = Sparse({name: [answer]})
    return answer


@functools.cache
def _path_to_message(schema: Any) -> tuple[str, ...] | None:
    """Returns the names of the nested arrays that lead to the first struct with `error_message`.

    The path is empty if `schema` itself has that field, and None if no struct has it.
    """
    if "error_message" in schema.__dataclass_fields__:
        return ()
    for name, hint in typing.get_type_hints(schema).items():
        if typing.get_origin(array := without_none(hint)) is tuple:
            item = typing.get_args(array)[0]
            # Only kio's structs have `__flexible__`; arrays of plain values are skipped.
            if hasattr(item, "__flexible__") and (rest := _path_to_message(item)) is not None:
                return (name, *rest)
    return None
