"""Figures that are measured in several rounds, and their ratios."""

import os
import statistics


def round_count():
    """Three, unless AQUIFER_BENCH_ROUNDS says otherwise."""
    text = os.environ.get("AQUIFER_BENCH_ROUNDS", "3")
    if not text.isdecimal() or int(text) < 1:
        raise SystemExit(f"AQUIFER_BENCH_ROUNDS={text}: use a whole number of at least 1")
    return int(text)


def with_range(name, values):
    """The median, and the range if there are several values."""
    extremes = {f"{name}_min": min(values), f"{name}_max": max(values)} if len(values) > 1 else {}
    return {name: statistics.median(values), **extremes}


def round_ratios(rounds, ratios):
    """Each `(name, over, under)` within every round that has both terms, as a median with its range."""
    found = {}
    for name, over, under in ratios:
        if values := [
            each[over] / each[under] for each in rounds if over in each and each.get(under)
        ]:
            found |= with_range(name, values)
    return found
