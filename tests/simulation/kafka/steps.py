"""The states and operations of the layout. `kafka_A&B` begins B before Kafka has finished A."""

import asyncio
import itertools
from functools import partial
from typing import NamedTuple

from simulation import checks
from simulation.kafka import changes, commands
from simulation.machine.world import world
from simulation.operations.registry import side_operation


class State(NamedTuple):
    """A topic with three tiered segments and an active one in each partition, after some further steps."""

    steps: tuple = ()
    configs: dict[str, str] = changes.TIERED
    partitions: int = 1


_TRIM = (changes.delete_segment, changes.delete_record)
STATES = {
    "kafka_tiered": State(configs=changes.TIERED | {"retention.ms": "7200000"}, partitions=2),
    "kafka_still_local": State(configs=changes.TIERED | {"local.retention.ms": "-1"}),
    "kafka_trimmed": State(_TRIM),
    "kafka_restored": State((*_TRIM, commands.restore)),
    "kafka_untiered": State((changes.switch_tiering,)),
    "kafka_deleted": State((changes.delete_topic,)),
}


async def prepare(life):
    state = STATES[life.history[0]]
    assert changes.create(life, state.configs, state.partitions)
    await checks.verify(life)
    for _ in range(4):
        await life.write()
    await asyncio.sleep(1)
    await life.settle()
    for step in state.steps:
        assert await _complete(step, life), life.outcome
    await checks.verify(life)
    life.note_deleted_topics()


async def _begin(step, life):
    if step in commands.COMMANDS:
        return await step(life)
    return bool(life.kafka.brokers and (life.topic or step is changes.create)) and step(life)


async def _complete(step, life):
    is_accepted = await _begin(step, life)
    await life.settle()
    return is_accepted


async def _overlap(first, second, life):
    """Returns whether the first step was possible.

    The second follows while Kafka deletes its first or second object.
    """
    is_accepted = await _begin(first, life)
    await asyncio.sleep(world.chance.uniform(0, 0.5) if second in changes.CHANGES else 1.7)
    await checks.verify(life, is_midway=True)
    life.note_deleted_topics()
    if not life.is_settled:
        life.site.reached[f"a step overtakes {name_of(first)}"] += 1
    await _complete(second, life)
    return is_accepted


def name_of(*steps):
    return "kafka_" + "&".join(each.__name__ for each in steps)


_STEPS = (*changes.CHANGES, *commands.COMMANDS)
OPERATIONS = {name_of(each): partial(_complete, each) for each in _STEPS}
OVERLAPS = {
    name_of(*pair): partial(_overlap, *pair)
    for pair in itertools.product(changes.CHANGES, _STEPS)
    if pair[0] is not changes.create
}
for _name, _run in (OPERATIONS | OVERLAPS).items():
    side_operation(_run, _name)
