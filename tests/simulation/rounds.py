"""Plays a plan: in each round its events happen, every life takes a step, and the rules are checked."""

import asyncio
import itertools

from simulation import checks
from simulation.checks import check_results
from simulation.cuts.trial import try_cuts
from simulation.life import for_each
from simulation.machine.bucket import FOREIGN_KEY
from simulation.machine.terminal import INTERRUPTIONS
from simulation.machine.world import world
from simulation.model import rules
from simulation.operations.registry import EVENTS, OPERATIONS, paired
from simulation.plan import ANY


async def play(site, plan):
    await site.begin()
    site.cluster.bucket.write(FOREIGN_KEY, b"")
    lives = await site.add_lives([state for state, *_ in plan.scripts])
    site.cluster.database.back_up(site.backup)
    for number, events in enumerate(plan.events, 1):
        names = [(*script[number:], None)[0] for script in plan.scripts]
        await _round(site, plan, events, dict(zip(lives, names, strict=True)))
    if plan.interrupted:
        await _interrupt(site, plan)
    if plan.cuts:
        await try_cuts(site, plan.cuts)
    await site.finish()
    if FOREIGN_KEY not in site.cluster.bucket.objects:
        site.report(rules.Problem(rules.RECORDS, "another program's object is deleted"))


async def _round(site, plan, events, steps):
    async def step(life):
        await asyncio.sleep(world.chance.uniform(0, 2))
        if (name := steps[life]) == ANY:
            name = _choose(life, plan.features or list(paired(OPERATIONS)))
        if name and not site.is_rebuilding:
            await _operate(life, name)
            await life.work()

    if events:
        site.impair()
        beside = step if plan.overlaps else lambda life: life.work()
        # Writes are in flight when the events come. Those to a link's source would meet none.
        lives = [each for each in site.lives if plan.overlaps or not each.is_linked]
        site.operations = asyncio.create_task(for_each(lives, beside))
        await asyncio.sleep(world.chance.uniform(0, 2 if plan.overlaps else 0.3))
        await _happen(site, events)
        await site.operations
    if not (events and plan.overlaps):
        await for_each(steps, step)
    if events:
        await site.recover()
    await for_each([each for each in site.lives if events or not each.is_verified], checks.verify)
    await site.until_healthy()
    await check_results(site, patience_s=3)
    await asyncio.sleep(world.chance.choice([0, 0, 4]))


async def _happen(site, events):
    for name in events:
        world.note(f"event {name}")
        site.events.append(name)
        for life in site.lives:
            _note(life, name)
        site.reached.update(["operations", f"event {name}"])
        await EVENTS[name](site)


def _choose(life, names):
    possible = [each for each in names if life.has_link or not OPERATIONS[each].needs_link]
    wanted = "trash" if not life.log.is_live else "linked" if life.is_linked else None
    suited = [each for each in possible if OPERATIONS[each].suits == wanted]
    return world.chance.choice(
        suited if suited and world.chance.random() < 0.7 else possible or [None]
    )


def _note(life, name):
    if not life.is_over:
        life.site.reached[f"{name} after {life.history[-1]}"] += 1
        life.history.append(name)


async def _operate(life, name):
    _note(life, name)
    life.site.reached["operations"] += 1
    world.note(f"{life.name}: {name}")
    life.first_calls, life.claims = [], []
    if await OPERATIONS[name].run(life):
        life.site.reached[f"accepted {name}"] += 1
    await asyncio.sleep(0.3)  # Brokers learn of a change shortly after it is confirmed.
    await checks.verify(life)


async def _interrupt(site, plan):
    """Counts the calls of each command. Then a life of its own is interrupted in each way at each of them."""
    probes = await site.add_lives([state for state, _ in plan.interrupted])
    await _round(
        site, plan, (), {e: name for e, (_, name) in zip(probes, plan.interrupted, strict=True)}
    )
    assert all(site.reached[f"accepted {name}"] for _, name in plan.interrupted), (
        "a probe has failed"
    )
    cases = [
        (state, name, kind, number)
        for probe, (state, name) in zip(probes, plan.interrupted, strict=True)
        for kind, number in itertools.product(INTERRUPTIONS, _call_numbers(probe.first_calls))
    ]
    cases = world.chance.sample(cases, min(len(cases), plan.max_interruptions))
    lives = await site.add_lives([state for state, *_ in cases])
    for life, (_, name, *interruption) in zip(lives, cases, strict=True):
        life.interruption = interruption
        site.reached[f"interrupted {name} by {interruption[0]}"] += 1
    await _round(site, plan, (), {life: case[1] for life, case in zip(lives, cases, strict=True)})


def _call_numbers(calls):
    """Numbers the calls, and leaves out a poll's fourth and later ones, except for the last three."""
    return [n for n, (_, count) in enumerate(calls, 1) if count < 4 or n > len(calls) - 3]
