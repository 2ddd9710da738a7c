"""Faults of the product that the enumeration finds. They are strict expected failures: it fails unless it finds each of them."""

from typing import NamedTuple

from simulation.model import rules


class KnownFault(NamedTuple):
    """A fault. A violation is of it if it has one of its symptoms, and all facts of one of its circumstances."""

    description: str
    symptoms: tuple[str, ...]
    circumstances: tuple[set[str], ...]

    def explains(self, violation):
        is_alike = any(each <= set(violation.facts) for each in self.circumstances)
        return violation.symptom in self.symptoms and is_alike


KNOWN_FAULTS = (
    KnownFault(
        "Deleted topics use up a broker's files.",
        (rules.OUT_OF_FILES,),
        ({"deleted topics hold the spare files"},),
    ),
    KnownFault(
        "A disk that was nearly full blocks a drain, even after it is emptied.",
        (rules.NOT_DRAINED,),
        ({"a disk was short of space"},),
    ),
    KnownFault(
        "A nearly full disk erases deleted topics whose restore was promised.",
        (rules.LOST,),
        ({"given up for space"},),
    ),
)
