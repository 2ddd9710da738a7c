"""`aquifer link`: copy topics from a Kafka cluster with their offsets, and take them over."""

import sys
import time
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import asdict, replace
from pathlib import Path
from typing import Annotated, Final

import typer
from aquifer_core.cluster_metadata._links import GROUPS, SKIPPABLE, LinkPatterns
from aquifer_core.errors import AquiferError
from aquifer_core.text.amounts import as_bytes, as_duration
from aquifer_core.text.escaping import shortened
from rich.console import RenderableType

from aquifer_admin.kafka.cluster import connect
from aquifer_admin.kafka.failures import extended
from aquifer_admin.kafka.settings import ClientSettings
from aquifer_admin.links.companions import GroupComparison, Mismatch, compare_configs
from aquifer_admin.links.definition import LinkOptions, alter_link, create_link
from aquifer_admin.links.promotion import chosen_topics, promote
from aquifer_admin.links.source import connect_source, source_settings
from aquifer_admin.links.status import LinkStatus, link_status, read_link, read_links
from aquifer_admin.links.verification import Comparison, compare_topics
from aquifer_admin.output.values import as_count, counted
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.columns import PARTITION, TOPIC
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.findings import finding_documents, finding_lines
from aquifer_admin.terminal.prompts import YesOption, confirm
from aquifer_admin.terminal.render import (
    Column,
    Report,
    print_aside,
    sentences,
    stacked,
    stages,
    table,
    with_notices,
)
from aquifer_admin.terminal.units import bytes_per_second, duration_ms, seconds

app = typer.Typer(
    help="Copy topics from a Kafka cluster with their offsets, and take them over.",
    no_args_is_help=True,
)

_SAY_WAITING_S: Final = 5.0
_DIFFERENCE: Final = Column(key="difference", header="DIFFERENCE", wraps=True, bad=bool)
_LAG: Final = Column(key="lag", header="LAG", show=as_count, justify="right")
_TOPICS: Final = (
    TOPIC,
    Column(key="state", header="STATE", bad=lambda state: state == "refused"),
    Column(key="copied_offsets", header="COPIED", show=as_count, justify="right"),
    _LAG,
    Column(
        key="percent",
        header="DONE",
        show=lambda value: "-" if value is None else f"{value} %",
        justify="right",
    ),
    Column(
        key="behind_ms",
        header="BEHIND",
        show=lambda value: "-" if value is None else as_duration(value),
        justify="right",
    ),
    Column(key="notes", header="NOTES", show="; ".join, wraps=True),
)
_COMPARED: Final = (
    TOPIC,
    PARTITION,
    Column(key="start_offset", header="FROM", justify="right"),
    Column(key="end_offset", header="UNTIL", justify="right"),
    _LAG,
    _DIFFERENCE,
)

LinkArgument = Annotated[str, typer.Argument(metavar="LINK", help="Name of the link.")]
TopicsArgument = Annotated[
    list[str] | None, typer.Argument(metavar="[TOPIC]...", help="Default: all topics of the link.")
]
SourceOption = Annotated[
    str | None,
    typer.Option("--source", metavar="HOST:PORT[,...]", help="Brokers of the source cluster."),
]
LoginOption = Annotated[
    Path | None,
    typer.Option(
        "--command-config",
        metavar="FILE",
        help="The client properties of Kafka's tools for the source, such as the login and trust store.",
    ),
]
PatternOption = Annotated[
    str | None,
    typer.Option(
        "--topics",
        metavar="PATTERN",
        help="A regular expression (RE2) for whole topic names. A new link takes all topics by default.",
    ),
]
ExcludeOption = Annotated[
    str | None,
    typer.Option(
        "--exclude", metavar="PATTERN", help="Leave out the topics that match this; '' for none."
    ),
]
GroupsOption = Annotated[
    str | None,
    typer.Option(
        "--groups",
        metavar="PATTERN",
        help="Copy the offsets of the groups that match this. A new link takes all groups by default.",
    ),
]
RateOption = Annotated[
    int | None,
    typer.Option(
        "--rate",
        parser=bytes_per_second,
        metavar="RATE",
        help="Read at most this fast, such as 50MiB/s; 0, which a new link has by default, is no limit.",
    ),
]
DelayOption = Annotated[
    int | None,
    typer.Option(
        "--delay",
        parser=duration_ms,
        metavar="DURATION",
        help="How long new records are gathered for one segment. By default 30s, rising to 10m with the number of busy partitions.",
    ),
]
SkipOption = Annotated[
    str | None,
    typer.Option(
        "--skip",
        metavar="KIND[,...]",
        help=f"Do not copy these: {', '.join(SKIPPABLE)}; or `none`.",
    ),
]


@command(app, "create")
async def create(
    session: Session,
    name: LinkArgument,
    *,
    source: SourceOption = None,
    command_config: LoginOption = None,
    topics: PatternOption = None,
    exclude: ExcludeOption = None,
    groups: GroupsOption = None,
    rate: RateOption = None,
    delay_ms: DelayOption = None,
    skip: SkipOption = None,
) -> Report:
    """Start copying topics with their offsets, configs, group offsets, ACLs and quotas. The copies are read-only until they are promoted.

    The link only reads the source. Its login is stored encrypted.
    """
    await session.metadata.snapshot()  # refuses a read replica
    await create_link(
        session,
        name,
        LinkOptions(source, command_config, topics, exclude, groups, rate, delay_ms, _kinds(skip)),
    )
    found = await read_link(session.metadata, name, session.options.timeout_s)
    notices = (
        []
        if found.HasField("report")
        else ["No manager has reported on the link yet. If that lasts, see `aquifer status`."]
    )
    return with_notices(_report([link_status(found)]), notices)


@command(app, "alter")
async def alter(
    session: Session,
    name: LinkArgument,
    *,
    source: SourceOption = None,
    command_config: LoginOption = None,
    topics: PatternOption = None,
    exclude: ExcludeOption = None,
    groups: GroupsOption = None,
    rate: RateOption = None,
    delay_ms: DelayOption = None,
    skip: SkipOption = None,
) -> Report:
    """Change a link's options, or its login. Topics that it already copies stay."""
    options = LinkOptions(
        source, command_config, topics, exclude, groups, rate, delay_ms, _kinds(skip)
    )
    if all(value is None for value in options):
        raise typer.BadParameter("give an option to change, such as --rate")
    await alter_link(session, name, options)
    # The findings are still those of the old definition.
    return _report([replace(link_status(await read_link(session.metadata, name)), findings=())])


@command(app, "status")
async def status(
    session: Session,
    name: Annotated[
        str | None, typer.Argument(metavar="[LINK]", help="Default: all links.")
    ] = None,
) -> Report:
    """Show how far each topic has got, what is not copied, and what stands in the way of a promotion; exit code 1 if a finding is an error."""
    await session.metadata.snapshot()  # refuses a read replica
    if name is None:
        return _report(await read_links(session.metadata))
    return _report([link_status(await read_link(session.metadata, name))])


@command(app, "verify")
async def verify(
    session: Session,
    name: LinkArgument,
    topics: TopicsArgument = None,
    *,
    last: Annotated[
        int | None,
        typer.Option(
            "--last",
            min=1,
            metavar="COUNT",
            help="Only this many offsets at the end of each partition.",
        ),
    ] = None,
    source: SourceOption = None,
    command_config: LoginOption = None,
    target: Annotated[
        str | None,
        typer.Option(
            "--target",
            metavar="HOST:PORT[,...]",
            help="Brokers of this cluster. Default: ask the metadata service.",
        ),
    ] = None,
    target_config: Annotated[
        Path | None,
        typer.Option(
            "--target-command-config",
            metavar="FILE",
            help="The client properties for this cluster.",
        ),
    ] = None,
) -> Report:
    """Read both sides, and compare their records, configs and group offsets; exit code 1 if they differ.

    Records that have not arrived yet are no difference, and neither is a group that has read on here. A compacted topic must have the same latest record for each key.
    """
    found = await read_link(session.metadata, name)
    link, status = found.link, link_status(found)
    names = chosen_topics(status, topics or ())
    settings = source_settings(link, source, command_config)
    copying = {row.topic for row in status.topics if row.state == "copying"}
    groups = GroupComparison(names, LinkPatterns(link.topics, groups=link.groups).has_group)
    async with AsyncExitStack() as stack:
        theirs = await stack.enter_async_context(
            connect_source(session, settings, link.source_cluster_id)
        )
        try:
            own = ClientSettings.read(target, target_config, option="--target")
            ours = await stack.enter_async_context(connect(session, own))
        except AquiferError as error:
            options = "for this cluster, use --target and --target-command-config"
            raise extended(error, options) from error
        if ours.cluster_id != (await session.metadata.snapshot()).cluster_id:
            raise typer.BadParameter(
                "it leads to another cluster than --metadata", param_hint="--target"
            )
        if GROUPS not in link.skipped:
            await groups.read_source(theirs)
        with stages() as progress:
            results = await compare_topics(
                theirs, ours, names, last=last, copying=copying, progress=progress
            )
        of_groups = await groups.compare(theirs, ours)
        # A promoted topic's configs are this cluster's own.
        configs = await compare_configs(theirs, ours, sorted(copying.intersection(names)))
    for result in results:
        if result.lag and result.topic not in copying and not result.difference:
            result.difference = "the source has offsets that were not copied before the promotion"
    return _verdict(results, configs, of_groups, groups.count)


@command(app, "promote")
async def promote_topics(
    session: Session,
    name: LinkArgument,
    topics: TopicsArgument = None,
    *,
    force: Annotated[
        bool,
        typer.Option(
            "--force",
            help="Promote what has been copied, even without the source, and say what is missing.",
        ),
    ] = False,
    fence: Annotated[
        bool,
        typer.Option(
            "--fence", help="First deny writes to the topics at the source, with one ACL each."
        ),
    ] = False,
    source: SourceOption = None,
    command_config: LoginOption = None,
    wait_s: Annotated[
        float,
        typer.Option("--wait", parser=seconds, metavar="DURATION", help="Give up after this long."),
    ] = 60.0,
    yes: YesOption = False,
) -> Report:
    """Make topics writable here, once their source is quiet and everything has arrived. That cannot be undone.

    The topics are promoted together or not at all. Exit code 1 says what stood in the way.
    """
    if (source or command_config) and not fence:
        raise typer.BadParameter("--source and --command-config are only for --fence")
    found = await read_link(session.metadata, name, min(wait_s, session.options.timeout_s))
    before = link_status(found)
    names = chosen_topics(before, topics or ())
    if force and not yes:
        confirm(
            "Records that have not arrived are never copied. Promote anyway?", _table(before, names)
        )
    async with AsyncExitStack() as stack:
        fenced = None
        if fence:
            settings = source_settings(found.link, source, command_config)
            fenced = await stack.enter_async_context(
                connect_source(session, settings, before.source_cluster_id)
            )
        blockers = await promote(
            session.metadata,
            before,
            names,
            force=force,
            fenced=fenced,
            wait_s=wait_s,
            on_wait=_waiting(),
        )
    after = link_status(await read_link(session.metadata, name))
    wanted = set(names)
    rows = [asdict(row) for row in after.topics if row.topic in wanted]
    return Report(
        document={
            "ok": not blockers,
            "link": name,
            "topics": rows,
            "blockers": blockers,
            "not_copied": _not_copied(after),
        },
        body=stacked(
            _table(after, names), *(f"Not copied: {what}." for what in _not_copied(after))
        ),
        exit_code=int(bool(blockers)),
        errors=[f"not promoted: {blocker}" for blocker in blockers],
    )


@command(app, "delete")
async def delete(
    session: Session,
    name: LinkArgument,
    *,
    force: Annotated[
        bool,
        typer.Option("--force", help="Also delete copies that the source may no longer have."),
    ] = False,
    yes: YesOption = False,
) -> Report:
    """Delete a link, and the copies that it has not promoted. Promoted topics and the source stay as they are."""
    before = link_status(await read_link(session.metadata, name))
    if (copies := [row.topic for row in before.topics if row.state == "copying"]) and not yes:
        confirm(f"Delete {counted(len(copies), 'topic')} with the link?", _table(before, copies))
    deleted = list((await session.metadata.delete_link(name=name, force=force)).topics)
    return Report(
        document={"link": name, "deleted_topics": deleted},
        body=stacked(f"Deleted link {name}, and {counted(len(deleted), 'topic')} with it."),
    )


def _waiting() -> Callable[[Sequence[str]], None]:
    """Returns a function that now and then tells a terminal what a promotion waits for."""
    said_s = time.monotonic()

    def say(blockers: Sequence[str]) -> None:
        nonlocal said_s
        if sys.stderr.isatty() and time.monotonic() - said_s >= _SAY_WAITING_S:
            said_s = time.monotonic()
            print_aside(sentences([f"Waiting: {blocker}" for blocker in blockers[:3]]))

    return say


def _verdict(
    results: Sequence[Comparison],
    configs: Sequence[Mismatch],
    groups: Sequence[Mismatch],
    group_count: int,
) -> Report:
    differing = sum(bool(row.difference) for row in results)
    differing += sum(not row.is_expected for row in (*configs, *groups))
    offsets = counted(sum(row.end_offset - row.start_offset for row in results), "offset")
    verdict = f"Both sides are the same in {offsets} and {counted(max(0, group_count - len(groups)), 'group')}."
    if lag := sum(row.lag for row in results):
        verdict += f" The source has {counted(lag, 'more offset')}."
    partitions = list(map(asdict, results))
    config_rows = [{"topic": row.subject, "difference": row.difference} for row in configs]
    group_rows = [
        {"group": row.subject, "difference": row.difference, "expected": row.is_expected}
        for row in groups
    ]
    tables = [table("Compared", _COMPARED, partitions)]
    if config_rows:
        tables.append(table("Configs", (TOPIC, _DIFFERENCE), config_rows))
    if group_rows:
        columns = (Column(key="group", header="GROUP"), Column(key="expected", header="EXPECTED"))
        tables.append(table("Groups", (*columns, _DIFFERENCE), group_rows))
    return Report(
        document={
            "ok": not differing,
            "partitions": partitions,
            "configs": config_rows,
            "groups": group_rows,
        },
        body=stacked(
            *tables, f"Found {counted(differing, 'difference')}." if differing else verdict
        ),
        exit_code=int(bool(differing)),
    )


def _not_copied(link: LinkStatus) -> list[str]:
    return [*link.skipped, *link.not_copied]


def _kinds(text: str | None) -> list[str] | None:
    return (
        None
        if text is None
        else [kind for kind in text.replace(",", " ").split() if kind != "none"]
    )


def _table(link: LinkStatus, names: Sequence[str] | None = None) -> RenderableType:
    wanted = None if names is None else set(names)
    rows = [asdict(row) for row in link.topics if wanted is None or row.topic in wanted]
    return table(
        f"Link {link.name} from {link.source}" if link.name else "Without a link", _TOPICS, rows
    )


def _report(links: Sequence[LinkStatus]) -> Report:
    parts: list[RenderableType] = []
    for link in links:
        parts.append(_table(link))
        if link.name:
            rate = link.max_bytes_per_second
            scope = f" but not {shortened(link.excluded_topics)}" if link.excluded_topics else ""
            scope += f", and the groups that match {shortened(link.groups)}" if link.groups else ""
            scope += f", every {as_duration(link.delay_ms)}" if link.delay_ms else ""
            parts.append(
                f"It copies the topics that match {shortened(link.pattern)}{scope}{f', at up to {as_bytes(rate)}/s' if rate else ''}."
                f" Its manager has read {as_bytes(link.broker_bytes)} from brokers and {as_bytes(link.bucket_bytes)} from the bucket."
            )
        parts += (f"Not copied: {what}." for what in _not_copied(link))
        parts += finding_lines(link.findings)
    has_error = any(finding.is_error for link in links for finding in link.findings)
    return Report(
        document={
            "ok": not has_error,
            "links": [
                asdict(link) | {"findings": finding_documents(link.findings)} for link in links
            ],
        },
        body=stacked(*parts or ["Links: none"]),
        exit_code=int(has_error),
    )
