"""Generations of the journal. Every rebuild starts a new one (rule J7 in
docs/internals/coordinator.md).

The generation is the upper part of a round's sequence. Whatever a former owner still mirrors
therefore lies below the head of a rebuilt database, and the new generation lies above the head of
every other database.
"""

from typing import Final

from aquifer_core.journal.rounds import Head

_ROUND_BITS: Final = 40

REBUILD_TERM: Final = 0
"""The term of the rounds that a rebuild writes. The terms of coordinators are above this and `SEALING_TERM`."""

SEALING_TERM: Final = 1
"""The term of a rebuild's last round, unless the rebuild found damage."""


def generation_of(sequence: int) -> int:
    """The generation of a round; 0 if the journal was never rebuilt."""
    return sequence >> _ROUND_BITS


def start_of(generation: int) -> Head:
    """The head that a generation's first round is written onto."""
    return Head(generation << _ROUND_BITS)
