"""`aquifer link catch-up`, `promote`, `unfence` and `delete`."""

import sys
import time
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import asdict
from typing import Annotated, Final

import typer
from aquifer_core.cluster_metadata.links import ACCEPTABLE, UNPROVEN, named
from aquifer_core.errors import AquiferError, ErrorReason, InvalidRequestError, PreconditionError

from aquifer_admin.commands.link import shared
from aquifer_admin.links.definition import read_or_revive
from aquifer_admin.links.fences import lift_all, unfenced
from aquifer_admin.links.promotion import Promoter, Result, chosen_topics
from aquifer_admin.links.source import connect_source, source_settings
from aquifer_admin.links.status import LinkStatus, link_status, read_link, withheld_of
from aquifer_admin.output.values import counted
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.prompts import YesOption, cancelling_on_signals, confirm, is_interactive
from aquifer_admin.terminal.render import Report, print_aside, sentences, stacked, with_notices
from aquifer_admin.terminal.units import seconds

_SAY_WAITING_S: Final = 5.0
_FORCE: Final = "Records that have not arrived are never copied. Promote anyway?"
_INTERRUPTED: Final = 130
_UNREAD: Final = (
    "The source could not be read afterwards, so it is unknown whether it has later records; see "
    "`aquifer link status`."
)


@command(shared.app, "catch-up")
async def catch_up(
    session: Session,
    name: shared.LinkArgument,
    topics: shared.TopicsArgument = None,
    *,
    for_s: Annotated[
        float | None,
        typer.Option(
            "--for",
            parser=seconds,
            metavar="DURATION",
            help="Go on for this long, or until the topics are promoted.",
        ),
    ] = None,
    wait_s: shared.WaitOption = None,
) -> Report:
    """Copy without pauses until the topics have what the source has now, up to its open
    transactions; exit code 1 if they do not get there. It promotes nothing.
    """
    timeout_s = session.options.timeout_s
    before = link_status(await read_link(session.metadata, name, timeout_s))
    names = chosen_topics(before, topics or ())
    promoter = Promoter(
        session.metadata, before, names, wait_s=wait_s, timeout_s=timeout_s, on_wait=_waiting()
    )
    blockers = (await promoter.catch_up(for_s or 0)).blockers
    after = link_status(await read_link(session.metadata, name))
    rows = [asdict(row) for row in after.topics if row.topic in names]
    return Report(
        document={"ok": not blockers, "link": name, "topics": rows, "blockers": list(blockers)},
        body=stacked(shared.topics_table(after, names)),
        exit_code=int(bool(blockers)),
        errors=[f"not caught up: {blocker}" for blocker in blockers],
    )


@command(shared.app, "promote")
async def promote_topics(
    session: Session,
    name: shared.LinkArgument,
    topics: shared.TopicsArgument = None,
    *,
    force: Annotated[
        bool,
        typer.Option(
            "--force",
            help="Promote what has been copied, whatever is open and even without the source, and say what is missing.",
        ),
    ] = False,
    fence: Annotated[
        bool,
        typer.Option(
            "--fence", help="First deny writes to the topics at the source, with one ACL each."
        ),
    ] = False,
    clients_stopped: Annotated[
        bool,
        typer.Option(
            "--clients-stopped",
            help="In place of a fence: your word that all clients of the topics have stopped.",
        ),
    ] = False,
    accept: Annotated[
        list[str] | None,
        typer.Option(
            "--accept",
            metavar="KIND[,...]",
            help=f"Do not wait for these kinds of item: {', '.join(ACCEPTABLE)}.",
        ),
    ] = None,
    dry_run: Annotated[
        bool,
        typer.Option(
            "--dry-run", help="Let the copies catch up, and show what would hold up the promotion."
        ),
    ] = False,
    source: shared.SourceOption = None,
    command_config: shared.LoginOption = None,
    wait_s: shared.WaitOption = None,
    yes: YesOption = False,
) -> Report:
    """Make topics writable here, once nothing on the checklist is open. That cannot be undone, so a
    terminal is asked.

    A script needs --fence, --clients-stopped or --force. The topics are promoted together or not at
    all. Exit code 1 says what stood in the way, or that the promotion is final and what it lacks.
    """
    accepted = shared.words(accept or ())
    _check_options(
        accepted,
        has_unused_login=bool(source or command_config) and not fence,
        is_forced_dry_run=dry_run and force,
    )
    metadata, timeout_s = session.metadata, session.options.timeout_s
    if force and not yes and not is_interactive():
        confirm(_FORCE)
    first_s = timeout_s if wait_s is None else min(wait_s, timeout_s)
    found = await (
        read_or_revive(session, name, first_s) if force else read_link(metadata, name, first_s)
    )
    before = link_status(found)
    names = chosen_topics(before, topics or ())
    has_copies = any(row.state == "copying" for row in before.topics if row.topic in names)
    will_ask = is_interactive() and not yes
    if has_copies and not (fence or clients_stopped or force or dry_run or will_ask):
        raise InvalidRequestError(UNPROVEN)
    promoter = Promoter(
        metadata,
        before,
        names,
        accepted=accepted,
        wait_s=wait_s,
        timeout_s=timeout_s,
        on_wait=_waiting(),
    )
    async with AsyncExitStack() as stack:
        fenced = None
        if fence:
            settings = source_settings(found.link, source, command_config)
            fenced = await stack.enter_async_context(
                connect_source(session, settings, before.source_cluster_id)
            )
            await unfenced(fenced, names)
        if dry_run:
            return await _outcome(session, before, names, await promoter.dry_run(), is_dry_run=True)
        if force and not yes:
            confirm(
                _FORCE,
                stacked(
                    shared.topics_table(before, names),
                    *([shared.checklist_table(before.checklist)] if before.checklist else ()),
                ),
            )
        elif has_copies and will_ask:
            if (ready := await promoter.await_readiness(will_fence=fence)).blockers:
                return await _outcome(session, before, names, ready)
            now = link_status(await read_link(metadata, name))
            subject = stacked(
                shared.topics_table(now, names),
                *shared.omissions(now),
                shared.checklist_table(ready.checklist or ()),
            )
            question = "" if fence or clients_stopped else "Have all their clients stopped? "
            confirm(
                f"{question}Promote {counted(len(names), 'topic')}? That cannot be undone.", subject
            )
            clients_stopped = True
        with cancelling_on_signals():
            result = await promoter.promote(force=force, source=fenced, has_word=clients_stopped)
    return await _outcome(session, before, names, result, is_of_all=not topics)


@command(shared.app, "unfence")
async def unfence(
    session: Session,
    name: shared.LinkArgument,
    *,
    source: shared.SourceOption = None,
    command_config: shared.LoginOption = None,
) -> Report:
    """Allow writes at the source again to the topics that this link has fenced and not promoted."""
    link = (await read_link(session.metadata, name)).link
    settings = source_settings(link, source, command_config)
    async with connect_source(session, settings, link.source_cluster_id) as theirs:
        lifted = await lift_all(session.metadata, name, theirs)
    text = (
        "".join(named("Lifted the fence of", lifted))
        or "The link has fenced no topic that it still copies"
    )
    return Report(document={"link": name, "unfenced_topics": lifted}, body=stacked(f"{text}."))


@command(shared.app, "delete")
async def delete(
    session: Session,
    name: shared.LinkArgument,
    *,
    force: Annotated[
        bool,
        typer.Option(
            "--force",
            help=(
                "Also delete copies that the source may no longer have, and give up records that "
                "only the source may have."
            ),
        ),
    ] = False,
    yes: YesOption = False,
) -> Report:
    """Delete a link, and the copies that it has not promoted. Promoted topics and the source stay as they are."""
    before = link_status(await read_link(session.metadata, name))
    if (
        (promoted := [row.topic for row in before.topics if row.state == "promoted"])
        and before.source
        and not force
    ):
        looking = Promoter(session.metadata, before, promoted, timeout_s=session.options.timeout_s)
        # The metadata service refuses for what that look finds.
        if (seen := await looking.look_at_source()).left_behind is None:
            raise PreconditionError(
                (
                    "the source may have records that the promoted topics lack, and cannot be "
                    f"read ({seen.blockers[0].partition('; ')[0]}); repeat the command, or if the "
                    "source is gone for good, add --force"
                ),
                reason=ErrorReason.NOT_READY,
            )
    if (copies := [row.topic for row in before.topics if row.state == "copying"]) and not yes:
        confirm(
            f"Delete {counted(len(copies), 'topic')} with the link?",
            shared.topics_table(before, copies),
        )
    deleted = list((await session.metadata.delete_link(name=name, force=force)).topics)
    report = Report(
        document={"link": name, "deleted_topics": deleted},
        body=stacked(f"Deleted link {name}, and {counted(len(deleted), 'topic')} with it."),
    )
    left = [
        f"{row.lag:,} of {row.topic}"
        for row in before.topics
        if row.state == "promoted" and row.lag
    ]
    notices = named("Only the source has these offsets", left) + named(
        "Writes at the source may still be denied by an ACL, which no other link lifts, for",
        before.fenced,
    )
    return with_notices(report, [f"{text}." for text in notices])


def _check_options(
    accepted: Sequence[str], *, has_unused_login: bool, is_forced_dry_run: bool
) -> None:
    for is_wrong, text in (
        (has_unused_login, "--source and --command-config are only for --fence"),
        (set(accepted) - set(ACCEPTABLE), f"--accept takes {', '.join(ACCEPTABLE)}"),
        (
            is_forced_dry_run,
            "a forced promotion waits for nothing; omit --force to see what it would override",
        ),
    ):
        if is_wrong:
            raise typer.BadParameter(text)


async def _outcome(
    session: Session,
    before: LinkStatus,
    names: Sequence[str],
    result: Result,
    *,
    is_dry_run: bool = False,
    is_of_all: bool = False,
) -> Report:
    """Reports how a promotion has ended. That is known, so a later failure must not hide it.

    `is_of_all` says that the operator has asked for all topics of the link.
    """
    after, wanted, notices, withheld = before, set(names), [], []
    try:
        after = link_status(await read_link(session.metadata, before.name))
        withheld = withheld_of(await session.metadata.snapshot(), names)
        if not after.source and all(row.state == "promoted" for row in after.topics):
            await session.metadata.delete_link(name=before.name)
    except AquiferError as error:
        notices.append(
            f"The link could not be read again, so the table may be outdated: {error.message}."
        )
    is_final, outcome = result.outcome != "unchanged", result.outcome
    earlier = {
        row.topic: row.state
        for row in after.topics
        if row.topic in wanted and row.state != "copying"
    }
    if earlier and not is_final:
        texts = named(
            "The promotion of these topics is already final, so keep their clients away from the source",
            earlier,
        )
        notices += [f"{text}." for text in texts]
        if len(earlier) == len(wanted):
            outcome = "final" if "promoting" in earlier.values() else "promoted"
    if is_final and not before.source:
        notices.append(
            "The ACLs and quotas that the link had copied went with it; create those that the clients need."
        )
    errors = [
        (
            "the promotion is final, so keep the clients away from the source, but the topics "
            f"take no writes yet: {blocker}"
        )
        if is_final
        else f"{'not ready' if is_dry_run else 'not promoted'}: {blocker}"
        for blocker in result.blockers
    ]
    errors += (
        f"the promotion is final, but only the source has {what}; stop their producer, and copy those records yourself"
        for what in result.left_behind or ()
    )
    unpromoted = {row.topic for row in after.topics if row.state in ("copying", "refused")}
    later = sorted(unpromoted - wanted) if is_of_all and is_final else []
    errors += (
        f"the promotion is final, but {text}; they take no writes here, so stop their clients and repeat the command"
        for text in named("it lacks the topics that the link has found meanwhile", later)
    )
    errors += (f"the promotion is final, but {finding.text}" for finding in withheld if is_final)
    if result.outcome == "promoted" and result.left_behind is None:
        notices.append(_UNREAD)
    body = [shared.topics_table(after, [*names, *later]), *shared.omissions(after)]
    if is_dry_run and result.checklist is not None:
        body.append(shared.checklist_table(result.checklist))
    report = Report(
        document={
            "ok": not errors,
            "link": before.name,
            "outcome": outcome,
            "topics": [asdict(row) for row in after.topics if row.topic in wanted],
            "later_topics": later,
            "blockers": list(result.blockers),
            "checklist": None if result.checklist is None else list(map(asdict, result.checklist)),
            "left_behind": None if result.left_behind is None else list(result.left_behind),
            "not_copied": shared.not_copied(after),
            "not_checked": list(after.not_checked),
        },
        body=stacked(*body),
        exit_code=_INTERRUPTED if result.is_interrupted else int(bool(errors)),
        errors=errors[len(result.blockers) :] if is_dry_run and result.checklist else errors,
    )
    return with_notices(report, notices)


def _waiting() -> Callable[[Sequence[str]], None]:
    """Returns a function that now and then tells a terminal what a promotion waits for."""
    said_s = time.monotonic()

    def say(blockers: Sequence[str]) -> None:
        nonlocal said_s
        if sys.stderr.isatty() and time.monotonic() - said_s >= _SAY_WAITING_S:
            said_s = time.monotonic()
            print_aside(sentences([f"Waiting: {blocker}" for blocker in blockers[:3]]))

    return say
