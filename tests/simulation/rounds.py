"""Plays a plan: in each round its events happen, every life takes a step, and the rules are checked."""

import asyncio
import itertools
import traceback

from aquifer_core.config.topic import is_coordinated

from simulation import checks, rules
from simulation.ledger import HOUR_S
from simulation.machine import disks
from simulation.machine.terminal import INTERRUPTIONS
from simulation.machine.world import world
from simulation.operations import records, trash
from simulation.operations.registry import EVENTS, OPERATIONS
from simulation.plans import ANY
from simulation.rules import Problem
from simulation.users.application import RESULTS
from simulation.users.client import failure_of

_ERASURE_BOUND_S = 3 * HOUR_S + 12 * 60
"""See "When an erased value has left the bucket". The last two minutes are the delay of a WAL file's deletion."""


async def play(site, plan):
    await site.begin()
    lives = await site.add_lives([state for state, *_ in plan.scripts])
    site.cluster.database.back_up(site.backup)
    for number, events in enumerate(plan.events, 1):
        names = [(*script[number:], None)[0] for script in plan.scripts]
        await _round(site, plan, events, dict(zip(lives, names, strict=True)))
    if plan.interrupted:
        await _interrupt(site, plan)
    await _finish(site)


async def _each(lives, work):
    async def guarded(life):
        try:
            await work(life)
        except Exception:
            life.report(Problem(0, "the simulation has failed", detail=traceback.format_exc()))
            life.is_over = True

    await asyncio.gather(*(guarded(life) for life in lives if not life.is_over))


async def _round(site, plan, events, steps):
    async def step(life):
        await asyncio.sleep(world.chance.uniform(0, 2))
        if (name := steps[life]) == ANY:
            name = _choose(life, plan.features or list(OPERATIONS))
        if name and not site.is_rebuilding:
            await _operate(life, name)
            await life.work()

    if events:
        site.impair()
        beside = step if plan.overlaps else lambda life: life.work()
        site.operations = asyncio.create_task(_each(site.lives, beside))
        await asyncio.sleep(world.chance.uniform(0, 2 if plan.overlaps else 0.3))
        await _happen(site, events)
        await site.operations
    if not (events and plan.overlaps):
        await _each(steps, step)
    for life in site.lives:
        life.note_events(events)
    if events:
        await site.recover()
    await _each([each for each in site.lives if events or not each.is_verified], checks.verify)
    await site.until_healthy()
    await _check_results(site, patience_s=3)
    await asyncio.sleep(world.chance.choice([0, 0, 4]))


async def _happen(site, events):
    for name in events:
        world.note(f"event {name}")
        for life in site.lives:
            _note(life, name)
            life.note_events(events)
        site.reached["operations"] += 1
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
    life.first_calls = []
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


async def _check_results(site, patience_s):
    async def check():
        fetched = await site.client.read(await site.client.topic(RESULTS), 0)
        for token in rules.repeated_results(fetched.records):
            life = site.lives[int(token[2:].partition(b"#")[0])]
            if not life.is_over:
                life.report(
                    Problem(rules.GROUPS, "an application repeats a record", detail=str(token))
                )
                life.is_over = True

    if any(life.application for life in site.lives):
        return await failure_of(check(), patience_s)
    return None


async def _finish(site):
    """Lets all that is due happen, and then asks for whatever the trash still owes."""
    await _each(site.lives, _end_activity)
    await site.operator.run([["scrub", name] for name in site.damaged])
    await site.until_healthy()
    await site.insist("metadata", "confirm", "--apply", patience_s=10)
    disks.skip(_ERASURE_BOUND_S)
    await _await_erasure(site)
    await _each(site.lives, checks.verify)
    await _each(site.lives, _restore_all)
    await site.until_healthy()
    if await _check_results(site, patience_s=checks.RECOVERY_S):
        site.report(Problem(rules.RECORDS, "the results cannot be read"))
    for name, error in site.cluster.failures:
        if "database" not in str(error):  # A process exits rather than use an outdated one.
            site.report(Problem(rules.TRUTH, "a process fails", detail=f"{name}: {error!r}"))


async def _end_activity(life):
    if life.transaction:
        await records.end_transaction(life)
    if life.application:
        await life.insist(
            lambda s: failure_of(life.application.leave(), s), "the application cannot end"
        )
    if "pause" in life.history:
        await life.site.aquifer("partitions", "resume", life.name)


def _erased_values(site):
    """Yields the values whose time in the bucket is over, with their lives."""
    for life in (each for each in site.lives if not each.is_over):
        log, copies = life.log, [each.found for each in life.logs if each.origin and each.topic]
        # The manual states no bound for the WAL files of a topic that was erased from the trash.
        erased = (
            record for each in life.logs if each.is_erased and not copies for record in each.records
        )
        values = [e for e in erased if site.places.is_tiered(e.token)]
        if log.is_live and is_coordinated(log.configs) and "max.compaction.lag.ms" in log.configs:
            values += (value for value, _ in rules.erased(log))
        yield from ((life, e) for e in values if not any(e.token in each for each in copies))


async def _await_erasure(site):
    """Waits for the loops, whose timers a skip does not fire."""
    values = list(_erased_values(site))
    for turn in range(10):
        await asyncio.sleep(4)
        values = [(life, value) for life, value in values if site.places.objects(value.token)]
        if turn > 2 and all(_is_pinned(site, value) for _, value in values):
            break
    for life, value in values:
        value.facts |= {"beside a deleted topic"} if _is_pinned(site, value) else set()
        keys = str(site.places.objects(value.token))
        life.report(Problem(rules.ERASURE, "an erased value stays in the bucket", (value,), keys))


def _is_pinned(site, value):
    """Whether a value is only in WAL files of epochs that also have untiered records of a deleted topic."""
    logs = (log for life in site.lives for log in life.logs if log.is_in_trash)
    tokens = (e.token for log in logs for e in log.records if not site.places.segments(e.token))
    epochs = {key.split("/")[-2] for token in tokens for key in site.places.objects(token)}
    return all(
        key.startswith("wal/") and key.split("/")[-2] in epochs
        for key in site.places.objects(value.token)
    )


async def _restore_all(life):
    if life.is_linked:
        return
    life.history.append("the end")
    deleted = [each for each in life.logs if each.is_in_trash]
    for log in [*(each for each in life.logs if each.is_live), *deleted]:
        if log in deleted:
            await _restore(life, log, trash.restore, lambda log=log: log.is_live)
            if not log.is_live:
                life.report(
                    Problem(
                        rules.RECORDS, "a deleted topic cannot be restored", (), str(life.outcome)
                    )
                )
            await life.work()
            await asyncio.sleep(4)
            await checks.verify(life)
        if log.is_live and not log.origin and log.restorable():
            await _restore(life, log, trash.restore_segments, lambda log=log: not log.restorable())
            for record in log.restorable():
                record.facts |= (
                    {"in a live segment"} if life.site.places.segments(record.token) else set()
                )
            await checks.report(
                life,
                [
                    Problem(
                        rules.RECORDS,
                        "a deleted record cannot be restored",
                        (e,),
                        str(life.outcome),
                    )
                    for e in log.restorable()
                ],
            )


async def _restore(life, log, operation, is_done):
    for attempt in range(2):
        if not is_done() and not life.is_over:
            await asyncio.sleep(4 * attempt)
            await operation(life, log)
            await asyncio.sleep(0.3)
            await checks.verify(life)
            life.claims = []
