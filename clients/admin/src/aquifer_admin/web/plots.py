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
    """Returns the overview's plots. A young cluster gets a shorter span than the hour, so that it fills them."""
    if not points:
        return []
    known_ms = points[-1].end_ms - points[0].end_ms
    span_ms = next((span_ms for span_ms in _SPANS_MS if known_ms <= span_ms), HOUR_MS)
    places = [WIDTH * (1 - (points[-1].end_ms - point.end_ms) / span_ms) for point in points]

    def plot(title: str, fields: Mapping[str, str], text: Callable[[float], str]) -> Plot:
        series = {name: [getattr(point, key) for point in points] for name, key in fields.items()}
        highest = max(value or 0 for values in series.values() for value in values)
        lines = [
            Line(
                name=name,
                path=_path(places, values, highest),
                latest="-" if values[-1] is None else text(values[-1]),
            )
            for name, values in series.items()
        ]
        return Plot(title=title, highest=text(highest), span_ms=span_ms, lines=lines)

    return [
        plot(
            "Throughput",
            {"Written": "written_bytes_per_s", "Read": "read_bytes_per_s"},
            lambda rate: f"{as_bytes(round(rate))}/s",
        ),
        plot(
            "Time to an acknowledgement",
            {"Median": "median_ms", "99th percentile": "p99_ms"},
            lambda ms: f"{ms:,.{int(ms < 10)}f} ms",
        ),
        plot("PUTs of WAL files", {"All brokers": "puts_per_s"}, lambda rate: f"{rate:,.1f}/s"),
    ]


def _path(places: Sequence[float], values: Sequence[float | None], highest: float) -> str:
    """An unknown value breaks the line. A single value between two such breaks is a dot."""
    parts = []
    for is_known, run in groupby(zip(places, values, strict=True), lambda at: at[1] is not None):
        if is_known:
            pairs = (
                f"{x:.1f},{HEIGHT * (1 - (value or 0) / (highest or 1)):.1f}" for x, value in run
            )
            parts.append(f"M{' '.join(pairs)}h0")
    return "".join(parts)
