"""Seeded changes to an input, for the quick test and as a supplement to libFuzzer's own."""

import random
import re

_EDGES = (
    *(b"\0", b"\1", b"\2", b"\x7f", b"\x80", b"\xff", b"\x7f\xff", b"\xff\xff"),
    *(b"\x7f\xff\xff\xff", b"\x80\0\0\0", b"\xff" * 4, b"\0\x10\0\0"),
    *(b"\x7f" + b"\xff" * 7, b"\x80" + bytes(7), b"\xff" * 8),
    *(b"\xfe\xff\xff\xff\x0f", b"\xff\xff\xff\xff\x7f", b"\xff" * 9 + b"\1", b"\xff" * 9 + b"\x7f"),
)
"""The extremes of fixed-size integers and of varints."""
_JSON_VALUES = (
    *(b"null", b"true", b"[]", b"{}", b'""', b'"\\ud800"', b'"\\u0000"', b'"-1"', b"[" * 2000),
    *(b"-1", b"0", b"1", b"2", b"1.5", b"1e999", b"NaN", b"9" * 5000, b'"9999999999"'),
    *(b"%d" % (sign * 2**bits - less) for sign in (1, -1) for bits in (31, 63) for less in (0, 1)),
)
_JSON_SCALAR = re.compile(rb'"[^"]*"|-?\d+|null|true|false')


def mutated(rng: random.Random, data: bytes) -> bytes:
    """The input with one change."""
    if b'":' in data and rng.random() < 0.7 and (scalars := list(_JSON_SCALAR.finditer(data))):
        start, end = rng.choice(scalars).span()
        return data[:start] + rng.choice(_JSON_VALUES) + data[end:]
    at, size, edge = rng.randrange(len(data) or 1), rng.randint(1, 16), rng.choice(_EDGES)
    new, replaced = rng.choice(
        [
            (bytes(each ^ 1 << rng.randrange(8) for each in data[at : at + 1]), 1),
            (rng.randbytes(1), 1),
            (edge, len(edge)),
            (edge, 1),
            (rng.randbytes(size), 0),
            (data[at : at + size] * rng.choice([1, 40]), 0),
            (b"", size),
            (b"", len(data)),
        ]
    )
    return data[:at] + new + data[at + replaced :]
