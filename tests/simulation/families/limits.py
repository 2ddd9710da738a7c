"""Under each lasting shortage, topics of each kind on disks come and go, and a broker is replaced.

That is repeated after the shortage.
"""

from simulation.operations.shortages import CROWDED
from simulation.plan import Plan

_STATES = ("classic", "single_replica", "tiered", "leader_based")
_UNDER_CROWDING = (
    ("delete_topic",),
    (None, "delete_topic", None, "restore"),
    (None, "delete_records", "move_replicas", "convert"),
)
_TURNOVER = (None, *("delete_topic", "create_again") * 4)


def _plan(shortage, lives):
    rounds = [(), (shortage,), *[()] * (len(lives[-1]) - 2)]
    rounds += [("replace_broker",), ("end_shortages",), ("replace_broker",)]
    scripts = [(state, *steps) for state in _STATES for steps in lives]
    return Plan(layout="disks", scripts=scripts, events=rounds)


def plans(_chance):
    yield _plan("limit_files", [_TURNOVER] * 3)
    for name in CROWDED:
        yield _plan(f"crowd_{name}", _UNDER_CROWDING)
