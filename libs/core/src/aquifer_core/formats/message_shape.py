"""Checks the structure and size of a message before kio's native reader parses it.

The reader preallocates arrays by their declared length, and a failed allocation aborts the process:
a 40-byte request would suffice. It also rejects unknown tagged fields, which receivers must ignore
(KIP-482), and unknown error codes.

Each of kio's schema classes is compiled into a *shape*, whose `skip` function takes the position of
a field and returns the position after it. Skipping a whole message is a *walk*, which counts its
elements and collects the *edits* that make it acceptable to the reader.
"""

import dataclasses
import functools
import struct
import types
import typing
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final, NamedTuple

from aquifer_core.bounds.requests import REQUEST_ELEMENTS
from aquifer_core.errors import InvalidRequestError

_Edit = tuple[int, int, bytes]
"""Start and end of some bytes, and their replacement."""

_CLIENT_ID_POSITION: Final = 8
_FIXED_BYTES: Final[Mapping[str, int]] = {
    "bool": 1,
    "int8": 1,
    "int16": 2,
    "uint16": 2,
    "int32": 4,
    "int64": 8,
    "float64": 8,
    "uuid": 16,
    "timedelta_i32": 4,
    "timedelta_i64": 8,
    "datetime_i64": 8,
}
_UNKNOWN_ERROR: Final = struct.pack(">h", -1)
_INT16: Final = struct.Struct(">h").unpack_from
_INT32: Final = struct.Struct(">i").unpack_from


class ArrayTooLongError(InvalidRequestError):
    """An array announces more elements than there are bytes left."""


class TooManyElementsError(ArrayTooLongError):
    """A message has at least `elements`, which is more than allowed."""

    def __init__(self, elements: int) -> None:
        super().__init__(f"{elements:,} elements are too many")
        self.elements = elements


class Walk:
    """What one pass over a message has found.

    Attributes:
        error_codes: the error codes that the reader knows; if empty, all pass.
        elements: the number of array items and tagged fields.
        data_bytes: the size of the fields of the types records and bytes.
        edits: replacements that remove the unknown tagged fields and replace the unknown error
            codes.
    """

    __slots__ = ("_max_elements", "data_bytes", "edits", "elements", "error_codes")

    def __init__(self, max_elements: int, error_codes: Collection[int] = ()) -> None:
        self.error_codes = error_codes
        self._max_elements = max_elements
        self.elements = 0
        self.data_bytes = 0
        self.edits: list[_Edit] = []

    def count(self, elements: int) -> None:
        """Counts elements before they are visited."""
        self.elements += elements
        if self.elements > self._max_elements:
            raise TooManyElementsError(self.elements)

    def without_unknown_tags(self, frame: memoryview) -> memoryview:
        """The walked request as the reader accepts it."""
        return memoryview(_edited(frame, 0, len(frame), self.edits)) if self.edits else frame


Skip = Callable[[memoryview, int, Walk], int]
"""Maps a field's position to the position after it."""


class _Shape(NamedTuple):
    """Wire layout of a field or entity; `fixed_bytes` is None for variable sizes."""

    skip: Skip
    min_bytes: int
    fixed_bytes: int | None


@functools.cache
def array_check(schema: type[Any]) -> Callable[[memoryview, int], int]:
    """Returns a function that checks a message embedded in a request, and returns where it ends.

    The function takes a buffer and the message's position, and raises the errors of `request_walk`.
    """
    skip = _entity(schema).skip
    return lambda buffer, position: skip(buffer, position, Walk(REQUEST_ELEMENTS.most))


def request_walk(schema: type[Any]) -> Callable[[memoryview, int], Walk]:
    """Returns a function that checks one kind of request, and returns what the walk has found.

    The function takes the request's frame and the most elements that it may have. It raises
    `ArrayTooLongError`, `ValueError` for a tagged field of the wrong size, or `IndexError` and
    `struct.error` where the bytes end too early.
    """
    # The walk starts at the header's client id, which is never a compact string. In flexible
    # versions the header then has tagged fields, none of which is known.
    header = [_Shape(_skip_string, min_bytes=2, fixed_bytes=None)]
    if schema.__flexible__:
        header.append(_tags({}))
    skip = _sequence([*header, *_fields(schema)]).skip

    def walk_request(frame: memoryview, max_elements: int) -> Walk:
        walk = Walk(max_elements)
        if skip(frame, _CLIENT_ID_POSITION, walk) > len(frame):
            raise IndexError("the request ends too early")
        return walk

    return walk_request


def readable_response(
    schema: Any, body: bytes, position: int, error_codes: Collection[int]
) -> bytes:
    """Returns a response's body in a form that kio's reader accepts.

    Unknown tagged fields are removed. An error code that is not in `error_codes` becomes -1
    (UNKNOWN_SERVER_ERROR).

    The response's fields begin at `position`, both in `body` and in the result. A malformed
    response raises the errors that `request_walk` lists.
    """
    walk, view = Walk(len(body), error_codes), memoryview(body)
    if _response(schema)(view, position, walk) > len(body):
        raise IndexError("the response ends too early")
    return _edited(view, 0, len(body), walk.edits) if walk.edits else body


def without_none(hint: Any) -> Any:
    """`T` for the type hint `T | None`; any other hint unchanged."""
    if isinstance(hint, types.UnionType) or typing.get_origin(hint) is typing.Union:
        (inner,) = (part for part in typing.get_args(hint) if part is not type(None))
        return inner
    return hint


@functools.cache
def _response(schema: type[Any]) -> Skip:
    return _entity(schema).skip


def _entity(schema: type[Any]) -> _Shape:
    return _sequence(_fields(schema))


def _fields(schema: type[Any]) -> list[_Shape]:
    """Returns the shapes of a schema's fields in wire order; all tagged fields are one last shape."""
    flexible: bool = schema.__flexible__
    hints = typing.get_type_hints(schema)
    shapes: list[_Shape] = []
    tagged: dict[int, Skip] = {}
    for field in dataclasses.fields(schema):
        shape = _field(field.metadata.get("kafka_type"), hints[field.name], flexible)
        if "tag" in field.metadata:
            tagged[field.metadata["tag"]] = shape.skip
        else:
            shapes.append(shape)
    return [*shapes, _tags(tagged)] if flexible else shapes


def _field(kafka_type: str | None, hint: Any, flexible: bool) -> _Shape:
    """Returns the shape of one field: an array, a scalar, or a struct that may be nullable.

    `kafka_type` is None for a struct and for an array of structs.
    """
    inner = without_none(hint)
    is_nullable = inner is not hint
    # kio declares an array as `tuple[Item, ...]`.
    if typing.get_origin(inner) is tuple:
        (item, _) = typing.get_args(inner)
        element = _entity(item) if kafka_type is None else _scalar(kafka_type, flexible)
        return _array(element, flexible)
    if kafka_type is not None:
        return _scalar(kafka_type, flexible)
    return _nullable(_entity(inner)) if is_nullable else _entity(inner)


def _tags(known: Mapping[int, Skip]) -> _Shape:
    """Returns the shape of a section of tagged fields, given a skip function for each known tag.

    The section is a count, and then a tag, a size and the content of each field. The walk drops
    fields with unknown tags. If a tag is repeated, only its last field is kept.
    """

    def skip_tags(buffer: memoryview, start: int, walk: Walk) -> int:
        """Skips the section, and adds an edit that rewrites it if a field is dropped or edited."""
        if buffer[start] == 0:  # The section has no fields.
            return start + 1
        count, position = _unsigned(buffer, start)
        walk.count(count)
        kept: dict[int, bytes] = {}  # Known tag -> the field's content, with its edits applied.
        outer_edits, is_edited = walk.edits, False
        for _ in range(count):
            tag, position = _unsigned(buffer, position)
            size, position = _unsigned(buffer, position)
            if tag in known:
                # An edit inside this field also changes the field's declared size. So the field's
                # edits are collected in a separate list, and applied here.
                walk.edits = []
                # The content must have the declared size. Otherwise kio's reader would continue at
                # a position that was never checked.
                if known[tag](buffer, position, walk) != position + size:
                    raise ValueError(f"the tagged field {tag} does not have its declared size")
                kept[tag] = _edited(buffer, position, position + size, walk.edits)
                is_edited = is_edited or bool(walk.edits)
            position += size
        walk.edits = outer_edits
        if is_edited or len(kept) < count:
            fields = (_varint(tag) + _varint(len(data)) + data for tag, data in kept.items())
            walk.edits.append((start, position, _varint(len(kept)) + b"".join(fields)))
        return position

    return _Shape(skip_tags, 1, None)


def _edited(buffer: memoryview, start: int, end: int, edits: Sequence[_Edit]) -> bytes:
    """Returns the bytes from `start` to `end` with the edits applied, which must be in order."""
    edited = bytearray()
    for edit_start, edit_end, replacement in edits:
        edited += buffer[start:edit_start]
        edited += replacement
        start = edit_end
    return b"".join((edited, buffer[start:end]))


def _nullable(entity: _Shape) -> _Shape:
    """A struct behind a marker byte: 1 if present, -1 if null."""

    def skip(buffer: memoryview, position: int, walk: Walk) -> int:
        return entity.skip(buffer, position + 1, walk) if buffer[position] == 1 else position + 1

    return _Shape(skip, 1, None)


def _scalar(kafka_type: str, flexible: bool) -> _Shape:
    """Returns the shape of a primitive type: fixed-size, error code, string, or else bytes."""
    if (fixed_bytes := _FIXED_BYTES.get(kafka_type)) is not None:
        return _fixed(fixed_bytes)
    if kafka_type == "error_code":
        # It is not declared as fixed-size, because such fields are skipped without being read.
        return _Shape(_skip_error_code, 2, None)
    if kafka_type == "string":
        return _Shape(_skip_compact_string, 1, None) if flexible else _Shape(_skip_string, 2, None)
    return _Shape(_skip_compact_bytes, 1, None) if flexible else _Shape(_skip_bytes, 4, None)


def _fixed(size_bytes: int) -> _Shape:
    return _Shape(lambda _buffer, position, _walk: position + size_bytes, size_bytes, size_bytes)


def _array(element: _Shape, flexible: bool) -> _Shape:
    """Returns the shape of an array, which refuses a count that the remaining bytes cannot hold."""
    skip, min_bytes, fixed_bytes = element

    def skip_array(buffer: memoryview, position: int, walk: Walk) -> int:
        if flexible:
            count, position = _unsigned(buffer, position)
            count -= 1  # A compact array stores its length plus one, and 0 for null.
        else:
            (count,) = _INT32(buffer, position)
            position += 4
        if count <= 0:
            return position
        if count * min_bytes > len(buffer) - position:
            raise ArrayTooLongError(
                f"an array declares {count} elements, but only {len(buffer) - position} bytes remain"
            )
        walk.count(count)
        if fixed_bytes is not None:
            return position + count * fixed_bytes
        for _ in range(count):
            position = skip(buffer, position, walk)
        return position

    return _Shape(skip_array, 1 if flexible else 4, None)


def _sequence(shapes: Sequence[_Shape]) -> _Shape:
    """Returns the shape of consecutive fields.

    Each step skips any number of adjacent fixed-size fields at once, and then one variable-size
    field.
    """
    steps: list[tuple[int, Skip]] = []
    pending_fixed_bytes = 0
    for shape in shapes:
        if shape.fixed_bytes is not None:
            pending_fixed_bytes += shape.fixed_bytes
        else:
            steps.append((pending_fixed_bytes, shape.skip))
            pending_fixed_bytes = 0
    trailing_fixed_bytes = pending_fixed_bytes
    if not steps:
        return _fixed(trailing_fixed_bytes)

    def skip_all(buffer: memoryview, position: int, walk: Walk) -> int:
        for fixed_bytes_before, skip in steps:
            position = skip(buffer, position + fixed_bytes_before, walk)
        return position + trailing_fixed_bytes

    return _Shape(skip_all, sum(shape.min_bytes for shape in shapes), None)


def _skip_error_code(buffer: memoryview, position: int, walk: Walk) -> int:
    if walk.error_codes and _INT16(buffer, position)[0] not in walk.error_codes:
        walk.edits.append((position, position + 2, _UNKNOWN_ERROR))
    return position + 2


def _skip_string(buffer: memoryview, position: int, _walk: Walk) -> int:
    size: int = _INT16(buffer, position)[0]
    return position + 2 + size if size > 0 else position + 2


def _skip_compact_string(buffer: memoryview, position: int, _walk: Walk) -> int:
    size, position = _unsigned(buffer, position)
    return position + size - 1 if size else position


def _skip_bytes(buffer: memoryview, position: int, walk: Walk) -> int:
    size: int = max(_INT32(buffer, position)[0], 0)
    walk.data_bytes += size
    return position + 4 + size


def _skip_compact_bytes(buffer: memoryview, position: int, walk: Walk) -> int:
    size, position = _unsigned(buffer, position)
    if not size:
        return position
    walk.data_bytes += size - 1
    return position + size - 1


def _unsigned(buffer: memoryview, position: int) -> tuple[int, int]:
    """An unsigned varint of at most five bytes, and the position after it."""
    byte = buffer[position]
    if byte < 0x80:
        return byte, position + 1
    value = byte & 0x7F
    for shift in (7, 14, 21, 28):
        position += 1
        byte = buffer[position]
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            break
    return value, position + 1


def _varint(value: int) -> bytes:
    return bytes([value]) if value < 0x80 else bytes([value & 0x7F | 0x80]) + _varint(value >> 7)
