"""Decodes requests and encodes responses with kio, without copying records."""

import functools
import struct
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from aquifer_core.bounds.bound import Bound
from aquifer_core.bounds.requests import (
    COSTLY_REQUEST_ELEMENTS,
    REQUEST_ELEMENTS,
    REQUEST_FIELD_BYTES,
)
from aquifer_core.errors import InvalidRequestError
from aquifer_core.formats.message_shape import (
    ArrayTooLongError,
    TooManyElementsError,
    Walk,
    request_walk,
)
from kio.index import load_request_schema, load_response_schema
from kio.serial import entity_reader
from kio.serial.errors import SerialError
from kio.serial.readers import read_int16

from aquifer_broker.protocol import writer
from aquifer_broker.protocol.messages import requests
from aquifer_broker.protocol.messages.request_struct import versioned_class
from aquifer_broker.protocol.versions import SUPPORTED, ApiKey

_COSTLY: Final = frozenset(
    {
        ApiKey.PRODUCE,
        ApiKey.SHARE_FETCH,
        ApiKey.SHARE_ACKNOWLEDGE,
        ApiKey.WRITE_TXN_MARKERS,
        ApiKey.LEAVE_GROUP,
        ApiKey.DELETE_TOPICS,
        ApiKey.ALTER_USER_SCRAM_CREDENTIALS,
    }
)

_request_schema = functools.cache(load_request_schema)
_response_schema = functools.cache(load_response_schema)


class MalformedRequestError(InvalidRequestError):
    """The bytes are not a valid request of a supported API and version."""


class UnsupportedVersionError(MalformedRequestError):
    """The API is known, its version is not."""

    def __init__(self, api_key: ApiKey, api_version: int, correlation_id: int) -> None:
        super().__init__(f"{api_key.name} version {api_version} is not supported")
        self.api_key = api_key
        self.api_version = api_version
        self.correlation_id = correlation_id


class RequestTooLargeError(MalformedRequestError):
    """A request is past a limit, which the message names."""

    def __init__(
        self, refusal: InvalidRequestError, api_key: ApiKey, api_version: int, correlation_id: int
    ) -> None:
        super().__init__(refusal.message, metadata=refusal.metadata)
        self.api_key = api_key
        self.api_version = api_version
        self.correlation_id = correlation_id


class LongRequestError(Exception):
    """A request has too many elements to be decoded on the event loop."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Request[Body = object]:
    """A decoded request. Its `body` has the API's class in `messages.requests`."""

    api_key: ApiKey
    api_version: int
    correlation_id: int
    client_id: str | None
    body: Body
    size_bytes: int
    elements: int = 0


@functools.cache
def _request_readers(
    api_key: ApiKey, version: int
) -> tuple[Callable[..., Any], Callable[..., Any], Callable[[memoryview, int], Walk]]:
    schema = load_request_schema(api_key, version)
    read_body = entity_reader(versioned_class(getattr(requests, schema.__name__), schema))
    return entity_reader(schema.__header_schema__), read_body, request_walk(schema)


def decode(frame: memoryview, quick_elements: int | None = None) -> Request:
    """Decodes a request frame, which comes without its size prefix.

    Record bytes are copied out, so the frame may be released afterwards.

    Args:
        quick_elements: The most elements to decode on the event loop, or None for no such limit.

    Raises:
        UnsupportedVersionError: The version is unknown. ApiVersions is still answered; for any
            other API the connection is closed, as in Kafka.
        RequestTooLargeError: The request exceeds a limit; nothing was decoded.
        MalformedRequestError: The bytes are invalid, and the connection is closed.
        LongRequestError: The request has more than `quick_elements`; nothing was decoded.
    """
    try:
        return _decode(frame, quick_elements)
    except (
        KeyError,
        SerialError,
        ValueError,
        IndexError,
        OverflowError,
        struct.error,
        ArrayTooLongError,
    ) as error:
        raise MalformedRequestError(f"cannot read a request: {error}") from error


def _decode(frame: memoryview, quick_elements: int | None) -> Request:
    """Decodes a request, after checking its API version and its size limits.

    Before any object is built, a *walk* over the frame counts its *elements*, the items of its
    arrays. A request with more elements than its API allows raises `RequestTooLargeError`. An
    allowed request with more than `quick_elements` raises `LongRequestError`, so that the caller
    can decode it in a thread instead.
    """
    api_number, size = read_int16(frame, 0)
    version, _ = read_int16(frame, size)
    try:
        api_key = ApiKey(api_number)
    except ValueError:
        raise MalformedRequestError(f"unknown api key {api_number}") from None
    supported = SUPPORTED[api_key]
    if not supported.lowest <= version <= supported.highest:
        raise UnsupportedVersionError(api_key, version, _correlation_id(frame))
    read_header, read_body, walk_request = _request_readers(api_key, version)
    bound = COSTLY_REQUEST_ELEMENTS if api_key in _COSTLY else REQUEST_ELEMENTS
    try:
        walk = walk_request(frame, quick_elements or bound.most)
    except TooManyElementsError as error:
        if error.elements <= bound.most:
            raise LongRequestError from None
        refusal = bound.refusal(error.elements)
        raise RequestTooLargeError(refusal, api_key, version, _correlation_id(frame)) from None
    # Opaque data, such as records, does not count toward the limit on a request's fields.
    field_bytes = len(frame) - walk.data_bytes
    if field_bytes > REQUEST_FIELD_BYTES.most:
        refusal = REQUEST_FIELD_BYTES.refusal(field_bytes)
        raise RequestTooLargeError(refusal, api_key, version, _correlation_id(frame))
    readable = walk.without_unknown_tags(frame)
    header, header_size = read_header(readable, 0)
    body, _ = read_body(readable, header_size)
    return Request(
        api_key=api_key,
        api_version=version,
        correlation_id=header.correlation_id,
        client_id=header.client_id,
        body=body,
        size_bytes=len(frame),
        elements=walk.elements,
    )


def _correlation_id(frame: memoryview) -> int:
    return int.from_bytes(frame[4:8], "big", signed=True)


def encode(
    api_key: ApiKey,
    version: int,
    correlation_id: int,
    answer: Mapping[str, Any],
    bound: Bound | None = None,
) -> list[bytes | bytearray | memoryview]:
    """Writes a response frame as buffers to send sequentially; records stay where they are.

    Raises:
        InvalidRequestError: the frame is past `bound`.
    """
    header = {"correlation_id": correlation_id}
    return _frame(_response_schema(api_key, version), header, answer, bound)


def encode_array(
    api_key: ApiKey, version: int, path: tuple[str, ...], items: Iterable[Mapping[str, Any]]
) -> writer.Encoded:
    """Writes a nested array of a response ahead of the rest; `path` has the field names that lead to it."""
    return writer.array_encoder(_response_schema(api_key, version), path)(items)


def array_element_encoder(
    api_key: ApiKey, version: int, path: tuple[str, ...]
) -> Callable[[Mapping[str, Any]], bytes]:
    """Returns a function that writes one element of a nested array of a response, for `join_array`."""
    return writer.element_encoder(_response_schema(api_key, version), path)


def join_array(api_key: ApiKey, version: int, elements: Sequence[bytes]) -> writer.Encoded:
    """Makes an array of a response from elements that were written ahead."""
    return writer.joined_array(_response_schema(api_key, version), elements)


def _frame(
    schema: Any, header: Mapping[str, Any], body: Mapping[str, Any], bound: Bound | None = None
) -> list[bytes | bytearray | memoryview]:
    """Encodes a header and a body as the buffers of one frame, with its size prefix.

    Raises:
        InvalidRequestError: The frame is larger than `bound` allows.
    """
    out = writer.Output(bound)
    first_buffer = out.tail
    writer.message_writer(schema.__header_schema__)(out, header)
    writer.message_writer(schema)(out, body)
    size_bytes = sum(map(len, out.buffers))
    if bound is not None:
        bound.check(size_bytes)
    first_buffer[:0] = size_bytes.to_bytes(4, "big")
    return [buffer for buffer in out.buffers if len(buffer)]


@functools.cache
def _response_readers(
    api_key: ApiKey, version: int
) -> tuple[Callable[..., Any], Callable[..., Any]]:
    schema = load_response_schema(api_key, version)
    return entity_reader(schema.__header_schema__), entity_reader(schema)


def encode_request(
    api_key: ApiKey, version: int, correlation_id: int, client_id: str, values: Mapping[str, Any]
) -> list[bytes | bytearray | memoryview]:
    """Writes a request frame for another broker."""
    header = {
        "request_api_key": api_key,
        "request_api_version": version,
        "correlation_id": correlation_id,
        "client_id": client_id,
    }
    return _frame(_request_schema(api_key, version), header, values)


def decode_response(api_key: ApiKey, version: int, frame: memoryview) -> Any:
    """Reads another broker's response frame (without its size) as a kio entity."""
    read_header, read_body = _response_readers(api_key, version)
    _, header_size = read_header(frame, 0)
    return read_body(frame, header_size)[0]
