"""Parses timestamps given on the command line."""

import re
from datetime import UTC, datetime

import typer
from aquifer_core.runtime.clock import SystemClock
from aquifer_core.text.escaping import shortened

from aquifer_admin.terminal.units import duration_ms


def moment_ms(text: str) -> int:
    """A time as milliseconds since 1970.

    Takes ISO 8601, in UTC where no offset is given; `now`; a duration before now, as `2h`, `-2h` or
    `2 hours ago`; or the 13 digits of a Kafka timestamp.

    Raises:
        BadParameter: the time is invalid.
    """
    given = text.strip()
    if given.lower() == "now":
        return SystemClock().now_ms()
    if re.fullmatch(r"[0-9]{13}", given):
        return int(given)
    try:
        moment = datetime.fromisoformat(re.sub(r"(?i)\s*(z|utc)$", "Z", given))
    except ValueError:
        return max(0, SystemClock().now_ms() - _ago_ms(given))
    if moment.tzinfo is None:
        moment = moment.replace(tzinfo=UTC)
    return round(moment.timestamp() * 1000)


def _ago_ms(text: str) -> int:
    try:
        return duration_ms(re.sub(r"(?i)^-|\s*ago$", "", text))
    except typer.BadParameter:
        raise typer.BadParameter(
            f"invalid time {shortened(text)!r}; use the format 2027-03-01T12:00:00Z, or 2h for two hours ago"
        ) from None
