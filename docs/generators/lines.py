"""Draws a line chart with a logarithmic scale as SVG."""

from collections.abc import Sequence
from math import ceil, floor, log10
from typing import NamedTuple

from generators.figures import rounded

_LEFT, _STEP, _TOP, _HEIGHT, _ROW = 110, 130, 50, 300, 22
_COLOURS = ("#777", "#0072b2", "#d55e00", "#009e73", "#cc79a7")


class Line(NamedTuple):
    """A series. Each point is a median between the ends of its spread."""

    label: str
    points: Sequence[tuple[float, float, float]]


def line_chart(title: str, columns: Sequence[str], lines: Sequence[Line]) -> str:
    """Returns an image with a point of each line in each column. A table below has the medians, and is the legend."""
    values = [value for line in lines for point in line.points for value in point]
    powers = range(floor(log10(min(values))), ceil(log10(max(values))) + 1)
    xs = [_LEFT + _STEP * (number + 1) for number in range(len(columns))]
    right, bottom = xs[-1] + _STEP // 2, _TOP + _HEIGHT

    def y_of(value: float) -> int:
        return round(bottom - _HEIGHT * (log10(value) - powers[0]) / (powers[-1] - powers[0]))

    parts = [f'<text x="10" y="28" font-weight="bold">{title}</text>']
    for value in (10**power for power in powers):
        parts.append(f'<path d="M{xs[0] - 40} {y_of(value)}H{right}" stroke="#ddd"/>')
        parts.append(_text(xs[0] - 70, y_of(value) + 4, f"{value:,}", "#000"))
    parts += [_text(x, bottom + _ROW, name, "#000") for x, name in zip(xs, columns, strict=True)]
    for number, line in enumerate(lines):
        colour, row = _COLOURS[number], bottom + _ROW * (number + 2)
        points = list(zip(xs, line.points, strict=True))
        path = " ".join(f"{x},{y_of(median)}" for x, (_, median, _) in points)
        parts.append(f'<polyline points="{path}" fill="none" stroke="{colour}" stroke-width="2"/>')
        parts.append(f'<text x="10" y="{row}" fill="{colour}">{line.label}</text>')
        for x, (low, median, high) in points:
            parts.append(f'<circle cx="{x}" cy="{y_of(median)}" r="3" fill="{colour}"/>')
            parts.append(f'<path d="M{x} {y_of(low)}V{y_of(high)}" stroke="#000"/>')
            parts.append(_text(x, row, rounded(median), colour))
    size = f'width="{right + 30}" height="{bottom + _ROW * (len(lines) + 2)}"'
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13">'
    )
    return "\n".join([head, '<rect width="100%" height="100%" fill="#fff"/>', *parts, "</svg>\n"])


def _text(x: int, y: int, text: str, colour: str) -> str:
    return f'<text x="{x}" y="{y}" text-anchor="middle" fill="{colour}">{text}</text>'
