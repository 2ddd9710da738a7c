"""Records depend on the brokers' disks: just after a change, while a broker misses one, and after a segment is lost."""

from simulation.plan import Plan

_ON_DISKS = ("single_replica", "classic", "compacted_on_disks", "tiered", "leader_based")
_REWRITING = (
    *["move_replicas"] * 3,  # The new replicas are chosen by chance.
    *("delete_records", "delete_topic", "enable_compaction", "make_leader_based", "convert"),
)


def plans(_chance):
    scripts = [(state, name) for state in _ON_DISKS for name in _REWRITING]
    yield Plan(layout="disks", scripts=scripts, events=[("minutes_pass",), ("cut_all_power",)])
    scripts = [("tiered", "use_defaults", "produce", "switch_tiering_twice")] * 6
    for absence in ("stop_broker", "stall"):
        rounds = [(), ("hours_pass",), (absence,), ("hours_pass",)]
        yield Plan(layout="disks", scripts=scripts, events=rounds)
    start = "tiered", "use_defaults", "produce", "produce", "lose_segment"
    scripts = [(*start, remedy, "set_local_limits") for remedy in ("heal", "accept_loss")] * 4
    rounds = [(), ("hours_pass",), ("hours_pass",), (), (), ()]
    yield Plan(layout="disks", scripts=scripts, events=rounds)
