"""Faults of the product that the enumeration finds.

They are strict expected failures: it fails unless it finds each of them.
"""

from typing import NamedTuple


class KnownFault(NamedTuple):
    """A fault. A violation is of it if it has one of its symptoms, and all facts of one of its circumstances."""

    description: str
    symptoms: tuple[str, ...]
    circumstances: tuple[set[str], ...]

    def explains(self, violation):
        is_alike = any(each <= set(violation.facts) for each in self.circumstances)
        return violation.symptom in self.symptoms and is_alike


KNOWN_FAULTS = ()
