"""Formats values for people."""

from datetime import UTC, datetime
from typing import Any

from aquifer_core.bounds.stored import CONFIG_COUNT, CONFIG_SIZE


def as_text(value: Any) -> str:
    """Formats any document value."""
    if value is None:
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, list):
        return ",".join(as_text(element) for element in value) or "-"
    if isinstance(value, dict):
        return " ".join(f"{key}={as_text(element)}" for key, element in value.items()) or "-"
    return str(value)


def as_configs(configs: dict[str, str]) -> str:
    """Formats configs as `key=value` pairs, abridged if their total size exceeds `CONFIG_SIZE`.

    Laying out megabytes of text takes minutes. The abridged form has the configs with the shortest
    values, and truncates long keys and values.
    """
    if sum(len(key) + len(value) for key, value in configs.items()) <= CONFIG_SIZE.most:
        return as_text(configs)
    smallest = sorted(configs.items(), key=lambda pair: len(pair[1]))[: CONFIG_COUNT.most]
    shown = {
        key[:100]: value if len(value) <= 40 else f"{value[:40]}..." for key, value in smallest
    }
    return f"{as_text(shown)} (abridged from {len(configs):,} settings; --json has all)"


def as_count(value: int | None) -> str:
    """Formats a count as `1,234,567`."""
    return "-" if value is None else f"{value:,}"


def as_money(value: float | None) -> str:
    """Formats an amount as `1,234.50`, or as `<0.01` if it would look like none."""
    if value is None:
        return "-"
    return "<0.01" if 0 < value < 0.005 else f"{value:,.2f}"


def as_time(value_ms: int | None) -> str:
    """UTC in ISO 8601 with milliseconds."""
    if value_ms is None:
        return "-"
    try:
        moment = datetime.fromtimestamp(value_ms / 1000, tz=UTC)
    except OverflowError, ValueError, OSError:
        return str(value_ms)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def counted(count: int, noun: str) -> str:
    """Formats a count with its noun: `1 move`, `2 moves`."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"
