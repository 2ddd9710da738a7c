"""Seeded rounds of overlapping operations."""

import asyncio
import random
from typing import Any, NamedTuple

from history.apache import broker_steps, topic_steps
from history.apache.applications import RESULTS
from history.apache.site import COLD_TOPICS, SIZED

# For each kind of target: the targets, the chance that a round has an operation on one, and a deck of operations.
_DECKS = (
    (
        ("brokers",),
        0.7,
        (
            broker_steps.rolling_restart,
            broker_steps.elect_preferred,
            *2 * (broker_steps.kill_broker, broker_steps.empty_disk),
        ),
    ),
    (("services",), 0.6, (*broker_steps.OUTAGES, *broker_steps.OUTAGES[:2])),
    (
        COLD_TOPICS,
        0.8,
        (
            topic_steps.add_partition,
            topic_steps.move_leaders,
            topic_steps.pause_copying,
            topic_steps.recreate_topic,
            *2 * (topic_steps.reassign, topic_steps.delete_records),
            *2 * (topic_steps.expire_by_age, topic_steps.disable_tiering),
        ),
    ),
    (
        (SIZED,),
        0.6,
        (
            topic_steps.expire_by_size,
            topic_steps.reassign,
            topic_steps.pause_copying,
            *2 * (topic_steps.limit_size,),
        ),
    ),
    ((RESULTS,), 0.3, (topic_steps.reassign, topic_steps.move_leaders)),
)
KINDS = tuple(sorted({operation.__name__ for *_, deck in _DECKS for operation in deck}))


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


def random_steps(seed, count, kinds=KINDS, upgrades=0):
    """Returns rounds with at most one operation on each target, and `count` in all.

    Operations are dealt from shuffled decks, so a long run has every kind. The first of the
    `upgrades` is that of the plugin, and has the first round to itself, because released plugins
    have known faults. Those of Kafka divide the run evenly.
    """
    if unknown := set(kinds) - set(KINDS):
        raise ValueError(f"unknown operations {sorted(unknown)}; choose from {', '.join(KINDS)}")
    rng = random.Random(seed)
    hands = [
        (targets, chance, _dealt([card for card in deck if card.__name__ in kinds], rng))
        for targets, chance, deck in _DECKS
    ]
    rounds = [[Step(broker_steps.upgrade_plugin, "brokers", seed)]] if upgrades else []
    due = [count * number // upgrades for number in range(1, upgrades)]
    while (left := count - sum(map(len, rounds))) > 0:
        steps = {}
        if due and count - left >= due[0]:
            del due[0]
            steps["brokers"] = Step(broker_steps.upgrade_kafka, "brokers", rng.getrandbits(32))
        for targets, chance, cards in hands:
            for target in targets:
                if target not in steps and rng.random() < chance and (card := next(cards, None)):
                    steps[target] = Step(card, target, rng.getrandbits(32))
        if steps:
            rounds.append(list(steps.values())[:left])
    return rounds


def _dealt(deck, rng):
    while deck:
        yield from rng.sample(deck, len(deck))
