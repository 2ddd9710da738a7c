"""Renders log events. Whatever a value holds, it cannot forge a line, drive a terminal or fill the log.

Each field of an event is truncated to a budget of characters, and `room` is what is left of that
budget.
"""

import traceback
from collections.abc import Mapping
from typing import Any, Final

import structlog
from aquifer_core.bounds.text import LOG_COLLECTION, LOG_VALUE
from aquifer_core.text.escaping import escaped, escaped_lines
from aquifer_core.text.redaction import shortened_without_url_passwords
from structlog.typing import EventDict, ExcInfo, Processor

from aquifer_rpc.settings import LogFormat

_SCALARS: Final = (bool, int, float, type(None))
_MAX_DEPTH: Final = 16
_SCALAR_CHARACTERS: Final = 8
"""The estimated length of a rendered number, boolean, None or placeholder."""
_PUNCTUATION_CHARACTERS: Final = 4
"""The estimated length of the quotes or brackets and the separator around a value."""
_INDENT: Final = "  "
_BLOCKS: Final = ("exception", "stack")
"""Fields that the text format writes below the line."""


def renderers(log_format: LogFormat, *, colors: bool) -> list[Processor]:
    """Returns the last processors of every log event, which truncate, escape and format it."""
    shared: list[Processor] = [_bound, structlog.processors.ExceptionRenderer(_traceback)]
    if log_format is LogFormat.JSON:
        # The JSON renderer itself escapes everything but printable ASCII.
        return [*shared, structlog.processors.JSONRenderer()]
    plain = structlog.dev.plain_traceback
    text = structlog.dev.ConsoleRenderer(colors=colors, exception_formatter=plain)
    return [*shared, _escape, text]


class _Verbatim:
    """Printable text that a renderer writes without adding quotes."""

    __slots__ = ("_text",)

    def __init__(self, text: str) -> None:
        self._text = escaped(text)

    def __repr__(self) -> str:
        return self._text


def _bound(_logger: Any, _level: str, event: EventDict) -> EventDict:
    return {
        key: value if key == "exc_info" else _bounded(value, LOG_COLLECTION.most, 0)[0]
        for key, value in event.items()
    }


def _bounded(value: Any, room: int, depth: int) -> tuple[Any, int]:
    """Returns a copy of the value that is truncated to about `room` characters, and the room left."""
    if isinstance(value, str):
        text = _cut(value)
        return text, room - len(text) - _PUNCTUATION_CHARACTERS
    if isinstance(value, _SCALARS):
        return value, room - _SCALAR_CHARACTERS
    if not isinstance(value, list | tuple | Mapping):
        text = _cut(repr(value))
        return _Verbatim(text), room - len(text)
    if depth == _MAX_DEPTH:
        return "...", room - _SCALAR_CHARACTERS
    if isinstance(value, Mapping):
        return _bounded_map(value, room - _PUNCTUATION_CHARACTERS, depth + 1)
    return _bounded_list(value, room - _PUNCTUATION_CHARACTERS, depth + 1)


def _bounded_list(values: list[Any] | tuple[Any, ...], room: int, depth: int) -> tuple[Any, int]:
    """Returns a copy of the items that fit into `room`, with a note on the rest, and the room left."""
    kept: list[Any] = []
    for value in values:
        if room <= 0:
            kept.append(f"...[{len(values) - len(kept)} more]")
            break
        copy, room = _bounded(value, room, depth)
        kept.append(copy)
    return (kept if isinstance(values, list) else tuple(kept)), room


def _bounded_map(values: Mapping[Any, Any], room: int, depth: int) -> tuple[Any, int]:
    """Returns a copy of the entries that fit into `room`, with a note on the rest, and the room left."""
    kept: dict[Any, Any] = {}
    for key, value in values.items():
        # A map may overdraw its room, so that small fields after a long list, such as the list's
        # count, are still written.
        if room <= -LOG_VALUE.most:
            kept["..."] = f"[{len(values) - len(kept)} more]"
            break
        name = key if isinstance(key, _SCALARS) else _cut(str(key))
        kept[name], room = _bounded(value, room - len(str(name)), depth)
    return kept, room


def _cut(text: str) -> str:
    text = shortened_without_url_passwords(text, LOG_VALUE.most)
    # Strict JSON parsers reject a lone surrogate, even when it is escaped.
    return text if text.isascii() else text.encode(errors="backslashreplace").decode()


def _traceback(exc_info: ExcInfo) -> str:
    """Returns Python's traceback, escaped so that each exception's message stays on one line."""
    parts = []
    for part in traceback.format_exception(*exc_info):
        text = _cut(part.removesuffix("\n"))
        # Two kinds of part keep their line breaks, because Python writes them: a stack frame, and
        # the text between chained exceptions. In an exception group, lines are prefixed with "|".
        is_layout = text.lstrip(" |").startswith(('File "', "\n"))
        parts.append(escaped_lines(text) if is_layout else escaped(text))
    return "\n".join(parts)


def _escape(_logger: Any, _level: str, event: EventDict) -> EventDict:
    """Escapes the keys and values that the text format would otherwise write verbatim.

    Tracebacks and stacks keep their lines but are indented, so that only the start of an event is
    at the margin.
    """
    safe: EventDict = {}
    for key, value in event.items():
        if key in _BLOCKS and value is not None:
            safe[key] = _INDENT + escaped_lines(str(value), _INDENT)
        elif isinstance(value, str) and not value.isprintable():
            safe[escaped(key)] = _Verbatim(repr(value))
        else:
            safe[escaped(key)] = value
    return safe
