"""The runs of the family `kafka`."""

import itertools

from simulation.kafka import changes, commands, events
from simulation.kafka.site import KAFKA
from simulation.kafka.steps import OPERATIONS, OVERLAPS, STATES, name_of
from simulation.plan import Plan, in_runs

_RICHEST = "kafka_trimmed"
"""The state in which most operations have an effect."""
_COMMANDS = [name_of(each) for each in commands.COMMANDS]
_LAST_EVENT = events.kafka_loses_region.__name__
_EVENTS = (
    *(
        "crash_broker",
        "crash_services",
        "stop_storage",
        "stop_metadata",
        "hours_pass",
        "day_passes",
    ),
    *("kafka_crashes", "kafka_broker_is_forgotten", "kafka_is_forgotten"),
    *("kafka_loses_database", "kafka_database_rolls_back", _LAST_EVENT),
)
"""The broker that crashes is the read replica."""


def _best_state(operation):
    return "kafka_deleted" if operation == name_of(changes.create) else _RICHEST


def _scripts(chance):
    """Yields scripts with each operation in each state, each pair in turn and overlapping, and each
    command again after each operation.
    """
    for first in OPERATIONS:
        if first in _COMMANDS:
            yield from ((state, first) for state in STATES if state != _RICHEST)
            yield from ((_RICHEST, first, second, first) for second in OPERATIONS)
            continue
        seconds = [each for each in OPERATIONS if each not in _COMMANDS]
        seconds = chance.sample(seconds, len(seconds)) + _COMMANDS
        for state, second in itertools.zip_longest(STATES, seconds, fillvalue=_best_state(first)):
            yield state, first, second
    yield from ((_RICHEST, each) for each in OVERLAPS)


def plans(chance):
    for some in in_runs(sorted(_scripts(chance), key=len)):
        yield Plan(layout=KAFKA, scripts=some, events=[()] * (len(some[-1]) - 1), repeats=True)
    scripts = [*((_best_state(each), each) for each in OPERATIONS), *((e,) for e in STATES)]
    for name in _EVENTS[:-1]:
        yield Plan(layout=KAFKA, scripts=scripts, events=[(name,)] * 2)
    afterwards = [(_RICHEST, None, each) for each in _COMMANDS]
    yield Plan(layout=KAFKA, scripts=scripts + afterwards, events=[(), (_LAST_EVENT,)])


def sample():
    """Returns CI's run, which has every operation and a rebuild."""
    scripts = [(_best_state(each), each) for each in OPERATIONS]
    return Plan(layout=KAFKA, scripts=scripts, events=[(), ("kafka_loses_database",)])


def combinations():
    for first in (*STATES, *OPERATIONS):
        yield from (f"{second} after {first}" for second in (*OPERATIONS, *_EVENTS))
    for name in _EVENTS:
        possible = _COMMANDS if name == _LAST_EVENT else OPERATIONS
        yield from (f"{each} after {name}" for each in possible)
    for change in changes.CHANGES:
        if change not in (changes.create, changes.lose_segment):
            yield f"a step overtakes {name_of(change)}"
