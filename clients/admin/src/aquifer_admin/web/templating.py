"""The Jinja environment and its filters. Every value is escaped, so that none can become markup."""

from datetime import UTC, datetime
from typing import Any
from urllib.parse import quote, urlencode

import jinja2
from aquifer_core.text.amounts import as_bytes, as_duration
from aquifer_core.text.escaping import escaped
from aquifer_core.text.redaction import without_url_passwords

from aquifer_admin.output.values import as_count, as_money, as_text, counted
from aquifer_admin.web.group_rows import assignment_text
from aquifer_admin.web.plots import HEIGHT, WIDTH


def load_templates() -> jinja2.Environment:
    """Returns the Jinja environment, with every template compiled so that no page has to wait for that."""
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
        "rate": _rate,
        "assignment": assignment_text,
        "in_units": _in_units,
    }
    environment.globals |= {
        "url": url,
        "group_url": _group_url,
        "plot_width": WIDTH,
        "plot_height": HEIGHT,
    }
    for name in environment.list_templates():
        environment.get_template(name)
    return environment


def url(*path: object, **parameters: object) -> str:
    """A link within the console. Parameters that are None are left out."""
    query = urlencode({key: value for key, value in parameters.items() if value is not None})
    return "/" + "/".join(quote(str(part), safe="") for part in path) + (query and f"?{query}")


def _group_url(group_id: str, **parameters: object) -> str:
    """A link to a group. An id that cannot be a path segment goes into the query."""
    if group_id.strip(".") and "/" not in group_id:
        return url("groups", group_id, **parameters)
    return url("groups", "-", id=group_id, **parameters)


def _rate(per_s: float) -> str:
    """Formats a count per second so that a trickle does not look like none."""
    if 0 < per_s < 0.05:
        return "<0.1"
    return f"{per_s:.1f}" if 0 < per_s < 10 else f"{per_s:,.0f}"


def _in_units(value: str | None, name: str) -> str:
    """Restates the value of the config `name` as a duration or a size, such as `7d0h`.

    It returns an empty string if that would not help: for a number of fewer than 4 or more than 16
    digits, for other text, and for a config that is in neither milliseconds nor bytes.
    """
    text = (value or "").strip()
    if text == "-1" and name.endswith(("retention.ms", "retention.bytes")):
        return "unlimited"
    if not (text.isascii() and text.isdecimal() and 4 <= len(text) <= 16):
        return ""
    if name.endswith(".ms"):
        return as_duration(int(text))
    return as_bytes(int(text)) if name.endswith(".bytes") else ""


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
    except OverflowError, ValueError, OSError:
        return str(value_ms)


def _fine_duration(value_ms: float) -> str:
    return f"{value_ms:.1f}ms" if value_ms < 100 else as_duration(round(value_ms))
