"""Each event at a link's source meets the ways to end the link, during the event and once the source is whole."""

from simulation.operations import sources  # noqa: F401
from simulation.plan import Plan

_EVENTS = (
    *("crash_source", "stop_source", "stop_source_metadata", "cut_off_source"),
    *("cut_source_power", "lose_source_tail", "restore_source"),
)
_SCRIPTS = (
    ("linked", None, "catch_up", "promote_on_word"),
    ("linked", "delete_records", "promote_with_fence", "promote_by_force"),
    ("linked", "begin_transaction", "promote_by_force"),
    ("linked", "consume", "delete_link"),
    ("promoted", None, None, "write_to_source"),
)


def plans(_chance):
    for name in _EVENTS:
        yield Plan(layout="stateless", scripts=_SCRIPTS, events=[(), (name,), ()])
