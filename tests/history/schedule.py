"""Seeded schedules of faults."""

import random

from history import coordinators, failovers, faults, misconfigurations, stale_disks
from history.cluster import BROKER_IDS, LEASE_S
from history.faults import Injection

_ALONE = {
    faults.kill_all_and_wipe_one: 1,
    stale_disks.restore_all_disks: 1.5,
    stale_disks.lose_two_disks: 1.5,
    stale_disks.elect_unclean: 1.5,
    failovers.fail_over_without_loss: 1,
    failovers.fail_over_to_lagging_standby: 0.7,
    failovers.fail_over_while_all_restart: 0.7,
    misconfigurations.skew_broker_clock: 1,
    misconfigurations.skew_manager_clock: 1,
}
_ONCE_PER_ROUND = {
    faults.wipe_disk: 4,
    faults.lose_page_cache: 2,
    stale_disks.restore_one_disk: 3,
    misconfigurations.duplicate_node_id: 2,
    faults.kill_metadata: 1,
    faults.kill_manager: 1,
    faults.kill_storage: 1,
    faults.stop_postgres: 1,
}
_REPEATABLE = {
    faults.kill: 4,
    faults.restart: 1,
    faults.pause: 4,
    faults.cut_followers: 3,
    faults.stall_metadata_link: 2,
    faults.cut_from_storage: 2,
    faults.stall_storage_link: 2,
    faults.isolate: 4,
}
_COORDINATED = {
    faults.wipe_every_broker: 4,
    coordinators.kill_coordinator: 4,
    coordinators.restart_coordinator: 2,
    coordinators.pause_coordinator: 4,
    coordinators.split_coordinators: 4,
    coordinators.stall_coordinator_link: 3,
}
_WEIGHTS = _ALONE | _ONCE_PER_ROUND | _REPEATABLE | _COORDINATED
_UNSHARED = {*_ALONE, faults.wipe_every_broker}

KINDS = {fault.__name__: fault for fault in _WEIGHTS if fault not in _COORDINATED}
COORDINATED_KINDS = {fault.__name__: fault for fault in _WEIGHTS}
"""For runs that have only coordinated topics."""
STATELESS_KINDS = {
    fault.__name__: fault
    for fault in (
        *_REPEATABLE,
        *_COORDINATED,
        faults.kill_metadata,
        faults.kill_manager,
        faults.kill_storage,
        faults.stop_postgres,
        failovers.fail_over_without_loss,
    )
}
"""Those that involve neither a broker's disk nor its `node.id`."""
FROM_FULL_ISRS = {
    *_ALONE,
    faults.wipe_disk,
    faults.lose_page_cache,
    stale_disks.restore_one_disk,
    misconfigurations.duplicate_node_id,
}
"""With min.insync.replicas=2 one disk may be lost at a time, and a duplicate needs a live original."""


def random_rounds(seed, count, kinds=KINDS):
    """Rounds of up to three overlapping faults on different brokers, `count` faults in all.

    No kind starts a second round before every kind has started one, so that rare kinds are not left out.
    """
    if unknown := set(kinds) - COORDINATED_KINDS.keys():
        known = ", ".join(COORDINATED_KINDS)
        raise ValueError(f"unknown faults {sorted(unknown)}; choose from {known}")
    rng = random.Random(seed)
    weights = {fault: weight for fault, weight in _WEIGHTS.items() if fault.__name__ in kinds}
    repeatable = {fault: weight for fault, weight in weights.items() if fault in _REPEATABLE}
    unused = rng.sample(list(weights), len(weights))

    def draw(choices):
        return rng.choices(list(choices), choices.values())[0]

    while count:
        chosen = [unused.pop() if unused else draw(weights)]
        if repeatable and chosen[0] not in _UNSHARED:
            chosen += [draw(repeatable) for _ in range(min(count - 1, rng.choice((1, 2, 2, 2))))]
        count -= len(chosen)
        yield [
            Injection(fault, broker_id, rng.uniform(0.2, 1.5) * LEASE_S, rng.random() / 2)
            for fault, broker_id in zip(chosen, rng.sample(BROKER_IDS, len(chosen)), strict=True)
        ]
