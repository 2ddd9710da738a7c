"""Operations that delete topics, and on the trash."""

from aquifer_core.ids import KafkaUuid

from simulation import checks
from simulation.model import excuses, rules
from simulation.model.ledger import Log
from simulation.operations.registry import operation
from simulation.operations.settings import COORDINATED
from simulation.users.client import failure_of


def by_id(log):
    return f"--topic-id={KafkaUuid(log.topic.topic_id.bytes)}"


def _deletion_of(life, log):
    """Returns the options of a command that deletes a topic."""

    def note(outcome):
        life.hold_to_promise(outcome, [log] if log.is_live else [])
        if outcome.code == 0 and log.is_live and not life.has_link:
            excuses.topic_deletion_confirmed(log)

    return {"first": lambda: excuses.ask_to_delete_topic(log), "then": note}


@operation()
async def delete_topic(life):
    log, words = life.log, ("topics", "delete", life.name)
    done = None if life.has_link else lambda: not log.is_live  # A link copies it again.
    return (await life.command(*words, done=done, **_deletion_of(life, log))).code == 0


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
    options, deletion = [by_id(log)] if deleted[1:] else [], {}
    if life.log.is_live and log is not life.log and log.name == life.name:
        options, deletion = [*options, "--replace"], _deletion_of(life, life.log)
    # A cache may still serve the records of a lost segment.
    log.has_lost_records = not log.is_live and any(map(rules.lacks_segment, log.stored))

    def is_back():
        return log.is_live and not log.has_lost_records

    words = "trash", "restore", log.name, *options
    outcome = await life.command(*words, done=is_back, **deletion)
    if "stop those consumers" in outcome.text and life.application:
        await failure_of(life.application.leave(), 10)
        outcome = await life.command(*words, done=is_back, **deletion)
    return outcome.code == 0


@operation("deleted segments")
async def restore_segments(life, log=None):
    copy = Log(name=f"{life.name}-copy{len(life.logs)}", origin=log or life.log)
    if not log:
        copy = life.choice("copy", copy)
    if copy not in life.logs:
        life.logs.append(copy)
    words = "trash", "restore", life.name, by_id(copy.origin), "--as", copy.name
    outcome = await life.command(*words, done=lambda: copy.is_live)
    return outcome.code == 0


@operation("trash")
async def empty_trash(life, only=None):
    """Erases what the trash has under the life's name, or `only` of one log."""
    had = {log: life.site.places.survey(log) for log in life.logs}

    def note(outcome):
        if life.is_refusal(outcome) and not outcome.has_asked:
            return
        named = [each for each in life.logs if each.name == life.name and each.topic]
        for log in [only] if only else named:
            if log.is_live:
                excuses.apply_policies(log, life.site.places.survey)
            excuses.ask_to_erase(log)
            if outcome.code == 0 and not life.has_link:
                excuses.erasure_confirmed(log, had.get(log, {}))

    options = [by_id(only)] if only else []
    return (await life.command("trash", "empty", life.name, *options, then=note)).code == 0
