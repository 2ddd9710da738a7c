"""A broker lacks the clients' listener while records are written, moved and deleted, and through a rebuild."""

from simulation.operations import listeners  # noqa: F401
from simulation.plan import Plan

_ROUNDS = [
    ("misname_listener",),
    ("misname_listener", "crash_broker"),
    ("misname_listener", "lose_database"),
]
_STATES = {
    "disks": ("single_replica", "tiered", "leader_based", "merged"),
    "stateless": ("in_wal_files", "merged"),
}


def plans(_chance):
    for layout, states in _STATES.items():
        scripts = [(state, "produce", "delete_records", "produce") for state in states]
        yield Plan(layout=layout, scripts=scripts, events=_ROUNDS)
