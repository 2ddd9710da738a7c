"""Decodes requests and encodes responses with kio, without copying records."""

import functools
import struct
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from aquifer_core.errors import InvalidRequestError
from kio.index import load_request_schema, load_response_schema
from kio.serial import entity_reader
from kio.serial.errors import SerialError
from kio.serial.readers import read_int16

from aquifer_broker.protocol.request_shape import (
    ArrayTooLongError,
    array_check,
    without_unknown_tags,
)
from aquifer_broker.protocol.versions import SUPPORTED, ApiKey
from aquifer_broker.protocol.writer import Output, message_writer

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


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """A decoded request; `body` is the kio entity of its version."""

    api_key: ApiKey
    api_version: int
    correlation_id: int
    client_id: str | None
    body: Any
    size_bytes: int


@functools.cache
def _request_readers(
    api_key: ApiKey, version: int
) -> tuple[Callable[..., Any], Callable[..., Any], Callable[[memoryview, int], int]]:
    schema = load_request_schema(api_key, version)
    return entity_reader(schema.__header_schema__), entity_reader(schema), array_check(schema)


def decode(frame: memoryview) -> Request:
    """Reads a frame (without its size). Record bytes are copied out, so the frame may be released afterwards.

    Raises:
        UnsupportedVersionError: answered for ApiVersions, otherwise the connection is closed as Kafka does.
        MalformedRequestError: the connection is closed.
    """
    try:
        return _decode(frame)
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


def _decode(frame: memoryview) -> Request:
    api_number, size = read_int16(frame, 0)
    version, _ = read_int16(frame, size)
    try:
        api_key = ApiKey(api_number)
    except ValueError:
        raise MalformedRequestError(f"unknown api key {api_number}") from None
    supported = SUPPORTED[api_key]
    if not supported.lowest <= version <= supported.highest:
        correlation_id = int.from_bytes(frame[4:8], "big", signed=True)
        raise UnsupportedVersionError(api_key, version, correlation_id)
    try:
        header, body = _read(api_key, version, frame)
    except KeyError:
        # The reader raises this for an unknown tagged field, which must be ignored (KIP-482).
        schema = load_request_schema(api_key, version)
        header, body = _read(api_key, version, without_unknown_tags(frame, schema))
    return Request(
        api_key=api_key,
        api_version=version,
        correlation_id=header.correlation_id,
        client_id=header.client_id,
        body=body,
        size_bytes=len(frame),
    )


def _read(api_key: ApiKey, version: int, frame: memoryview) -> tuple[Any, Any]:
    read_header, read_body, check_arrays = _request_readers(api_key, version)
    header, header_size = read_header(frame, 0)
    check_arrays(frame, header_size)
    body, _ = read_body(frame, header_size)
    return header, body


def encode(
    api_key: ApiKey, version: int, correlation_id: int, answer: Mapping[str, Any]
) -> list[bytes | bytearray | memoryview]:
    """Writes a response frame as buffers to send sequentially; records stay where they are."""
    return _frame(_response_schema(api_key, version), {"correlation_id": correlation_id}, answer)


def _frame(
    schema: Any, header: Mapping[str, Any], body: Mapping[str, Any]
) -> list[bytes | bytearray | memoryview]:
    out = Output()
    first = out.tail
    message_writer(schema.__header_schema__)(out, header)
    message_writer(schema)(out, body)
    first[:0] = sum(map(len, out.buffers)).to_bytes(4, "big")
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
