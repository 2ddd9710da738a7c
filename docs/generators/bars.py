"""Draws bar charts as SVG."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from generators.figures import rounded

_LEFT, _WIDTH, _ROW, _GAP = 200, 340, 22, 12
_OURS, _OTHERS = "#0072b2", "#999"


class Bar(NamedTuple):
    """A median, with the ends of its spread."""

    label: str
    low: float
    median: float
    high: float
    is_ours: bool


def bar_charts(panels: Sequence[tuple[str, Sequence[Bar]]]) -> str:
    """Returns an image with one chart below the other.

    Each has a title and a scale of its own, which begins at zero.
    """
    lines, y = [], 0
    for title, bars in panels:
        y += _ROW + _GAP
        lines.append(f'<text x="10" y="{y}" font-weight="bold">{title}</text>')
        scale = _WIDTH / max(bar.high for bar in bars)
        for bar in bars:
            y += _ROW
            lines += _drawn(bar, y, scale)
    size = f'width="{_LEFT + _WIDTH + 60}" height="{y + _ROW}"'
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13">'
    )
    return "\n".join([head, '<rect width="100%" height="100%" fill="#fff"/>', *lines, "</svg>\n"])


def _drawn(bar: Bar, y: int, scale: float) -> Iterator[str]:
    low, median, high = (round(value * scale) for value in (bar.low, bar.median, bar.high))
    colour = _OURS if bar.is_ours else _OTHERS
    yield f'<text x="10" y="{y}">{bar.label}</text>'
    yield f'<rect x="{_LEFT}" y="{y - 13}" width="{median}" height="16" fill="{colour}"/>'
    yield f'<path d="M{_LEFT + low} {y - 5}H{_LEFT + high}" stroke="#000"/>'
    yield f'<text x="{_LEFT + high + 8}" y="{y}">{rounded(bar.median)}</text>'
