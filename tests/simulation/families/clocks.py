"""The clock of each role is ahead, and then behind, while topics have something to lose."""

from simulation.operations.other_times import WRONG_CLOCKS
from simulation.plan import Plan

_IDLE = ("rolled", "in_wal_files", "deleted_segments", "deleted_tiered", "deleted_classic")


def plans(_chance):
    """A clock that is ahead endangers what is old. One that is behind makes a new deletion look old."""
    rounds = [(name,) for name in WRONG_CLOCKS]
    scripts = [(state,) for state in _IDLE]
    for state, operation in (("tiered", "delete_records"), ("compacted", "erase_key")):
        scripts.append((state, *[operation] * len(rounds)))
    for number, (role, skew_s) in enumerate(WRONG_CLOCKS.values()):
        if skew_s < 0:
            states = ("classic", "rolled") if role in ("broker", "database") else ("rolled",)
            scripts += ((state, *[None] * number, "delete_topic") for state in states)
    yield Plan(layout="disks", scripts=scripts, events=rounds)
