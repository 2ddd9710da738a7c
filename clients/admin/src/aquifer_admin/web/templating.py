"""The template environment, in which every value stays text."""

from datetime import UTC, datetime
from typing import Any
from urllib.parse import quote, urlencode

import jinja2
from aquifer_core.text.amounts import as_bytes, as_duration
from aquifer_core.text.escaping import escaped
from aquifer_core.text.redaction import without_url_passwords

from aquifer_admin.output.values import as_count, as_money, as_text, counted


def load_templates() -> jinja2.Environment:
    """Compiles every template, so that no page waits for that."""
    environment = jinja2.Environment(
        loader=jinja2.PackageLoader(__package__),
        autoescape=True,
        finalize=_printable,
        undefined=jinja2.StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        auto_reload=False,
    )
    environment.filters |= {
        "bytes": as_bytes,
        "duration": as_duration,
        "text": as_text,
        "number": as_count,
        "counted": counted,
        "sentence": lambda text: text and f"{text[0].upper()}{text[1:].removesuffix('.')}.",
        "time": _time,
        "fine_duration": _fine_duration,
        "money": as_money,
        "state": _segment_state,
        "code_parts": _code_parts,
    }
    environment.globals["url"] = url
    for name in environment.list_templates():
        environment.get_template(name)
    return environment


def url(*path: object, **parameters: object) -> str:
    """A link within the console. Parameters that are None are left out."""
    query = urlencode({key: value for key, value in parameters.items() if value is not None})
    return "/" + "/".join(quote(str(part), safe="") for part in path) + (query and f"?{query}")


def _printable(value: Any) -> Any:
    """Shows control and direction characters as escapes, as the command does. Autoescaping comes after it."""
    if isinstance(value, str) and not hasattr(value, "__html__"):
        return escaped(without_url_passwords(value))
    return value


def _code_parts(text: str) -> list[str]:
    """Splits a message at its backticks; every second part is code."""
    parts = text.split("`")
    return parts if len(parts) % 2 else [text]


def _segment_state(state: str) -> str:
    return state.replace("_SEGMENT_", " ").lower()


def _time(value_ms: float | None) -> str:
    if value_ms is None:
        return "-"
    try:
        return f"{datetime.fromtimestamp(value_ms / 1000, tz=UTC):%Y-%m-%d %H:%M:%S}"
    except (OverflowError, ValueError, OSError):
        return str(value_ms)


def _fine_duration(value_ms: float) -> str:
    return f"{value_ms:.1f}ms" if value_ms < 100 else as_duration(round(value_ms))
