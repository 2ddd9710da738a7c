"""Each setting that decides what is kept is changed and taken back, with deletions before, between and after."""

import asyncio
import itertools

from simulation import checks
from simulation.machine.world import world
from simulation.operations import records, settings
from simulation.operations.keeping import OF_CLUSTERS, OF_TOPICS
from simulation.operations.registry import side_event, side_operation
from simulation.plan import Plan, in_runs

_DELETIONS = (
    ("delete_records", None, None),
    (None, "delete_records", "delete_records"),
    ("delete_topic", None, "restore"),
    (None, "delete_topic", "restore"),
)
"""The operations before, between and after the two changes."""


@side_event
async def delay_declarations(site):
    """No broker can declare a log start until the round's recovery, as if it were the last to reach
    a restarted metadata service.
    """
    world.failing_methods.add("DeclareLogStarts")

    async def repair():
        world.failing_methods.clear()
        await asyncio.sleep(2)

    site.repairs.append(repair)


@side_event
async def restart_before_declaring(site):
    """All brokers restart between the round's operations and their declarations."""
    await delay_declarations(site)

    async def repair():
        site.cluster.kill(*site.cluster.brokers)
        await site.cluster.start(*site.cluster.brokers)

    site.repairs.append(repair)


@side_operation
async def delete_and_tier(life):
    """Deletes records, and switches tiering on within the same round."""
    await records.delete_records(life)
    await checks.verify(life)
    is_tiered = await settings.enable_tiering(life)
    await life.work()
    await asyncio.sleep(8)
    return is_tiered


def plans(_chance):
    scripts = [
        (state, before, f"set_{name}", between, None, f"reset_{name}", after)
        for name, setting in OF_TOPICS.items()
        for state, (before, between, after) in itertools.product(setting.states, _DELETIONS)
        if before != "delete_topic"  # It has no settings to change.
    ]
    for some in in_runs(scripts):
        yield Plan(layout="disks", scripts=some, events=[(), (), (), ("minutes_pass",), (), ()])
    for name, setting in OF_CLUSTERS.items():
        scripts = [
            (state, "use_defaults", before, None, between, None, after)
            for state, (before, between, after) in itertools.product(setting.states, _DELETIONS)
        ]
        rounds = [(), (), (f"set_{name}", "minutes_pass"), (), (f"reset_{name}",), ()]
        yield Plan(layout="disks", scripts=scripts, events=rounds)
    scripts = [(e, "use_defaults") for e in ("single_replica", "tiered", "rolled", "in_wal_files")]
    yield Plan(layout="disks", scripts=scripts, events=[(), ("misconfigure_broker", "hours_pass")])
    scripts = [(state, "delete_records") for state in OF_CLUSTERS["no_grace"].states]
    rounds = [(), ("minutes_pass",) * 7, ("set_no_grace",), ("lose_database",)]
    yield Plan(layout="disks", scripts=scripts, events=rounds)
    scripts = [(e, "delete_records", None, "enable_tiering") for e in ("single_replica", "classic")]
    scripts += [("classic", None, "delete_records", "enable_tiering")]
    scripts += [("tiered", "disable_tiering", None, "enable_tiering", "delete_records")]
    yield Plan(
        layout="disks", scripts=scripts, events=[(), ("minutes_pass", "lose_database"), (), ()]
    )
    yield from _untiered_deletions()


def _untiered_deletions():
    """A topic deletes records while its tiering is off, before or after a rebuild, and is tiered again."""
    beginnings = (
        ("classic", None, None),
        ("tiered", None, "disable_tiering"),
        ("tiered", "delete_records", "disable_tiering"),
        ("tiered", "tier_and_keep", "disable_tiering"),
    )
    steps = (
        ("delete_records", None, None, None),
        (None, None, None, "delete_records"),
        ("delete_records", "empty_trash", None, None),
        ("delete_records", None, None, "empty_trash"),
        (None,) * 4,
    )
    scripts = [
        (*first, None, *some, "enable_tiering")
        for first, some in itertools.product(beginnings, steps)
    ]
    # The bucket gets a deletion with the cluster manifest, and up to 30 s later with the kept starts.
    for wait, during, after, loss in (
        (("minutes_pass",) * 3, (), (), ()),
        (("minutes_pass",) * 3, (), ("minutes_pass",), ("lose_database",)),
        (("minutes_pass",), ("stop_metadata",), (), ("lose_database",)),
        (("day_passes",), (), ("minutes_pass",), ("lose_database",)),
        (("day_passes",), ("stop_metadata",), (), ("lose_database",)),
    ):
        rounds = [(), (), wait, during, after, loss, (), ()]
        yield Plan(layout="disks", scripts=scripts, events=rounds)
    scripts = [(*first, None, "delete_and_tier", "delete_records") for first in beginnings]
    for delay in ("delay_declarations", "restart_before_declaring"):
        rounds = [(), (), ("minutes_pass",) * 3, (delay,), ()]
        yield Plan(layout="disks", scripts=scripts, events=rounds)
