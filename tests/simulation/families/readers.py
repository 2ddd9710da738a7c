"""Share groups and the consumers of a read replica meet every event, and the operations that move or delete records."""

from simulation.operations import reading  # noqa: F401
from simulation.operations.registry import EVENTS, paired
from simulation.plan import Plan, in_runs

_SCRIPTS = (
    ("single_replica", "delete_records", "delete_topic", "restore", "enable_tiering"),
    ("tiered", "change_at_replica", "delete_records", "move_replicas", None, "convert"),
    ("tiered_in_transaction", "end_transaction", "delete_topic", "create_again", "restore"),
    ("leader_based", "add_partition", None, "shorten_retention", "lengthen_retention"),
    ("merged", "change_at_replica", "end_transaction", "delete_topic", "restore", "delete_records"),
    ("compacted", "erase_key", None, None, "erase_key", None, "shorten_retention"),
)
_SIDE_EVENTS = ("crash_replica", "roll_back_disks", "broker_clock_ahead")


def plans(chance):
    """The first run has no faults, so that every operation is accepted there."""
    scripts = [(state, "share", "read_at_replica", *steps) for state, *steps in _SCRIPTS]
    events = [(name,) for name in (*paired(EVENTS), *_SIDE_EVENTS)]
    chance.shuffle(events)
    for rounds in ([()] * 6, *in_runs(events, 7)):
        yield Plan(layout="disks", scripts=scripts, events=[("start_replica",), (), *rounds])
