"""`aquifer link catch-up`, `promote`, `unfence` and `delete`.

A link's *copies* are the read-only topics that it copies from its *source* cluster. A *promotion*
makes them writable; it is *final* once it cannot be stopped, even if the topics accept no writes
yet. A *fence* is an ACL that denies writes at the source. The *checklist* has the open items that
hold up a promotion, and *blockers* are sentences on why a wait has failed.
"""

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
_BLOCKERS_SHOWN: Final = 3
_FORCE_QUESTION: Final = "Records that have not arrived are never copied. Promote anyway?"
_INTERRUPTED: Final = 130
_SOURCE_UNREAD: Final = (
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
        session.metadata, before, names, wait_s=wait_s, timeout_s=timeout_s, on_wait=_wait_printer()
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
        # Without a terminal, `confirm` raises an error that asks for --yes. That must happen before
        # `read_or_revive`, which recreates a deleted link.
        confirm(_FORCE_QUESTION)
    report_wait_s = timeout_s if wait_s is None else min(wait_s, timeout_s)
    found = await (
        read_or_revive(session, name, report_wait_s)
        if force
        else read_link(metadata, name, report_wait_s)
    )
    before = link_status(found)
    names = chosen_topics(before, topics or ())
    has_copies = any(row.state == "copying" for row in before.topics if row.topic in names)
    will_ask = is_interactive() and not yes
    # A producer that still writes to the source would leave records behind. A fence rules that out,
    # and so does the operator's word, by --clients-stopped or at the prompt.
    has_assurance = fence or clients_stopped or will_ask
    if has_copies and not (has_assurance or force or dry_run):
        raise InvalidRequestError(UNPROVEN)
    promoter = Promoter(
        metadata,
        before,
        names,
        accepted=accepted,
        wait_s=wait_s,
        timeout_s=timeout_s,
        on_wait=_wait_printer(),
    )
    async with AsyncExitStack() as stack:
        source_to_fence = None
        if fence:
            settings = source_settings(found.link, source, command_config)
            source_to_fence = await stack.enter_async_context(
                connect_source(session, settings, before.source_cluster_id)
            )
            # This raises early if the source cannot be fenced.
            await unfenced(source_to_fence, names)
        if dry_run:
            return await _outcome(session, before, names, await promoter.dry_run(), is_dry_run=True)
        if force and not yes:
            _confirm_forced_promotion(before, names)
        elif has_copies and will_ask:
            # The operator is asked only once the promotion could succeed.
            readiness = await promoter.await_readiness(will_fence=fence)
            if readiness.blockers:
                return await _outcome(session, before, names, readiness)
            current = link_status(await read_link(metadata, name))
            _confirm_promotion(
                current, names, readiness, asks_about_clients=not (fence or clients_stopped)
            )
            clients_stopped = True
        with cancelling_on_signals():
            result = await promoter.promote(
                force=force, source=source_to_fence, has_word=clients_stopped
            )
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
    async with connect_source(session, settings, link.source_cluster_id) as source_cluster:
        lifted = await lift_all(session.metadata, name, source_cluster)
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
    promoted = [row.topic for row in before.topics if row.state == "promoted"]
    if promoted and before.source and not force:
        promoter = Promoter(session.metadata, before, promoted, timeout_s=session.options.timeout_s)
        # The source may have received records after the promotion. If the comparison finds any,
        # the metadata service refuses the deletion. Only an unreadable source is refused here.
        comparison = await promoter.look_at_source()
        is_source_unreadable = comparison.left_behind is None
        if is_source_unreadable:
            raise PreconditionError(
                (
                    "the source may have records that the promoted topics lack, and cannot be "
                    f"read ({comparison.blockers[0].partition('; ')[0]}); repeat the command, or if the "
                    "source is gone for good, add --force"
                ),
                reason=ErrorReason.NOT_READY,
            )
    copies = [row.topic for row in before.topics if row.state == "copying"]
    if copies and not yes:
        confirm(
            f"Delete {counted(len(copies), 'topic')} with the link?",
            shared.topics_table(before, copies),
        )
    deleted = list((await session.metadata.delete_link(name=name, force=force)).topics)
    report = Report(
        document={"link": name, "deleted_topics": deleted},
        body=stacked(f"Deleted link {name}, and {counted(len(deleted), 'topic')} with it."),
    )
    only_at_source = [
        f"{row.lag:,} of {row.topic}"
        for row in before.topics
        if row.state == "promoted" and row.lag
    ]
    notices = named("Only the source has these offsets", only_at_source) + named(
        "Writes at the source may still be denied by an ACL, which no other link lifts, for",
        before.fenced,
    )
    return with_notices(report, [f"{text}." for text in notices])


def _check_options(
    accepted: Sequence[str], *, has_unused_login: bool, is_forced_dry_run: bool
) -> None:
    """Raises `BadParameter` for options of `promote` that are unknown or do not go together."""
    if has_unused_login:
        raise typer.BadParameter("--source and --command-config are only for --fence")
    if set(accepted) - set(ACCEPTABLE):
        raise typer.BadParameter(f"--accept takes {', '.join(ACCEPTABLE)}")
    if is_forced_dry_run:
        raise typer.BadParameter(
            "a forced promotion waits for nothing; omit --force to see what it would override"
        )


def _confirm_forced_promotion(link: LinkStatus, names: Sequence[str]) -> None:
    """Shows the topics and the open items, and asks whether to promote the topics anyway."""
    tables = [shared.topics_table(link, names)]
    if link.checklist:
        tables.append(shared.checklist_table(link.checklist))
    confirm(_FORCE_QUESTION, stacked(*tables))


def _confirm_promotion(
    link: LinkStatus, names: Sequence[str], readiness: Result, *, asks_about_clients: bool
) -> None:
    """Shows the topics, what is not copied and the checklist, and asks whether to promote."""
    subject = stacked(
        shared.topics_table(link, names),
        *shared.omissions(link),
        shared.checklist_table(readiness.checklist or ()),
    )
    question = "Have all their clients stopped? " if asks_about_clients else ""
    confirm(f"{question}Promote {counted(len(names), 'topic')}? That cannot be undone.", subject)


async def _outcome(
    session: Session,
    before: LinkStatus,
    names: Sequence[str],
    result: Result,
    *,
    is_dry_run: bool = False,
    is_of_all: bool = False,
) -> Report:
    """Reports how the promotion of the topics `names`, or its dry run, has ended.

    The link is read again for the table. If that fails, the failure is only a notice, so that it
    cannot hide the result.

    This may also delete the link. A forced promotion recreates a deleted link without a source, and
    such a link is deleted here once all its topics are promoted.

    Args:
        before: the link's status before the promotion.
        is_of_all: the operator has asked for all topics of the link. It is then an error if the
            link has found new topics during the promotion, because those were not promoted.
    """
    after, wanted, notices, withheld = before, set(names), [], []
    try:
        after = link_status(await read_link(session.metadata, before.name))
        # Brokers without an authorizer withhold the topics that had ACLs at the source.
        withheld = withheld_of(await session.metadata.snapshot(), names)
        if not after.source and all(row.state == "promoted" for row in after.topics):
            await session.metadata.delete_link(name=before.name)
    except AquiferError as error:
        notices.append(
            f"The link could not be read again, so the table may be outdated: {error.message}."
        )
    is_final, outcome = result.outcome != "unchanged", result.outcome
    past_copying = {
        row.topic: row.state
        for row in after.topics
        if row.topic in wanted and row.state != "copying"
    }
    if past_copying and not is_final:
        # This run has changed nothing, so another run of the command has promoted these topics.
        texts = named(
            "The promotion of these topics is already final, so keep their clients away from the source",
            past_copying,
        )
        notices += [f"{text}." for text in texts]
        if len(past_copying) == len(wanted):
            outcome = "final" if "promoting" in past_copying.values() else "promoted"
    if is_final and not before.source:
        notices.append(
            "The ACLs and quotas that the link had copied went with it; create those that the clients need."
        )
    if result.outcome == "promoted" and result.left_behind is None:
        notices.append(_SOURCE_UNREAD)

    unpromoted = {row.topic for row in after.topics if row.state in ("copying", "refused")}
    found_meanwhile = sorted(unpromoted - wanted) if is_of_all and is_final else []
    blocker_errors = _blocker_errors(result.blockers, is_final=is_final, is_dry_run=is_dry_run)
    other_errors = _incompleteness_errors(result.left_behind or (), found_meanwhile)
    if is_final:
        other_errors += (f"the promotion is final, but {finding.text}" for finding in withheld)
    errors = blocker_errors + other_errors
    # A dry run that shows open items in a table does not repeat them as errors.
    printed_errors = other_errors if is_dry_run and result.checklist else errors

    body = [shared.topics_table(after, [*names, *found_meanwhile]), *shared.omissions(after)]
    if is_dry_run and result.checklist is not None:
        body.append(shared.checklist_table(result.checklist))
    report = Report(
        document={
            "ok": not errors,
            "link": before.name,
            "outcome": outcome,
            "topics": [asdict(row) for row in after.topics if row.topic in wanted],
            "later_topics": found_meanwhile,
            "blockers": list(result.blockers),
            "checklist": None if result.checklist is None else list(map(asdict, result.checklist)),
            "left_behind": None if result.left_behind is None else list(result.left_behind),
            "not_copied": shared.not_copied(after),
            "not_checked": list(after.not_checked),
        },
        body=stacked(*body),
        exit_code=_INTERRUPTED if result.is_interrupted else int(bool(errors)),
        errors=printed_errors,
    )
    return with_notices(report, notices)


def _blocker_errors(blockers: Sequence[str], *, is_final: bool, is_dry_run: bool) -> list[str]:
    """Returns an error for each blocker, which also says how far the promotion has got."""
    if is_final:
        return [
            "the promotion is final, so keep the clients away from the source, but the topics "
            f"take no writes yet: {blocker}"
            for blocker in blockers
        ]
    return [f"{'not ready' if is_dry_run else 'not promoted'}: {blocker}" for blocker in blockers]


def _incompleteness_errors(left_behind: Sequence[str], found_meanwhile: Sequence[str]) -> list[str]:
    """Returns the errors for what a final promotion lacks.

    `left_behind` describes the records that only the source has. `found_meanwhile` names the topics
    that the link found after the promotion had begun.
    """
    errors = [
        f"the promotion is final, but only the source has {what}; stop their producer, and copy those records yourself"
        for what in left_behind
    ]
    errors += (
        f"the promotion is final, but {text}; they take no writes here, so stop their clients and repeat the command"
        for text in named("it lacks the topics that the link has found meanwhile", found_meanwhile)
    )
    return errors


def _wait_printer() -> Callable[[Sequence[str]], None]:
    """Returns a function that now and then tells a terminal what a promotion waits for."""
    printed_at_s = time.monotonic()

    def say(blockers: Sequence[str]) -> None:
        nonlocal printed_at_s
        if sys.stderr.isatty() and time.monotonic() - printed_at_s >= _SAY_WAITING_S:
            printed_at_s = time.monotonic()
            print_aside(
                sentences([f"Waiting: {blocker}" for blocker in blockers[:_BLOCKERS_SHOWN]])
            )

    return say
