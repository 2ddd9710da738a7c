"""Looks at a life's topics as a consumer does, and applies the five rules."""

import asyncio
import time
from collections import defaultdict
from dataclasses import replace

from aquifer_core.config._linked import LINKED

from simulation import rules
from simulation.ledger import Log
from simulation.machine.world import world
from simulation.rules import RECORDS, STATUS, TRUTH, Problem
from simulation.users.application import RESULTS
from simulation.users.client import failure_of

RECOVERY_S = 90
"""How long a cluster that is whole may take to serve again, with its operator's help."""


async def verify(life, *, is_midway=False):
    """Checks until nothing is in doubt. While the cluster is impaired or a command is half done, it checks once and reports what is certain."""
    site, doubts = life.site, {}
    while True:
        problems = await _problems(life)
        doubts = {each[:3]: doubts.get(each[:3], world.now_s) for each in problems}
        due = [each for each in problems if world.now_s - doubts[each[:3]] >= each.patience_s]
        await report(life, due)
        if not problems or site.is_impaired or is_midway or life.is_over:
            life.is_verified = not problems
            life.claims = [e for e in life.claims if not (e.is_wanted and life.is_verified)]
            return
        if world.now_s - min(doubts.values()) > 3:
            await site.operator.attend()
        await asyncio.sleep(1)


async def _problems(life):
    patience_s = 3 if life.site.is_impaired else 6
    if failure := await failure_of(_look(life), patience_s):
        errors = life.site.client.last_errors
        detail = f"{failure!r}; {[errors[each] for each in errors if life.is_named_in(str(each))]}"
        return [Problem(RECORDS, "the topic cannot be read", (), detail, RECOVERY_S)]
    problems = []
    for log in life.logs:
        problems += _judge(life, log)
    for claim in life.claims:
        if claim.is_done() is not claim.is_wanted:
            problems.append(Problem(TRUTH, claim.symptom, (), claim.detail, 10 * claim.is_wanted))
    if life.is_stranded and not await life.site.operator.fails_for(life, attempts=1):
        problems.append(Problem(STATUS, "records are only at the source", patience_s=20))
    return problems


async def _look(life):
    client = life.site.client
    for name in dict.fromkeys(each.name for each in life.logs):
        topic = await client.topic(name)
        reading = [
            await client.read(topic, n) for n in range(len(topic.partitions if topic else ()))
        ]
        if topic and name == life.name and not life.is_linked:
            for group in life.groups:
                group.offsets = await client.offsets(group.name, name)
        _note(life, name, topic, reading)


def _note(life, name, topic, reading):
    """Updates the logs of one name."""
    logs = [each for each in life.logs if each.name == name]
    log = topic and next((e for e in logs if e.topic and e.topic.topic_id == topic.topic_id), None)
    if topic and not log:
        # A link makes its copy anew when that has been deleted.
        log = next((each for each in logs if not each.topic or LINKED in each.configs), None)
        if not log:
            life.logs.append(log := Log(name=name))
        if log.origin:
            log.records = [replace(each, kept_until_s=0) for each in log.origin.records]
    for each in logs:
        if each.is_live and each is not log:
            expire(life, each)
            each.is_live = False
    if log:
        log.is_paused |= bool(log.topic) and not log.is_live
        configs = life.site.cluster.configs(name) or log.configs
        log.was_compacted |= "compact" in configs.get("cleanup.policy", "")
        expire(life, log)
        log.configs = configs
        expire(life, log)
        log.topic, log.reading, log.is_live, log.seen_s = topic, reading, True, time.time()


def expire(life, log):
    """Allows retention to delete what is old enough, except between a restore and the operator's word."""
    retention_s, now_s = int(log.configs.get("retention.ms", -1)) / 1000, time.time()
    if retention_s >= 0 and not log.is_paused:
        for record in log.records:
            if (due_s := record.written_s + retention_s) < now_s:
                life.allow_deletion(log, [record], max(due_s, log.seen_s))


def _judge(life, log):
    if life.is_linked:  # The source has the records, and the copy may lag.
        found = rules.judge_records(log) if log.is_live else ()
        yield from (each for each in found if each.symptom != "a record is lost")
        return
    if log.topic and not log.is_live and not log.may_be_deleted:
        yield Problem(RECORDS, "the topic has vanished", patience_s=15)
    if not log.is_live:
        return
    if log.origin:
        _take_over(log)
    yield from rules.judge_records(log)
    yield from rules.judge_erasure(log)
    for group in life.groups if log.name == life.name else ():
        yield from rules.judge_group(log, group)
    if not life.transaction and any(each.end < each.high_watermark for each in log.reading):
        yield Problem(RECORDS, "consumers are held back", (), str(log.name), RECOVERY_S)
    places = life.site.places
    for record in log.restorable():
        if not places.objects(record.token) and not places.is_on_disk(log, record.token):
            yield Problem(RECORDS, rules.NOT_RESTORED, (record,), "it is nowhere")


def _take_over(copy):
    """Notes that the records in a topic of restored segments are now owed there."""
    found = copy.found
    for record, original in zip(copy.records, copy.origin.records, strict=False):
        record.fate = original.fate
        if record.token in found and original.kept_until_s != 0:
            record.kept_until_s = None
            if original.kept_until_s:
                original.give_up()


async def report(life, problems):
    """Reports each kind of problem once, asks whether `aquifer status` has noticed, and lets the life go on."""
    kinds = defaultdict(list)
    for problem in problems:
        kinds[problem.rule, problem.symptom, *(each.facts for each in problem.records)].append(
            problem
        )
    for (rule, symptom, *_), alike in kinds.items():
        records = tuple(record for each in alike for record in each.records)
        problem = alike[0]._replace(records=records)
        if rule != STATUS or not records:
            life.report(problem)
        # "Records that are written and lost between two audits go unnoticed."
        is_audited = any(each.is_audited for each in records)
        is_accepted = life.name in life.site.operator.accepted
        is_wrong = is_audited and not is_accepted if rule == STATUS else rule != TRUTH
        if is_wrong and not await life.site.operator.fails_for(life, attempts=3):
            life.report(problem._replace(rule=STATUS, symptom=f"status passes although {symptom}"))
        life.forgive(problem)


async def check_results(site, patience_s):
    """Looks for results that an application has written twice. Returns the failure if they cannot be read."""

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
