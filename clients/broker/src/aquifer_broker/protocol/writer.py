"""Serializes a message description by its kio schema.

A *description* is a message as nested dictionaries (`protocol.entities`), and a *schema* is kio's
dataclass for one version of a struct. Building instances of those dataclasses is several times
slower. A `Writer` is a function that appends the wire format of one value to an `Output`.
"""

import dataclasses
import datetime
import functools
import itertools
import struct
import typing
from collections.abc import Callable, Mapping, Sequence
from operator import itemgetter
from typing import Any, Final

from aquifer_core.bounds.bound import Bound
from aquifer_core.formats.message_shape import without_none
from aquifer_core.ids import KafkaUuid

from aquifer_broker.protocol import entities

_REFERENCE_FROM_BYTES: Final = 4096
_TAIL_BYTES: Final = 1024 * 1024
_NUMBER_FORMATS: Final = {
    "bool": ">?",
    "int8": ">b",
    "int16": ">h",
    "uint16": ">H",
    "int32": ">i",
    "int64": ">q",
    "float64": ">d",
    "error_code": ">h",
}


class BufferChain:
    """Record bytes in several pieces that go out as one field, without being joined."""

    __slots__ = ("pieces", "size_bytes")

    def __init__(self, pieces: Sequence[bytes | memoryview]) -> None:
        self.pieces = pieces
        self.size_bytes = sum(map(len, pieces))

    def __len__(self) -> int:
        return self.size_bytes


class Encoded(bytes):
    """An array in its wire format, which takes a small part of the memory of its description."""


class Output:
    """The buffers of a message that is being written.

    Small writes are coalesced in `tail`, the last buffer, and large ones are kept by reference.
    With a `bound`, `write` raises the bound's error soon after the output has grown past it.
    """

    __slots__ = ("_bound", "_size_bytes", "buffers", "tail")

    def __init__(self, bound: Bound | None = None) -> None:
        self._bound = bound
        self._size_bytes = 0
        self.tail = bytearray()
        self.buffers: list[bytes | bytearray | memoryview] = [self.tail]

    def write(self, data: bytes | memoryview | BufferChain) -> None:
        """Copies small data into `tail`. Other data is added by reference, followed by a new tail."""
        if isinstance(data, BufferChain):
            self.buffers.extend(data.pieces)
        elif len(data) < _REFERENCE_FROM_BYTES and len(self.tail) < _TAIL_BYTES:
            self.tail += data
            return
        else:
            self.buffers.append(data)
        if self._bound is not None:
            # The old tail is complete, so it is counted now, together with the data after it.
            self._size_bytes += len(self.tail) + len(data)
            self._bound.check(self._size_bytes)
        self.tail = bytearray()
        self.buffers.append(self.tail)


Writer = Callable[[Output, Any], None]
_Field = tuple[str, Writer, bytes | None]
"""Name, writer and encoded default."""
_Step = tuple[str, Callable[..., Any], Any]
"""One step of writing a struct: either a `_Field`, or a run of consecutive numeric fields. A run has
an empty name, a function that packs the numbers, and one that gets them from the description."""


@functools.cache
def message_writer(schema: type[Any]) -> Writer:  # noqa: C901
    """Returns the function that writes a description as the kio struct `schema`.

    The function skips fields that only other versions have, and writes defaults for missing fields.
    It raises `KeyError` for a field that no version has, and `TypeError` if a required one is
    missing.
    """
    flexible: bool = schema.__flexible__  # Whether the struct ends with a section of tagged fields.
    known_names = {field.name for field in dataclasses.fields(schema)}
    untagged, tagged = _fields(schema)
    steps, number_defaults = _steps(schema, untagged)
    blank = entities.blank_fields(schema)
    tagged_names = {name for name, _, _ in tagged.values()}

    # In one function, because it runs for every element of every message.
    def write_message(out: Output, values: Mapping[str, Any]) -> None:  # noqa: C901
        """Appends the struct that `values` describes: first its untagged fields, then its tags."""
        if type(values) is entities.Sparse:
            values = blank | values  # Its omitted fields are null, empty or zero.
        if not known_names.issuperset(values):
            # Each other name must be a field of another version. It is checked only once.
            for name in values.keys() - known_names:
                entities.check_known(schema, name)
                known_names.add(name)
        if number_defaults:
            values = {**number_defaults, **values}
        # A step is normally one field: its name, its writer, and its encoded default or None.
        for name, write, default in steps:
            if not name:
                # A step without a name writes several consecutive numbers at once. Here `default`
                # is a function that picks them from `values`, and `write` packs them.
                try:
                    out.tail += write(*default(values))
                except KeyError as error:
                    raise TypeError(f"{schema.__name__} requires the field {error}") from None
            elif name in values:
                write(out, values[name])
            elif default is None:
                raise TypeError(f"{schema.__name__} requires the field {name!r}")
            else:
                out.tail += default
        if tagged and not tagged_names.isdisjoint(values):
            _write_tags(out, tagged, values)
        elif flexible:
            out.tail.append(0)  # The number of tagged fields.

    return write_message


def message_bytes(schema: type, values: Mapping[str, Any]) -> bytes:
    """A message without a header or a size."""
    return _encoded(message_writer(schema), values)


@functools.cache
def array_encoder(schema: type[Any], path: tuple[str, ...]) -> Callable[[Any], Encoded]:
    """Encodes the array of structs that a path of field names leads to, through other such arrays."""
    hint = typing.get_type_hints(schema)[path[0]]
    if len(path) > 1:
        return array_encoder(typing.get_args(without_none(hint))[0], path[1:])
    write = _field_writer(None, hint, compact=schema.__flexible__)
    return lambda items: Encoded(_encoded(write, items))


@functools.cache
def element_encoder(schema: type[Any], path: tuple[str, ...]) -> Callable[[Any], bytes]:
    """Encodes one element of the array that a path leads to, as for `array_encoder`."""
    for name in path:
        schema = typing.get_args(without_none(typing.get_type_hints(schema)[name]))[0]
    return functools.partial(message_bytes, schema)


def joined_array(schema: type[Any], elements: Sequence[bytes]) -> Encoded:
    """An array of a message, from the results of `element_encoder`."""
    write_length = _compact_length if schema.__flexible__ else _number(">i")
    return Encoded(b"".join([_encoded(write_length, len(elements)), *elements]))


def _fields(schema: type[Any]) -> tuple[list[_Field], dict[int, _Field]]:
    """Returns a struct's untagged fields in order, and its tagged fields by ascending tag."""
    hints = typing.get_type_hints(schema)
    # A request header keeps the older string format in all versions.
    compact = schema.__flexible__ and schema.__name__ != "RequestHeader"
    untagged: list[_Field] = []
    tagged: dict[int, _Field] = {}
    for field in dataclasses.fields(schema):
        hint, kafka_type = hints[field.name], field.metadata.get("kafka_type")
        if "tag" in field.metadata:
            write = _field_writer(kafka_type, without_none(hint), compact=compact)
            # A tagged field is omitted when it is None, so it has no null to encode.
            default = None if field.default is None else _encoded_default(field, write)
            tagged[field.metadata["tag"]] = (field.name, write, default)
        else:
            write = _field_writer(kafka_type, hint, compact=compact)
            untagged.append((field.name, write, _encoded_default(field, write)))
    return untagged, dict(sorted(tagged.items()))


def _steps(schema: type[Any], untagged: Sequence[_Field]) -> tuple[list[_Step], dict[str, Any]]:
    """Returns the steps that write a struct's untagged fields, and the defaults for merged steps.

    Normally a step is one field. For speed, consecutive numeric fields are merged into one step,
    `("", pack, getter)`, which packs them in a single call. Such a step has no defaults of its
    own, so those of its fields are returned separately, as numbers by field name.
    """
    # Field name -> its `struct` format, such as ">i", or None if it is no number. No arrays.
    layouts = {
        field.name: _NUMBER_FORMATS.get(field.metadata.get("kafka_type", ""))
        for field in dataclasses.fields(schema)
        if typing.get_origin(without_none(field.type)) is not tuple
    }
    steps: list[_Step] = []
    defaults = {}

    def is_number(field: _Field) -> bool:
        name, _, _ = field
        return bool(layouts.get(name))

    for are_numbers, group in itertools.groupby(untagged, is_number):
        fields = list(group)
        if not are_numbers or len(fields) == 1:
            steps += fields
            continue
        run = {name: str(layouts[name]) for name, _, _ in fields}
        # For example, ">i" and ">h" become ">ih".
        pack = struct.Struct(">" + "".join(layout[1:] for layout in run.values())).pack
        steps.append(("", pack, itemgetter(*run)))
        for name, _, default in fields:
            if default is not None:
                # The default is in its wire format, but `pack` needs the number.
                (defaults[name],) = struct.unpack(run[name], default)
    return steps, defaults


def _write_tags(out: Output, fields: Mapping[int, _Field], values: Mapping[str, Any]) -> None:
    """Writes the section of tagged fields, leaving out those that are unset or have their default."""
    present = [
        (tag, data)
        for tag, (name, write, default) in fields.items()
        if values.get(name) is not None and (data := _encoded(write, values[name])) != default
    ]
    _unsigned_varint(out, len(present))
    for tag, data in present:
        _unsigned_varint(out, tag)
        _unsigned_varint(out, len(data))
        out.write(data)


def _encoded_default(field: dataclasses.Field[Any], write: Writer) -> bytes | None:
    """Returns the wire format of a field's default, or None if the field has no default.

    `throttle_time` always defaults to 0.
    """
    value: Any = field.default
    if field.name == "throttle_time":
        value = 0
    elif value is dataclasses.MISSING:
        return None
    elif isinstance(value, datetime.timedelta):
        value = entities.millis(value)
    elif dataclasses.is_dataclass(value):
        value = {inner.name: getattr(value, inner.name) for inner in dataclasses.fields(value)}
    return _encoded(write, value)


def _encoded(write: Writer, value: object) -> bytes:
    out = Output()
    write(out, value)
    return b"".join(out.buffers)


def _field_writer(kafka_type: str | None, hint: Any, *, compact: bool) -> Writer:
    """Returns the writer of a field with the type annotation `hint`.

    `kafka_type` is kio's name of the primitive type, or None for a struct. `compact` selects the
    varint lengths of flexible versions.
    """
    inner = without_none(hint)
    nullable = inner is not hint
    if typing.get_origin(inner) is tuple:
        item = _field_writer(kafka_type, typing.get_args(inner)[0], compact=compact)
        return _array(item, _compact_length if compact else _number(">i"))
    if kafka_type is None:
        return _nullable_struct(message_writer(inner)) if nullable else message_writer(inner)
    if kafka_type in ("string", "bytes", "records"):
        length = _compact_length if compact else _number(">h" if kafka_type == "string" else ">i")
        return _length_prefixed(length, nullable=nullable)
    if kafka_type in _NUMBER_FORMATS:
        return _number(_NUMBER_FORMATS[kafka_type])
    return _uuid if kafka_type == "uuid" else _time(kafka_type, nullable=nullable)


def _number(layout: str) -> Writer:
    pack = struct.Struct(layout).pack

    def write(out: Output, value: float) -> None:
        out.tail += pack(value)

    return write


def _time(kafka_type: str, *, nullable: bool) -> Writer:
    """Returns the writer of a duration or timestamp that is given in milliseconds.

    In a nullable field, a value that is None or out of range is written as -1, Kafka's null.
    """
    write = _number(
        {"timedelta_i32": ">i", "timedelta_i64": ">q", "datetime_i64": ">q"}[kafka_type]
    )
    if nullable:
        return lambda out, ms: write(
            out, ms if ms is not None and 0 <= ms <= entities.LAST_TIMESTAMP_MS else -1
        )
    return lambda out, ms: write(out, round(ms))


def _uuid(out: Output, value: Any) -> None:
    if isinstance(value, KafkaUuid):
        out.tail += value.raw
    else:
        out.tail += bytes(16) if value is None else value.bytes


def _unsigned_varint(out: Output, value: int) -> None:
    while value >> 7:
        out.tail.append(value & 0x7F | 0x80)
        value >>= 7
    out.tail.append(value)


def _compact_length(out: Output, length: int) -> None:
    """Writes a compact length, which is `length + 1` as an unsigned varint.

    The one-byte and two-byte cases are inlined for speed.
    """
    length += 1
    if length < 0x80:
        out.tail.append(length)
    elif length < 0x4000:
        out.tail += bytes((length & 0x7F | 0x80, length >> 7))
    else:
        _unsigned_varint(out, length)


def _length_prefixed(write_length: Writer, *, nullable: bool) -> Writer:
    """Returns the writer of a string or of bytes, preceded by the length; null has length -1."""

    def write(out: Output, value: Any) -> None:
        if value is None and nullable:
            write_length(out, -1)
            return
        data = value.encode() if isinstance(value, str) else value
        write_length(out, len(data))
        out.write(data)

    return write


def _array(write_item: Writer, write_length: Writer) -> Writer:
    """Returns the writer of an array. It accepts an iterable, None, or an `Encoded` array."""
    null, empty = _encoded(write_length, -1), _encoded(write_length, 0)

    def write(out: Output, values: Any) -> None:
        if not values:
            out.tail += null if values is None else empty
            return
        if type(values) is Encoded:
            out.write(values)
            return
        items = tuple(values)
        write_length(out, len(items))
        for item in items:
            write_item(out, item)

    return write


def _nullable_struct(write_struct: Writer) -> Writer:
    def write(out: Output, values: Any) -> None:
        out.tail.append(0xFF if values is None else 1)
        if values is not None:
            write_struct(out, values)

    return write
