"""What a run is going to do."""

from collections.abc import Callable
from dataclasses import dataclass

ANY = "?"
"""A step that is chosen when it is due."""
LIVES_PER_RUN = 60


@dataclass(frozen=True, kw_only=True)
class Plan:
    """A run.

    Attributes:
        scripts: For each life, its state and then its operation in each round, or None.
        events: Those of each round. They come before its operations, or among them if `overlaps`.
        features: The operations from which `ANY` chooses; by default all but the side steps.
        interrupted: States and operations whose command is interrupted at each call, up to `max_interruptions` in all.
        interruption: How the commands of events are interrupted.
        repeats: An operation that a life has taken before uses the same arguments again.
        cuts: The cuts of the network that follow the rounds, one at a time.
        schedule: A function of `schedules`, which runs in place of all that.
    """

    layout: str
    scripts: tuple = ()
    events: tuple = ()
    overlaps: bool = False
    features: tuple = ()
    store_faults: float = 0
    interrupted: tuple = ()
    max_interruptions: int = 1000
    interruption: str | None = None
    repeats: bool = False
    cuts: tuple = ()
    schedule: Callable | None = None


def in_runs(scripts, size=LIVES_PER_RUN):
    """Splits scripts into as many as one run takes."""
    return [scripts[at : at + size] for at in range(0, len(scripts), size)]
