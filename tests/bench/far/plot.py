"""Plots the `far` figures: python -m bench.far.plot < build/bench.json > docs/internals/far-store.svg"""

import json
import sys

_SIDES = (
    ("", "Kafka, Aquifer", "#0072b2"),
    ("broker_", "broker node", "#56b4e9"),
    ("peer_", "Kafka, Aiven", "#999"),
)
_PANELS = (
    ("first_byte_1p_ms", "First byte, indexes cached (ms)"),
    ("first_byte_uncached_1p_ms", "First byte, nothing cached (ms)"),
    ("cold_1p_mb_s", "Cold consume (MB/s)"),
)
_LEFT, _WIDTH, _ROW = 120, 380, 22


def svg(figures):
    yield '<svg xmlns="http://www.w3.org/2000/svg" width="560" height="310" font-family="sans-serif" font-size="13">'
    yield '<rect width="100%" height="100%" fill="#fff"/>'
    for number, (figure, title) in enumerate(_PANELS):
        y = 22 + 100 * number
        yield f'<text x="10" y="{y}" font-weight="bold">{title}</text>'
        names = [f"far.{side}{figure}" for side, _, _ in _SIDES]
        bars = [
            [figures.get(name + end, figures[name]) for end in ("_p10", "", "_p90")]
            for name in names
        ]
        scale = _WIDTH / max(map(max, bars))
        for (_, label, colour), values in zip(_SIDES, bars, strict=True):
            y += _ROW
            low, median, high = (round(value * scale) for value in values)
            yield f'<text x="10" y="{y}">{label}</text>'
            yield f'<rect x="{_LEFT}" y="{y - 13}" width="{median}" height="16" fill="{colour}"/>'
            yield f'<path d="M{_LEFT + low} {y - 5}H{_LEFT + high}" stroke="#000"/>'
            yield f'<text x="{_LEFT + high + 8}" y="{y}">{values[1]:.0f}</text>'
    yield "</svg>"


if __name__ == "__main__":
    sys.stdout.writelines(f"{line}\n" for line in svg(json.load(sys.stdin)))
