"""The end of every run: all that is due happens, and the operator asks for whatever the trash still owes."""

import asyncio
import json

from aquifer_core.health.findings import FindingCode
from aquifer_core.ids import KafkaUuid

from simulation import checks
from simulation.checks import check_results
from simulation.life import for_each
from simulation.machine import disks
from simulation.model import excuses, rules, statements
from simulation.model.rules import Problem
from simulation.operations import records, trash
from simulation.users.client import failure_of


async def finish(site, restore):
    await for_each(site.lives, _end_activity)
    await site.operator.run([["scrub", name] for name in site.damaged])
    await site.operator.run([["scrub", log.name, trash.by_id(log)] for log in _deleted(site)])
    await site.until_healthy()
    await site.insist("metadata", "confirm", "--apply", patience_s=10)
    # The bound counts from the deletions that this command, or one just before it, has resumed.
    await asyncio.sleep(6)
    await _await_retries(site)
    disks.skip(excuses.erasure_bound_s())
    await _await_erasure(site, [] if site.clock_lead_s else list(_erased_values(site)))
    await for_each(site.lives, checks.verify)
    await for_each(site.lives, restore)
    await site.until_healthy()
    if await check_results(site, patience_s=checks.RECOVERY_S):
        site.report(Problem(rules.RECORDS, "the results cannot be read"))
    if site.clock_lead_s:  # This wait would have emptied the trash before the restores.
        await site.insist("metadata", "confirm", "--apply", patience_s=10)
        await asyncio.sleep(6)
        disks.skip(excuses.erasure_bound_s(site.clock_lead_s))
        await _await_erasure(site, list(_erased_values(site)))
    for name, error in site.cluster.failures:
        if "database" not in str(error):  # A process exits rather than use an outdated one.
            site.report(Problem(rules.TRUTH, "a process fails", detail=f"{name}: {error!r}"))


async def _await_retries(site):
    """Waits out the back-off of tasks that an outage has failed.

    A skip fires no timer, and would delay their retries by hours.
    """
    for _ in range(5):
        if FindingCode.TIERING_FAILING.value not in (await site.aquifer("status", "--json")).out:
            return
        await asyncio.sleep(8)


async def _end_activity(life):
    if life.transaction:
        await records.end_transaction(life)
    if life.application:
        await life.insist(
            lambda s: failure_of(life.application.leave(), s), "the application cannot end"
        )
    if "pause" in life.history:
        await life.site.aquifer("partitions", "resume", life.name)


def _deleted(site):
    """Yields the deleted topics that may have lost an object. A rebuild may have given them more time in the trash."""
    for life in site.lives:
        yield from (e for e in life.logs if e.topic and not e.is_live and e.name in site.damaged)


def _erased_values(site):
    """Yields the values whose time in the bucket is over, with their lives."""
    for life in (each for each in site.lives if not each.is_over):
        yield from ((life, each) for each in rules.due_to_leave(life.logs))


async def _await_erasure(site, values):
    """Waits for the loops, whose timers a skip does not fire."""
    for turn in range(25 if site.is_random else 10):  # There the store can fail.
        await asyncio.sleep(4)
        values = [(life, value) for life, value in values if site.places.objects(value.token)]
        if turn > 2 and not values:
            break
    for life, value in values:
        keys = str(site.places.objects(value.token))
        life.report(Problem(rules.ERASURE, "an erased value stays in the bucket", (value,), keys))


async def restore_all(life):
    if life.is_linked:
        return
    life.history.append("the end")
    life.claims = []
    await _check_listing(life)
    deleted = [each for each in life.logs if excuses.is_in_trash(each)]
    for log in [*(each for each in life.logs if each.is_live), *deleted]:
        if log in deleted:
            await _restore_topic(life, log)
        if log.is_live and not log.origin:
            await restore_records(life, log, trash.restore_segments)


async def _check_listing(life):
    logs = [log for log in life.logs if log.topic and log.name == life.name]
    if all(log.is_live and not excuses.restorable(log) for log in logs):
        return
    outcome = await life.site.insist("trash", "list", life.name, "--json", patience_s=10)
    listing = json.loads(outcome.out)
    for log in logs:
        topic_id = str(KafkaUuid(log.topic.topic_id.bytes))
        rows = [e for e in listing["topics"] + listing["segments"] if e["topic_id"] == topic_id]
        for problem in statements.judge_listing(log, rows):
            life.report(problem)


async def restore_records(life, log, operation):
    """Restores a log's deleted records, if the trash owes some or must withhold some."""
    if excuses.restorable(log):
        await _restore_segments(life, log, operation)
    elif _could_return(life, log):
        await operation(life, log)
        await checks.verify(life)
        life.claims = []


def _could_return(life, log):
    """Whether the bucket has a record that a restore must not bring back."""
    final = filter(excuses.is_final, log.records)
    return any(life.site.places.objects(each.token) for each in final)


async def _restore_topic(life, log):
    await _restore(life, log, trash.restore, lambda: log.is_live)
    if not log.is_live:
        symptom = "a deleted topic cannot be restored"
        life.report(Problem(rules.RECORDS, symptom, detail=str(life.outcome)))
    await life.work()
    await asyncio.sleep(4)
    await checks.verify(life)


async def _restore_segments(life, log, operation):
    await _restore(life, log, operation, lambda: not excuses.restorable(log))
    problem = Problem(rules.RECORDS, rules.NOT_RESTORED, detail=str(life.outcome))
    await checks.report(
        life, [problem._replace(records=(each,)) for each in excuses.restorable(log)]
    )


async def _restore(life, log, operation, is_done):
    for attempt in range(2):
        if not is_done() and not life.is_over:
            await asyncio.sleep(4 * attempt)
            await operation(life, log)
            await asyncio.sleep(0.3)
            await checks.verify(life)
            life.claims = []
