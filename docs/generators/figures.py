"""The record of the benchmark run that the manual reports."""

import json
import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from math import floor, log10
from pathlib import Path
from typing import Self

from generators.page import DOCS

RECORD = DOCS / "internals/performance.json"
_REMEDY = "run `make bench ARGS=manual` with AQUIFER_BENCH_PEER set, and let it finish"


@dataclass(frozen=True, slots=True)
class Figures:
    """The figures of one run. `run` says when and where it was made, and `used` collects the
    figures that were asked for.
    """

    run: Mapping[str, str]
    values: Mapping[str, float]
    used: dict[str, float] = field(default_factory=dict)

    @classmethod
    def recorded(cls) -> Self:
        """Returns the run that the pages show."""
        return cls(**json.loads(RECORD.read_text()))

    def __getitem__(self, name: str) -> float:
        if name not in self.values:
            sys.exit(f"the run has no figure {name}; {_REMEDY}")
        self.used[name] = self.values[name]
        return self.values[name]

    def text(self, name: str) -> str:
        """Returns a figure as the pages show it."""
        return rounded(self[name])


def rounded(value: float) -> str:
    """Returns a value below 10 with two significant digits, and a larger one as a whole number."""
    if not value or float(f"{value:.2g}") >= 10:
        return f"{value:,.0f}"
    return f"{value:.{1 - floor(log10(float(f'{value:.2g}')))}f}"


def record(output: Path, *pages: Callable[[Figures], str]) -> None:
    """Replaces the record with the figures that the pages need from the output of `make bench`.

    A run for the section on writing keeps the others.

    Raises:
        SystemExit: The output is not that of one whole run for the manual. The record is then
            unchanged.
    """
    described = output.with_name("bench-run.json")
    if not described.exists():
        sys.exit(f"{output} is not the output of one whole run; {_REMEDY}")
    figures = Figures(json.loads(described.read_text()), json.loads(output.read_text()))
    if "writing_date" in figures.run:
        before = Figures.recorded()
        figures = Figures({**before.run, **figures.run}, {**before.values, **figures.values})
    for page in pages:
        page(figures)
    kept = {"run": figures.run, "values": figures.used}
    RECORD.write_text(json.dumps(kept, indent=2, sort_keys=True) + "\n")
