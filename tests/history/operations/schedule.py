"""Seeded rounds of overlapping operations."""

import asyncio
import functools
import random
from typing import Any, NamedTuple

from history import coordinators, faults
from history.cluster import LEASE_S
from history.operations import actions, backfills, disasters, moves, rewrites
from history.operations.applications import INPUT, RESULTS
from history.operations.site import SHAPES, topics_of


def _fault(fault):
    @functools.wraps(fault)
    async def operation(site, number, rng):
        await fault(site.cluster, number, rng.uniform(0.2, 1.5) * LEASE_S)

    return operation


# The chance that a round has an operation on a target, by the kind of target.
_CHANCES = {
    "topic": 0.9,
    "added broker": 0.6,
    "broker": 0.3,
    "coordinators": 0.6,
    "services": 0.5,
    "database": 0.25,
    "new topic": 0.15,
    "replica": 0.3,
    "store": 0.4,
    "link": 0.3,
}
# Each with its weight and its kind of target.
_OPERATIONS = (
    (actions.add_broker, 4, "added broker"),
    (actions.remove_broker, 2, "added broker"),
    (actions.change_config, 2, "topic"),
    (actions.suspend_deletion, 2, "topic"),
    (actions.add_partitions, 1, "topic"),
    (actions.delete_records, 3, "topic"),
    (actions.expire, 4, "topic"),
    (rewrites.merge, 3, "topic"),
    (rewrites.compact, 3, "topic"),
    (actions.delete_and_undelete, 5, "topic"),
    (actions.lose_segment_object, 4, "topic"),
    (actions.lose_wal_file, 3, "topic"),
    (actions.stall_uploads, 1, "store"),
    (actions.convert, 1, "new topic"),
    (backfills.backfill, 1, "replica"),
    (moves.link, 1, "link"),
    (moves.promote, 1, "link"),
    (actions.cut_standby_from_storage, 1, "coordinators"),
    (disasters.lose_database, 4, "database"),
    (disasters.roll_database_back, 3, "database"),
    (moves.roll_promotion_back, 1, "database"),
    (disasters.rehearse, 2, "database"),
    *(
        (_fault(each), 2, "broker")
        for each in (faults.kill, faults.restart, faults.pause, faults.isolate)
    ),
    *(
        (_fault(each), 1, "coordinators")
        for each in (
            coordinators.kill_coordinator,
            coordinators.restart_coordinator,
            coordinators.pause_coordinator,
            coordinators.split_coordinators,
            coordinators.stall_coordinator_link,
        )
    ),
    *(
        (_fault(each), 1, "services")
        for each in (
            faults.kill_metadata,
            faults.kill_manager,
            faults.kill_storage,
            faults.stop_postgres,
        )
    ),
)
KINDS = tuple(each[0].__name__ for each in _OPERATIONS)


class Step(NamedTuple):
    operation: Any
    target: str | int
    seed: int

    def __str__(self):
        return f"{self.operation.__name__}({self.target})"

    async def run(self, site):
        rng = random.Random(self.seed)
        await asyncio.sleep(rng.random())
        await self.operation(site, self.target, rng)


def random_steps(shape, seed, count, kinds=KINDS):
    """Rounds with at most one operation on each target, and `count` in all."""
    if unknown := set(kinds) - set(KINDS):
        raise ValueError(f"unknown operations {sorted(unknown)}; choose from {', '.join(KINDS)}")
    rng = random.Random(seed)
    targets = {
        "topic": [each for each in topics_of(shape) if each not in (INPUT, RESULTS)],
        "broker": range(1, sum(SHAPES[shape]) + 1),
    }
    while count:
        steps = []
        for kind, chance in _CHANCES.items():
            weights = {
                operation: weight
                for operation, weight, wanted in _OPERATIONS
                if wanted == kind and operation.__name__ in kinds
            }
            for target in targets.get(kind, [kind]):
                if weights and len(steps) < count and rng.random() < chance:
                    [operation] = rng.choices(list(weights), weights.values())
                    steps.append(Step(operation, target, rng.getrandbits(32)))
        count -= len(steps)
        if steps:
            yield steps
