"""Looks at a life's topics as a consumer does, and applies the rules of the model."""

import asyncio
import functools
import time
from collections import defaultdict

from aquifer_core.config.linked import LINKED

from simulation.machine.world import world
from simulation.model import excuses, rules, statements
from simulation.model.ledger import Log
from simulation.model.rules import RECORDS, STATUS, Problem
from simulation.users.application import RESULTS
from simulation.users.client import failure_of

RECOVERY_S = 90
"""How long a cluster that is whole may take to serve again, with its operator's help."""


async def verify(life, *, is_midway=False):
    """Checks until nothing is in doubt.

    While the cluster is impaired or a command is half done, it checks once and reports what is
    certain.
    """
    site, doubts = life.site, {}
    while True:
        problems = await _problems(life)
        doubts = {each[:3]: doubts.get(each[:3], world.now_s) for each in problems}
        due = [each for each in problems if world.now_s - doubts[each[:3]] >= each.patience_s]
        if site.is_impaired:  # `aquifer status` could not look.
            due = [each for each in due if each.rule != STATUS]
        await report(life, due)
        if not problems or site.is_impaired or is_midway or life.is_over:
            life.is_verified = not problems
            life.claims = [e for e in life.claims if not (e.is_success and life.is_verified)]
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
    problems += statements.judge_claims(life.claims)
    if life.is_stranded and not await life.site.operator.finds("source_written", life.name):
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
    site = life.site
    for each in logs:
        if each.is_live and each is not log:
            excuses.topic_missed(each, site.places.survey)
            each.is_live = False
    if log:
        log.configs = site.cluster.configs(name) or log.configs
        policy = life.policy(log.configs)
        excuses.topic_seen(log, policy, site.places.survey, is_whole=not site.is_impaired)
        log.topic, log.reading, log.is_live, log.seen_s = topic, reading, True, time.time()


def _judge(life, log):
    places = life.site.places
    survey = functools.cache(places.survey)
    if life.is_linked:
        yield from rules.judge_linked_topic(log, survey)
        return
    yield from rules.judge_topic(log, survey)
    if not log.is_live:
        return
    if log.name == life.name:
        for group in life.groups:
            yield from rules.judge_group(log, group)
    if not life.transaction and any(each.end < each.high_watermark for each in log.reading):
        yield Problem(RECORDS, "consumers are held back", (), str(log.name), RECOVERY_S)
    for record in excuses.restorable(log):
        if not places.objects(record.token) and not places.is_on_disk(log, record.token):
            yield Problem(RECORDS, rules.NOT_RESTORED, (record,), "it is nowhere")


async def report(life, problems):
    """Reports each kind of problem once, asks whether `aquifer status` has noticed a loss, and lets the life go on."""
    kinds = defaultdict(list)
    for problem in problems:
        kinds[problem.rule, problem.symptom, life.facts(problem.records)].append(problem)
    for alike in kinds.values():
        records = tuple(record for each in alike for record in each.records)
        problem = alike[0]._replace(records=records)
        if problem.symptom != rules.DESTROYED:
            life.report(problem)
        is_loss = problem.symptom in (rules.LOST, rules.DESTROYED)
        if is_loss and (missed := await _unnoticed(life, records)):
            life.report(Problem(STATUS, f"status misses that {problem.symptom}", missed))
        life.forgive(problem)


async def _unnoticed(life, records):
    operator = life.site.operator
    for attempt in range(5):
        missed = []
        for log in life.logs:
            own = (each for each in records if each in log.records)
            missed += rules.unnoticed(log, own, operator.noticed_s)
        if not missed:
            break
        await asyncio.sleep(attempt)
        await operator.attend()
    return tuple(missed)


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
