"""Under each lasting shortage, topics of each kind on disks come and go, and a broker is replaced. That is repeated after the shortage."""

from simulation.operations.shortages import CROWDED
from simulation.plan import Plan

_STATES = ("classic", "single_replica", "tiered", "leader_based")
_TURNOVER = ("delete_topic", "create_again") * 3
_SCRIPTS = (
    ("delete_topic",),
    (None, "delete_topic", None, "restore"),
    (None, "delete_records", "move_replicas", "convert"),
    (None, *_TURNOVER),
)


def plans(_chance):
    scripts = [(state, *steps) for state in _STATES for steps in _SCRIPTS]
    for shortage in ("limit_files", *(f"crowd_{each}" for each in CROWDED)):
        rounds = [(), (shortage,), *[()] * (len(_TURNOVER) - 1)]
        rounds += [("replace_broker",), ("end_shortages",), ("replace_broker",)]
        yield Plan(layout="disks", scripts=scripts, events=rounds)
