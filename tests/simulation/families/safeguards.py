"""A storage replica has another configuration while records are written and deleted."""

from simulation.operations import safeguards  # noqa: F401
from simulation.plan import Plan

_STATES = ("tiered", "merged", "in_wal_files", "leader_based")
_STEPS = ("produce", "delete_records", "shorten_retention", "delete_topic")


def plans(_chance):
    scripts = [(state, name, "produce") for state in _STATES for name in _STEPS]
    rounds = [("forget_metadata_address",), ("try_server_side_encryption",)]
    yield Plan(layout="disks", scripts=scripts, events=rounds)
