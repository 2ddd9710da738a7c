"""Sizes, durations and rates as people type them: `10GiB`, `7d`, `1h30m`, `50MB/s`.

The parsers raise `typer.BadParameter`, so an option can name one as its `parser`.
"""

import re
from collections.abc import Callable, Mapping
from fractions import Fraction
from typing import Final

import typer
from aquifer_core.config.definitions import INT_MAX, ConfigType
from aquifer_core.config.topic import TOPIC_DEFINITIONS
from aquifer_core.text.escaping import shortened

from aquifer_admin.terminal.bounds import MAX_INT64, MAX_SECONDS

_MS: Final[Mapping[str, int]] = {
    name: amount
    for amount, names in {
        1: "ms msec millisecond milliseconds",
        1000: "s sec secs second seconds",
        60_000: "m min mins minute minutes",
        3_600_000: "h hr hrs hour hours",
        86_400_000: "d day days",
        7 * 86_400_000: "w wk week weeks",
        365 * 86_400_000: "y yr year years",
    }.items()
    for name in names.split()
}
_BYTES: Final[Mapping[str, int]] = {"": 1, "b": 1, "byte": 1, "bytes": 1} | {
    prefix + suffix: base**power
    for power, prefix in enumerate("kmgtp", start=1)
    for suffix, base in (("", 1024), ("i", 1024), ("ib", 1024), ("b", 1000))
}
_NUMBER: Final = r"[0-9]{1,30}(?:\.[0-9]{1,30})?|\.[0-9]{1,30}"
_TERM: Final = re.compile(rf"\s*({_NUMBER})\s*([A-Za-z]*)\s*")
_UNLIMITED: Final = frozenset({"unlimited", "forever", "infinite"})
_DURATION_FORMS: Final = "use a number with ms, s, m, h, d, w or y, such as 90s, 1h30m or 7d"
_SIZE_FORMS: Final = "use a number with B, KiB, MiB, GiB, TiB, kB, MB, GB or TB, such as 1.5GiB"


def duration_ms(text: str) -> int:
    """Parses `7d`, `1h30m` or `1.5 hours`. The unit is required."""
    terms = _terms(text)
    if any(unit == "M" for _, unit in terms):
        raise _invalid("duration", text, "M could be minutes or months; use m, or days such as 30d")
    units_ms = [_MS.get(unit.lower(), 0) for _, unit in terms]  # An unknown unit gives 0.
    # Every unit must be known and appear once, with the largest first.
    if not terms or 0 in units_ms or units_ms != sorted(set(units_ms), reverse=True):
        raise _invalid("duration", text, _DURATION_FORMS)
    total = sum(number * unit_ms for (number, _), unit_ms in zip(terms, units_ms, strict=True))
    return _whole("duration", text, Fraction(total), "1ms")


def seconds(text: str | float) -> float:
    """Parses a time limit from 0.1 s to one week, given as a duration or a number of seconds."""
    try:
        value = float(text)
    except ValueError:
        value = duration_ms(str(text)) / 1000
    if not 0.1 <= value <= MAX_SECONDS:
        raise _invalid("time limit", str(text), "it must be between 100ms and 7d")
    return value


def size_bytes(text: str | int) -> int:
    """Parses `10GiB`, `1.5 MB` or a number of bytes. `kB` is 1,000 bytes; `KiB`, `Ki` and `K` are 1,024."""
    text = str(text)
    terms = _terms(text)
    if len(terms) != 1:
        raise _invalid("size", text, _SIZE_FORMS)
    number, unit = terms[0]
    bytes_per_unit = _BYTES.get(unit.lower())
    if bytes_per_unit is None:
        raise _invalid("size", text, _SIZE_FORMS)
    if bytes_per_unit == 1 and "." in text:
        raise _invalid(
            "size", text, "a number of bytes has no decimal point; add a unit, or omit it"
        )
    return _whole("size", text, number * bytes_per_unit, "1B")


def size_up_to(max_bytes: int) -> Callable[[str | int], int]:
    """Returns a parser of sizes that refuses any size above `max_bytes`."""

    def parse(text: str | int) -> int:
        if (value := size_bytes(text)) > max_bytes:
            raise _invalid("size", str(text), f"it must be at most {max_bytes:,} bytes")
        return value

    return parse


def bytes_per_second(text: str | int) -> int:
    """Parses a rate such as `50MiB/s`; the `/s` is optional."""
    text = str(text)
    if re.search(r"[KMGT]b(ps|/s)\s*$|(?i:bit)", text):
        raise _invalid("rate", text, "give bytes per second, not bits, such as 50MB/s")
    return size_bytes(re.sub(r"(?i)\s*/\s*s(ec)?\s*$", "", text))


def topic_config_value(key: str, text: str) -> str:
    """Converts a topic config's value with a unit into the number that Kafka stores.

    For example, `7d` becomes `604800000` for a key that ends in `.ms`, and `unlimited` becomes `-1`
    for a retention key. Plain numbers, and the values of keys that name no unit, are returned
    unchanged.
    """
    unit = key.rpartition(".")[2]
    if key not in TOPIC_DEFINITIONS or unit not in ("bytes", "ms", "minutes") or _is_integer(text):
        return text
    if text.strip().lower() in _UNLIMITED and key.removeprefix("local.").startswith("retention."):
        return "-1"
    try:
        if unit == "bytes":
            is_int = TOPIC_DEFINITIONS[key].type is ConfigType.INT
            return str(size_up_to(INT_MAX if is_int else MAX_INT64)(text))
        amount, rest = divmod(duration_ms(text), _MS[unit])
        if rest:
            raise _invalid("duration", text, f"use whole {unit}")
    except typer.BadParameter as error:
        raise typer.BadParameter(f"{key}: {error.message}") from None
    return str(amount)


def _terms(text: str) -> list[tuple[Fraction, str]]:
    """The numbers with their units; none if the text has anything else."""
    terms, position = [], 0
    while found := _TERM.match(text, position):
        terms.append((Fraction(found[1]), found[2]))
        position = found.end()
    return terms if position == len(text) else []


def _whole(kind: str, text: str, value: Fraction, smallest: str) -> int:
    if 0 < value < 1:
        raise _invalid(kind, text, f"use 0 or at least {smallest}")
    if value > MAX_INT64:
        raise _invalid(kind, text, "it is too large")
    return round(value)


def _is_integer(text: str) -> bool:
    try:
        int(text)
    except ValueError:
        return False
    return True


def _invalid(kind: str, text: str, remedy: str) -> typer.BadParameter:
    return typer.BadParameter(f"invalid {kind} {shortened(text)!r}; {remedy}")
