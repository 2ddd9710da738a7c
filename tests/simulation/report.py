"""What runs have found. Tests read this module without importing the simulated machine."""

import json
import os
import subprocess
import sys
from collections import Counter
from pathlib import Path
from typing import NamedTuple

import pytest

from simulation.known_faults import KNOWN_FAULTS

needs_linux = pytest.mark.skipif(sys.platform != "linux", reason="the simulation needs Linux")


class Violation(NamedTuple):
    """A broken rule. `facts` are the life's state and steps, and what was true of the records."""

    rule: int
    symptom: str
    detail: str
    facts: list[str]

    def __str__(self):
        return f"rule {self.rule}: {self.symptom}: {self.detail}"


class Report:
    """The results of some runs.

    Attributes:
        reached: Counts of `operations`, `command WORDS`, `request API`, `accepted OPERATION`,
            `B after A` and `interrupted OPERATION by KIND`.
        possible: The combinations among those that the enumeration is meant to reach.
    """

    def __init__(self, runs, possible):
        self.runs, self.possible = runs, possible
        self.reached = sum((Counter(run["reached"]) for run in runs), Counter())

    @property
    def never_reached(self):
        return [each for each in self.possible if each not in self.reached]

    def violations(self):
        """Describes the violations that no known fault explains."""
        return [
            (
                f"{Violation(*each)}\n"
                f"  Seed {run['seed']}. To replay it: make simulate ARGS='{run['name']} --seed "
                f"{run['seed']}'"
            )
            for run in self.runs
            for each in run["violations"]
            if not any(fault.explains(Violation(*each)) for fault in KNOWN_FAULTS)
        ]

    def count_of(self, fault):
        """Returns how many violations a known fault explains."""
        found = (Violation(*each) for run in self.runs for each in run["violations"])
        return sum(map(fault.explains, found))


def simulate(folder, *arguments):
    """Runs the simulation in an interpreter of its own, which prints as it goes."""
    file, tests = folder / "report.json", Path(__file__).parents[1]
    command = [sys.executable, "-m", "simulation", "--report", file, *arguments]
    subprocess.run(command, env=os.environ | {"PYTHONPATH": str(tests)}, check=False)
    return Report(**json.loads(file.read_text()))
