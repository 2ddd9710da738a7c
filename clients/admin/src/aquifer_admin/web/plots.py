"""Lays out the traffic of the last hour as line plots, which `plots.html` draws in SVG."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Final

from aquifer_core.text.amounts import as_bytes

from aquifer_admin.web.history import HOUR_MS, Point

WIDTH: Final = 480
HEIGHT: Final = 100
_SPANS_MS: Final = (HOUR_MS // 12, HOUR_MS // 4, HOUR_MS)


@dataclass(frozen=True, slots=True, kw_only=True)
class Line:
    """One series: an SVG path within `WIDTH` and `HEIGHT`, and its latest value as text."""

    name: str
    path: str
    latest: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Plot:
    """Series with one unit, from 0 to `highest`, over the last `span_ms`."""

    title: str
    highest: str
    span_ms: int
    lines: Sequence[Line]


def plots_of(points: Sequence[Point]) -> list[Plot]:
    """Returns the overview's plots of `points`, which are oldest first.

    A young cluster gets a shorter span than the hour, so that its lines fill the plots.
    """
    if not points:
        return []
    known_ms = points[-1].end_ms - points[0].end_ms
    span_ms = next((span_ms for span_ms in _SPANS_MS if known_ms <= span_ms), HOUR_MS)
    x_positions = [WIDTH * (1 - (points[-1].end_ms - point.end_ms) / span_ms) for point in points]

    def plot(title: str, fields: Mapping[str, str], format_value: Callable[[float], str]) -> Plot:
        """Builds a plot. `fields` maps each line's name to the field of `Point` that it shows."""
        series = {
            name: [getattr(point, field_name) for point in points]
            for name, field_name in fields.items()
        }
        highest = max(value or 0 for values in series.values() for value in values)
        lines = [
            Line(
                name=name,
                path=_path(x_positions, values, highest),
                latest="-" if values[-1] is None else format_value(values[-1]),
            )
            for name, values in series.items()
        ]
        return Plot(title=title, highest=format_value(highest), span_ms=span_ms, lines=lines)

    return [
        plot(
            "Throughput",
            {"Written": "written_bytes_per_s", "Read": "read_bytes_per_s"},
            lambda rate: f"{as_bytes(round(rate))}/s",
        ),
        plot(
            "Time to an acknowledgement",
            {"Median": "median_ms", "99th percentile": "p99_ms"},
            lambda ms: f"{ms:,.{int(ms < 10)}f} ms",  # One decimal below 10 ms, and else none.
        ),
        plot("PUTs of WAL files", {"All brokers": "puts_per_s"}, lambda rate: f"{rate:,.1f}/s"),
    ]


def _path(places: Sequence[float], values: Sequence[float | None], highest: float) -> str:
    """Returns the SVG path of `values` at the x positions `places`, with `highest` at the top.

    An unknown value breaks the line. Each piece ends with `h0`, a step of no length, so that a
    piece with a single value is drawn as a dot.
    """
    parts = []
    for is_known, run in groupby(zip(places, values, strict=True), lambda at: at[1] is not None):
        if is_known:
            pairs = (
                f"{x:.1f},{HEIGHT * (1 - (value or 0) / (highest or 1)):.1f}" for x, value in run
            )
            parts.append(f"M{' '.join(pairs)}h0")
    return "".join(parts)
