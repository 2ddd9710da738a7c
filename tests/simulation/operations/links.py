"""Operations on a link, and on the old cluster."""

import json

from aquifer_core.config.linked import LINKED, is_being_copied

from simulation import checks
from simulation.model import excuses, statements
from simulation.model.ledger import token_of
from simulation.operations.records import PATIENCE_S, reset
from simulation.operations.registry import operation
from simulation.users.client import failure_of
from simulation.users.producer import Producer


async def _promote(life, *options):
    def is_promoted(was_linked=life.is_linked):
        return (life.log.is_live or not was_linked) and LINKED not in life.log.configs

    def move_clients(outcome):
        document = json.loads(outcome.out.strip() or "{}")
        if document.get("outcome") in ("promoted", "final") and life.is_linked:
            life.is_stranded |= bool(document["left_behind"]) and outcome.code != 0
            if life.is_stranded or "--force" in options:
                excuses.leave_at_source(life.log)
            life.move_clients()

    words = "link", "promote", life.name, "--wait=20s", "--json", *options
    return (
        await life.command(*words, done=is_promoted, is_final=True, then=move_clients)
    ).code == 0


@operation("linked", needs_link=True)
async def promote(life):
    """A terminal is asked for the operator's word."""
    return await _promote(life)


@operation("linked", needs_link=True, is_interrupted=False)
async def promote_without_proof(life):
    """A script that has neither a fence nor the operator's word promotes nothing."""
    was_linked = life.is_linked and life.log.is_live and is_being_copied(life.log.configs)
    outcome = await life.command("link", "promote", life.name, "--yes")
    if was_linked:
        life.claim(lambda: outcome.code != 0 and is_being_copied(life.log.configs), str(outcome))
    return "--clients-stopped" in outcome.text


async def _write_last_records(life):
    if life.is_linked:
        await failure_of(life.write(), PATIENCE_S)


@operation("linked", needs_link=True)
async def catch_up(life):
    """It decides nothing, and its success means that the copy has what a consumer could read at the source."""
    await _write_last_records(life)
    log, due = life.log, []

    async def read_source():
        topic = await life.home.topic(life.name)
        for number in range(len(topic.partitions)):
            due.extend(map(token_of, (await life.home.read(topic, number)).records))

    if was_linked := life.is_linked and log.is_live and LINKED in log.configs:
        await failure_of(read_source(), PATIENCE_S)
    outcome = await life.command("link", "catch-up", life.name, "--wait=20s")
    if was_linked and outcome.code == 0 and "copying" in outcome.text:
        life.claim(lambda: LINKED in log.configs, str(outcome))
        life.claim(lambda: log.found.keys() >= set(due), str(outcome))
    return outcome.code == 0


@operation("linked", needs_link=True)
async def promote_on_word(life):
    await _write_last_records(life)
    return await _promote(life, "--clients-stopped", "--yes")


@operation("linked", needs_link=True)
async def promote_with_fence(life):
    await _write_last_records(life)
    return await _promote(life, "--fence")


@operation("linked", needs_link=True)
async def promote_by_force(life):
    return await _promote(life, "--force")


@operation("linked", needs_link=True, is_interrupted=False)
async def rehearse_promotion(life):
    was_linked = life.log.is_live and LINKED in life.log.configs
    outcome = await life.command("link", "promote", life.name, "--dry-run")
    if was_linked and outcome.code == 0 and "copying" in outcome.text:
        life.claim(lambda: LINKED in life.log.configs, str(outcome))
    return outcome.code == 0


@operation("linked", needs_link=True)
async def unfence(life):
    return (await life.command("link", "unfence", life.name)).code == 0


@operation("linked", needs_link=True)
async def alter_link(life):
    return (await life.command("link", "alter", life.name, "--rate=1MiB/s")).code == 0


@operation("link", needs_link=True)
async def delete_link(life):
    def forget(outcome):
        life.has_link &= statements.denies_change(outcome.code, outcome.text)

    done = (lambda: not life.log.is_live) if life.is_linked else None
    return (await life.command("link", "delete", life.name, done=done, then=forget)).code == 0


@operation("promoted", needs_link=True, is_interrupted=False)
async def write_to_source(life):
    """A forgotten producer writes to the old cluster."""
    if life.is_linked:
        return not await failure_of(life.write(), PATIENCE_S)
    client = life.site.source_client
    topic = await client.topic(life.name)
    failure = await failure_of(
        Producer(client).send(topic, 0, [(b"late", b"late", ())]), PATIENCE_S
    )
    life.is_stranded |= life.has_link and not failure
    return not failure


@operation("promoted", needs_link=True, is_interrupted=False)
async def skip_group_at_source(life):
    """Someone quiets the group's lag alert on the old cluster. After the move, that tells the group nothing."""
    if life.is_linked:
        excuses.ask_to_skip(life.readers, life.log.records)
    source = life.site.source.address("broker-1")
    outcome = await life.command(*reset(life, "--to-latest"), "--bootstrap", source)
    await checks.verify(life)
    return outcome.code == 0
