"""Serializes messages with up to 1 MiB of payload, avoiding protobuf's copies.

Protobuf copies a payload into a message, out of it, and on every access. Here it is written once into the
encoded message, which `GrpcServer` sends unchanged, and is read in place. The wire format is identical to
protobuf's.
"""

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple, cast

from aquifer_core.formats.batches.checksum import Buffer, crc32c
from google.protobuf.message import DecodeError, Message

MAX_DATA_BYTES: Final = 1 << 20

_POSITION: Final = 1  # int64
_DATA: Final = 2  # bytes
_CRC32C: Final = 3  # fixed32

_PART: Final = 1  # enum
_POSITION_IN_PART: Final = 2  # int64
_DATA_OF_PART: Final = 3  # bytes
_CRC32C_OF_DATA: Final = 4  # fixed32

_VARINT: Final = 0
_FIXED64: Final = 1
_LENGTH: Final = 2
_FIXED32: Final = 5


class WirePiece(NamedTuple):
    """A piece of a byte stream; `data` is a view of the received message."""

    position: int
    data: memoryview
    crc32c: int


class WireChunk(NamedTuple):
    """A chunk of a segment part; when received, `data` is a view of the message."""

    part: int
    position: int
    data: bytes | memoryview
    crc32c: int


def encoded_pieces[Response: Message](
    response: type[Response], position: int, data: Buffer
) -> Iterator[Response]:
    """Splits `data` into pieces of at most 1 MiB, and yields each as a serialized message.

    The message's field numbers must be `position = 1`, `data = 2` and `crc32c = 3`.

    Args:
        response: The message type. It is only for type checking, since bytes are yielded.
        position: The position of the first byte of `data` in its stream.
    """
    for start, piece in _cut(data):
        header = _tag(_POSITION, _VARINT) + _varint(position + start) + _length(_DATA, len(piece))
        trailer = _tag(_CRC32C, _FIXED32) + crc32c(piece).to_bytes(4, "little")
        yield cast(Response, b"".join((header, piece, trailer)))


def encoded_data[Response: Message](
    response: type[Response], field: int, data: Buffer
) -> Iterator[Response]:
    """Splits `data` into pieces of at most 1 MiB, and yields each as a serialized message.

    The message has nothing but the bytes field with the number `field`.
    """
    for _, piece in _cut(data):
        yield cast(Response, b"".join((_length(field, len(piece)), piece)))


def decode_piece(wire: bytes) -> WirePiece:
    """Decodes a message from `encoded_pieces` without copying its data, and skips unknown fields.

    Raises:
        DecodeError: The message is malformed.
    """
    view = memoryview(wire)
    position = checksum = 0
    data = view[:0]
    for field, value in _fields(view):
        if field == _POSITION and isinstance(value, int):
            position = _signed(value)
        elif field == _DATA and isinstance(value, memoryview):
            data = value
        elif field == _CRC32C and isinstance(value, int):
            checksum = value
    return WirePiece(position, data, checksum)


def encode_chunk_or[Response: Message](
    encode: Callable[[Response], bytes], field: int
) -> Callable[[Response | WireChunk], bytes]:
    """Returns an encoder that serializes a `WireChunk` itself, and any other message with `encode`.

    A `WireChunk` becomes a message whose only field, number `field`, is a nested message with `part
    = 1`, `position = 2`, `data = 3` and `crc32c = 4`.
    """

    def encoded(message: Response | WireChunk) -> bytes:
        if not isinstance(message, WireChunk):
            return encode(message)
        part, position, data, checksum = message
        header = b"".join(
            (
                _tag(_PART, _VARINT) + _varint(part),
                _tag(_POSITION_IN_PART, _VARINT) + _varint(position),
                _length(_DATA_OF_PART, len(data)),
            )
        )
        trailer = _tag(_CRC32C_OF_DATA, _FIXED32) + checksum.to_bytes(4, "little")
        size_bytes = len(header) + len(data) + len(trailer)
        return b"".join((_length(field, size_bytes), header, data, trailer))

    return encoded


def decode_chunk_or[Response: Message](
    decode: Callable[[bytes], Response], field: int
) -> Callable[[bytes], Response | WireChunk]:
    """Returns a decoder that yields a `WireChunk` if a message has only the field number `field`.

    Any other message is passed to `decode`. This is the inverse of `encode_chunk_or`.
    """
    payload_of = _only_field(field)

    def decoded(wire: bytes) -> Response | WireChunk:
        chunk = payload_of(wire)
        return decode(wire) if chunk is None else _chunk(chunk)

    return decoded


def large_bytes_or[Response: Message](
    decode: Callable[[bytes], Response], field: int
) -> Callable[[bytes], Response | memoryview]:
    """Returns a decoder that yields a view of the bytes if a message has only the field number `field`.

    Any other message is passed to `decode`.
    """
    payload_of = _only_field(field)

    def decoded(wire: bytes) -> Response | memoryview:
        data = payload_of(wire)
        return decode(wire) if data is None else data

    return decoded


def _only_field(field: int) -> Callable[[bytes], memoryview | None]:
    """Returns a function that extracts the payload of the length-delimited field number `field`.

    That function returns None unless the message consists of exactly this field.
    """
    tag = _tag(field, _LENGTH)

    def content(wire: bytes) -> memoryview | None:
        if not wire.startswith(tag):
            return None
        view = memoryview(wire)
        size_bytes, start = _read_varint(view, len(tag))
        return view[start:] if start + size_bytes == len(wire) else None

    return content


def _chunk(view: memoryview) -> WireChunk:
    """Decodes the nested message of a chunk, without copying its data."""
    part = position = checksum = 0
    data = view[:0]
    for field, value in _fields(view):
        if isinstance(value, memoryview):
            if field == _DATA_OF_PART:
                data = value
        elif field == _PART:
            part = value
        elif field == _POSITION_IN_PART:
            position = _signed(value)
        elif field == _CRC32C_OF_DATA:
            checksum = value
    return WireChunk(part, position, data, checksum)


def _cut(data: Buffer) -> Iterator[tuple[int, memoryview]]:
    view = memoryview(data)
    for start in range(0, len(view), MAX_DATA_BYTES):
        yield start, view[start : start + MAX_DATA_BYTES]


def _fields(view: memoryview) -> Iterator[tuple[int, int | memoryview]]:
    """Yields the number and value of each field in a serialized protobuf message.

    A length-delimited value is a view, and any other is an unsigned integer.
    """
    position, end = 0, len(view)
    while position < end:
        tag, position = _read_varint(view, position)
        field = tag >> 3
        wire_type = tag & 7
        if wire_type == _VARINT:
            value, position = _read_varint(view, position)
            yield field, value
            continue
        if wire_type == _LENGTH:
            size_bytes, position = _read_varint(view, position)
        else:
            # An unknown wire type gets a size that cannot fit, so that it is refused below.
            size_bytes = {_FIXED64: 8, _FIXED32: 4}.get(wire_type, end)
        content = view[position : position + size_bytes]
        if len(content) < size_bytes:
            raise DecodeError("truncated or malformed message")
        position += size_bytes
        if wire_type == _LENGTH:
            yield field, content
        else:
            yield field, int.from_bytes(content, "little")


def _read_varint(view: memoryview, position: int) -> tuple[int, int]:
    """Returns the protobuf varint that starts at `position`, and the position after it.

    Each byte holds seven bits of the value, lowest first. A set top bit means that more follow.
    """
    value = shift = 0
    while position < len(view) and shift < 64:
        byte = view[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, position
        shift += 7
    raise DecodeError("truncated or malformed message")


def _signed(value: int) -> int:
    return value - (1 << 64) if value >> 63 else value


def _tag(field: int, kind: int) -> bytes:
    return bytes((field << 3 | kind,))


def _length(field: int, size_bytes: int) -> bytes:
    return _tag(field, _LENGTH) + _varint(size_bytes)


def _varint(value: int) -> bytes:
    encoded = bytearray()
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)
