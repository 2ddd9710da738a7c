"""The operations by name. The enumeration tries whatever is registered."""

from collections.abc import Callable
from typing import NamedTuple


class Operation(NamedTuple):
    """`run` takes a life, and returns whether the cluster has accepted the operation.

    Attributes:
        suits: The trait of the states in which it has most effect. It is tried in the others too.
        needs_link: It cannot even be asked for without a link.
        is_interrupted: False if it runs no command, or only the one of another operation with other values.
    """

    run: Callable
    suits: str
    needs_link: bool
    is_interrupted: bool


OPERATIONS = {}
EVENTS = {}
"""Functions that take the site."""
SIDE_STEPS = set()
"""The operations and events that have a family of their own, and are not paired with every other step."""


def operation(suits="live", *, needs_link=False, is_interrupted=True):
    def register(run):
        OPERATIONS[run.__name__] = Operation(run, suits, needs_link, is_interrupted)
        return run

    return register


def event(run):
    EVENTS[run.__name__] = run
    return run


def side_operation(run, name=None):
    name = name or run.__name__
    OPERATIONS[name] = Operation(run, "live", needs_link=False, is_interrupted=False)
    SIDE_STEPS.add(name)
    return run


def side_event(run, name=None):
    name = name or run.__name__
    EVENTS[name] = run
    SIDE_STEPS.add(name)
    return run


def paired(steps):
    """Returns `OPERATIONS` or `EVENTS` without the side steps."""
    return {name: each for name, each in steps.items() if name not in SIDE_STEPS}
