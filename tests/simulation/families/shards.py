"""Topics and their transactions span the shards of three coordinators, while events hit the cluster."""

import asyncio
from functools import partial

from simulation import checks
from simulation.life import for_each
from simulation.machine.world import world
from simulation.operations import records
from simulation.operations.moments import at_call
from simulation.operations.registry import EVENTS, paired, side_event, side_operation
from simulation.plan import Plan, in_runs

SPANS_SHARDS = "a transaction spans shards"
_PARTITIONS = 4
_STATES = ("in_wal_files", "rolled", "compacted", "with_running_group")
_LOSSES = ("lose_database", "roll_back_database", "lose_region")
_MIRROR_S = 2
"""Within this time, a shard that runs has mirrored its markers."""


def _shards_of(life):
    cluster = life.site.cluster
    view = cluster.processes[cluster.healthy_brokers()[0]].program.view
    topic = view.topic(life.name)
    return {topic.partition(each.partition_index).shard for each in life.log.topic.partitions}


@side_operation
async def spread(life):
    """Adds so many partitions that they cannot all be in one shard."""
    count = len(life.log.topic.partitions) + _PARTITIONS - 1
    outcome = await life.command("topics", "alter", life.name, f"--partitions={count}")
    await checks.verify(life)
    return outcome.code == 0


@side_operation
async def begin_across_shards(life):
    """Begins a transaction in every partition, after ending the one that is open."""
    if life.transaction:
        await records.end_transaction(life)
    if (is_open := await records.begin_transaction(life)) and len(_shards_of(life)) > 1:
        life.site.reached[SPANS_SHARDS] += 1
    return is_open


@side_event
async def stop_coordinator(site):
    """One of them crashes, and the others take over its shards once its leases have expired."""
    site.cluster.kill(world.chance.choice(site.cluster.coordinators))


async def _interrupt_endings(site, *, call):
    """All open transactions are ended. At the first such call of a broker, all coordinators but one crash."""
    cluster = site.cluster
    await site.operations_done()
    lives = [each for each in site.lives if each.transaction]
    brokers = [cluster.processes[each] for each in cluster.healthy_brokers()]
    doomed = world.chance.sample(cluster.coordinators, len(cluster.coordinators) - 1)
    site.operations = asyncio.create_task(for_each(lives, records.end_transaction))
    async with at_call(brokers, call):
        cluster.kill(*doomed)
    await asyncio.sleep(_MIRROR_S)


side_event(partial(_interrupt_endings, call="SyncLogs"), "crash_before_markers")
side_event(partial(_interrupt_endings, call="WriteMarkers"), "crash_between_markers")


def _with_transactions(layout, events):
    """Each round of events meets open transactions, which its operations then end."""
    script = ("spread", *("begin_across_shards", "end_transaction") * len(events))
    rounds = [(), *(each for some in events for each in ((), some))]
    return Plan(layout=layout, scripts=[(state, *script) for state in _STATES], events=rounds)


def plans(chance):
    names = [*paired(EVENTS), "stop_coordinator"]
    for some in in_runs(chance.sample(names, len(names)), 6):
        yield _with_transactions("sharded", [(name,) for name in some])
    for moment in ("crash_before_markers", "crash_between_markers"):
        rounds = [(moment,), *((moment, each) for each in ("crash_broker", *_LOSSES))]
        yield from (_with_transactions(each, rounds) for each in ("stateless", "stateless+durable"))
