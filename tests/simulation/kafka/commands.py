"""The commands that an operator runs for a topic of Kafka. Each returns whether it has succeeded."""

import asyncio
import json

from simulation import checks
from simulation.kafka import changes
from simulation.model import excuses, rules
from simulation.model.ledger import Log
from simulation.operations import trash

REBUILT = "beside a rebuilt database"
NEW_TOPIC_S = 7
"""A read replica follows a new topic within this time."""


async def restore(life, log=None):
    """Lists the trash, and restores the deleted records of the oldest topic that has some."""
    owing = (each for each in life.own_logs if excuses.restorable(each))
    copy = Log(name=f"{life.name}-copy{len(life.logs)}", origin=log or next(owing, life.log))
    if not log:
        copy = life.choice("copy", copy)
    if copy not in life.logs:
        life.logs.append(copy)
    life.note("restored before under that name", copy.readable())
    if life.is_settled:
        await _list(life, copy.origin)
    words = "trash", "restore", life.name, trash.by_id(copy.origin), "--as", copy.name
    outcome = await life.command(*words, done=lambda: copy.is_live)
    await asyncio.sleep(NEW_TOPIC_S)
    return outcome.code == 0


async def _list(life, log):
    owed = excuses.restorable(log)
    outcome = await life.site.aquifer("trash", "list", life.name, "--json", life=life)
    if outcome.code or life.site.is_impaired:
        return
    listed = {
        (row["partition"], offset)
        for row in json.loads(outcome.out)["segments"]
        if trash.by_id(log).endswith(row["topic_id"])
        for offset in range(row["start_offset"], row["end_offset"] + 1)
    }
    if missing := tuple(each for each in owed if (each.partition, each.offset) not in listed):
        life.report(rules.Problem(rules.TRUTH, "the trash omits a record", missing, str(outcome)))


async def empty_trash(life):
    """After a rebuild, the manual has the operator name each topic's id."""
    deleted = [e for log in life.own_logs for e in log.records if e.excused.deletion]
    fact = "erased in a live segment" if life.is_settled else "erased while Kafka was deleting"
    life.note(fact, (each for each in deleted if life.site.places.segments(each.token)))
    if REBUILT not in life.site.circumstances:
        return await trash.empty_trash(life)
    successes = [await trash.empty_trash(life, log) for log in life.own_logs]
    return any(successes)


async def scrub(life):
    return (await life.command("scrub", life.name, "--heal")).code == 0


async def give_up_lost_records(life):
    """Follows the manual: if a scrub finds damage, DeleteRecords takes the place of `--accept-loss`."""
    if not life.topic:
        return
    partitions, stored = life.topic.partitions, life.log.stored
    lost = [
        e for e in stored if e.excused.lost_copies and e.offset >= partitions[e.partition].start
    ]
    if lost and (await life.site.aquifer("scrub", life.name, life=life)).code:
        await checks.verify(life)
        for record in reversed(lost):
            changes.delete_below(life, partitions[record.partition], record.offset + 1)
        await life.settle()
        await checks.verify(life)


COMMANDS = (restore, empty_trash, scrub)
