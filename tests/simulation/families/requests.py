"""Services fail while they carry out restores and erasures. The operator then repeats each command."""

import asyncio
from unittest import mock

from aquifer_storage.adapters.trash.requests import Attempt

from simulation.machine.world import world
from simulation.operations.registry import EVENTS, side_event
from simulation.plan import Plan

_STATES = ("deleted_segments", "tiered", "leader_based", "in_wal_files", "merged")
_PATIENCE_S = 15


async def _await_stage():
    """Returns a moment after some request has begun one of its stages."""
    stages, begin = [], Attempt.begin

    def noting(attempt, stage):
        stages.append(stage)
        begin(attempt, stage)

    wanted, deadline_s = world.chance.randint(1, 12), world.now_s + _PATIENCE_S
    with mock.patch.object(Attempt, "begin", noting):
        while len(stages) < wanted and world.now_s < deadline_s:
            await asyncio.sleep(0.01)


@side_event
async def crash_in_requests(site):
    for _ in range(4):
        await _await_stage()
        name = world.chance.choice(["storage", "storage", "metadata"])
        site.cluster.kill(name)
        await site.cluster.start(name, patience_s=0)


@side_event
async def lose_database_in_requests(site):
    await _await_stage()
    await EVENTS["lose_database"](site)


def plans(_chance):
    for event in (crash_in_requests, lose_database_in_requests):
        for operation in ("restore_segments", "empty_trash"):
            scripts = [
                (state, "produce", "delete_records", operation, operation) for state in _STATES
            ] * 3
            rounds = [(), (), (event.__name__,), ()]
            yield Plan(layout="disks", scripts=scripts, events=rounds, overlaps=True, repeats=True)
