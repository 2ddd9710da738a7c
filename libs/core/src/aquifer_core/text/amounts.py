"""Sizes and durations as people read them."""

from typing import Final

_UNITS: Final = ("B", "KiB", "MiB", "GiB", "TiB", "PiB")


def as_bytes(value: int | None) -> str:
    """Formats a size, such as `12.3 MiB`."""
    if value is None:
        return "-"
    amount, unit = float(value), 0
    while abs(amount) >= 1024 and unit < len(_UNITS) - 1:
        amount, unit = amount / 1024, unit + 1
    return f"{amount:.0f} B" if unit == 0 else f"{amount:.1f} {_UNITS[unit]}"


def as_duration(value_ms: int | None) -> str:
    """Formats a duration, such as `850ms`, `12.5s`, `3m20s`, `5h10m` or `2d3h`."""
    if value_ms is None:
        return "-"
    if value_ms < 1000:
        return f"{value_ms}ms"
    seconds = value_ms / 1000
    if seconds < 60:
        return f"{seconds:.1f}s"
    total_minutes, whole_seconds = divmod(int(seconds), 60)
    total_hours, minutes = divmod(total_minutes, 60)
    days, hours = divmod(total_hours, 24)
    if days:
        return f"{days}d{hours}h"
    if hours:
        return f"{hours}h{minutes}m"
    return f"{minutes}m{whole_seconds}s"
