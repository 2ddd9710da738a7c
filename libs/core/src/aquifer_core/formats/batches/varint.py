"""Zig-zag variable-length integers of record batches."""

from aquifer_core.errors import CorruptRecordError

__all__ = ["append_varint", "as_int64", "read_varint", "read_varlong"]


def as_int64(value: int) -> int:
    """Wrap around as Java's `long` does; a timestamp's delta from a distant base relies on it."""
    return (value + 2**63) % 2**64 - 2**63 if value.bit_length() > 63 else value


def append_varint(out: bytearray, value: int) -> None:
    """Append a signed number of up to 64 bits."""
    encoded = (value << 1) ^ (value >> 63)
    while encoded > 0x7F:
        out.append((encoded & 0x7F) | 0x80)
        encoded >>= 7
    out.append(encoded)


def read_varint(data: bytes, position: int) -> tuple[int, int]:
    """Read a number of at most 5 bytes; returns it and the position after it.

    Raises:
        IndexError: The data ends inside the number.
        CorruptRecordError: The number is too long.
    """
    first = data[position]
    if first < 0x80:
        return (first >> 1) ^ -(first & 1), position + 1
    return _read_long_form(data, position, max_bytes=5)


def read_varlong(data: bytes, position: int) -> tuple[int, int]:
    """Read a number of at most 10 bytes; returns it and the position after it.

    It raises the same errors as `read_varint`.
    """
    return _read_long_form(data, position, max_bytes=10)


def _read_long_form(data: bytes, position: int, *, max_bytes: int) -> tuple[int, int]:
    """Read a zig-zag number of up to `max_bytes`; returns it and the position after it."""
    # Each byte holds 7 bits, lowest first. Its top bit says that another byte follows.
    encoded = 0
    for byte_index in range(max_bytes):
        byte = data[position + byte_index]
        encoded |= (byte & 0x7F) << (7 * byte_index)
        if byte < 0x80:
            # Undo the zig-zag encoding: 0, 1, 2, 3 stand for 0, -1, 1, -2.
            return (encoded >> 1) ^ -(encoded & 1), position + byte_index + 1
    raise CorruptRecordError(f"variable length number at byte {position} is too long")
