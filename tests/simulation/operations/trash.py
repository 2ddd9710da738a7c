"""Operations that delete topics, and on the trash."""

import time

from aquifer_core.ids import KafkaUuid

from simulation import checks, rules
from simulation.ledger import Log
from simulation.operations.registry import operation
from simulation.operations.settings import COORDINATED
from simulation.users.client import failure_of


def by_id(log):
    return f"--topic-id={KafkaUuid(log.topic.topic_id.bytes)}"


def _deletion_of(log):
    log.may_be_deleted = True

    def hold_to_promise(outcome):
        if log.is_live and (keep_s := rules.promised_s(outcome.text)) is not None:
            log.keep_s = keep_s

    return hold_to_promise


@operation()
async def delete_topic(life):
    log, words = life.log, ("topics", "delete", life.name)
    done = None if life.has_link else lambda: not log.is_live  # A link copies it again.
    return (await life.command(*words, done=done, then=_deletion_of(log))).code == 0


@operation("trash")
async def create_again(life):
    if not any(each.topic is None for each in life.logs if each.name == life.name):
        life.logs.append(Log(name=life.name))
    configs = {"retention.ms": "-1"} | ({} if life.site.cluster.disks else COORDINATED)
    options = (f"--config={key}={value}" for key, value in configs.items())
    words = (
        "topics",
        "create",
        life.name,
        "--replication-factor=2",
        "--config=min.insync.replicas=2",
    )
    outcome = await life.command(*words, *options, done=lambda: life.log.is_live)
    await checks.verify(life)
    if outcome.code == 0 and life.log.is_live:
        await failure_of(life.write(), 5)
    return outcome.code == 0


@operation("trash")
async def restore(life, log=None):
    """Restores the topic that was deleted last, in place of one that has its name now."""
    deleted = [each for each in life.logs if each.topic and not each.is_live]
    log = log or max(deleted, key=lambda each: each.seen_s, default=life.log)
    options, then = [by_id(log)] if deleted[1:] else [], None
    if life.log.is_live and log is not life.log and log.name == life.name:
        options, then = [*options, "--replace"], _deletion_of(life.log)
    log.has_lost_records = False

    def is_back():
        return log.is_live and not log.has_lost_records

    words = "trash", "restore", log.name, *options
    outcome = await life.command(*words, done=is_back, then=then)
    if "stop those consumers" in outcome.text and life.application:
        await failure_of(life.application.leave(), 10)
        outcome = await life.command(*words, done=is_back, then=then)
    return outcome.code == 0


@operation("deleted segments")
async def restore_segments(life, log=None):
    log = log or life.log
    life.logs.append(copy := Log(name=f"{life.name}-copy{len(life.logs)}", origin=log))
    words = "trash", "restore", life.name, by_id(log), "--as", copy.name
    outcome = await life.command(*words, done=lambda: copy.is_live)
    return outcome.code == 0


@operation("trash")
async def empty_trash(life):
    cluster = life.site.cluster

    def give_up(outcome):
        for log in life.logs if outcome.code == 0 or rules.admits_change(outcome) else ():
            if log.name == life.name and log.topic:
                if log.may_be_deleted and cluster.healthy_brokers():
                    # The last reading may be of a broker that had not heard of the deletion yet.
                    log.is_live &= bool(cluster.configs(log.name))
                log.keep_s *= log.is_live
                if log.is_live:
                    checks.expire(life, log)
                log.is_erased = not log.is_live and outcome.code == 0 and not life.has_link
                log.erased_s = time.time()
                for record in (each for each in log.records if each.kept_until_s):
                    record.give_up()

    return (await life.command("trash", "empty", life.name, then=give_up)).code == 0
