"""`aquifer link create`, `alter` and `status`.

A link copies another cluster's topics. A copy is *withheld* from clients if the source protects the
topic with ACLs and brokers here have no authorizer.
"""

from collections.abc import Sequence
from dataclasses import asdict, replace
from typing import Annotated

import typer
from aquifer_core.cluster_metadata.links import SKIPPABLE
from aquifer_core.text.amounts import as_bytes, as_duration
from aquifer_core.text.escaping import shortened
from rich.console import RenderableType

from aquifer_admin.commands.link import shared
from aquifer_admin.links.definition import LinkOptions, alter_link, create_link
from aquifer_admin.links.status import (
    LinkStatus,
    is_checked,
    link_status,
    read_link,
    read_links,
    with_withheld,
    withheld_of,
)
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.findings import finding_documents, finding_lines
from aquifer_admin.terminal.render import Report, stacked, with_notices
from aquifer_admin.terminal.units import bytes_per_second, duration_ms

PatternOption = Annotated[
    list[str] | None,
    typer.Option(
        "--topics",
        metavar="PATTERN",
        help=(
            "A regular expression (RE2) for whole topic names; repeatable. A new link takes all "
            "topics by default, except those that begin with __."
        ),
    ),
]
ExcludeOption = Annotated[
    list[str] | None,
    typer.Option(
        "--exclude", metavar="PATTERN", help="Leave out the topics that match this; '' for none."
    ),
]
GroupsOption = Annotated[
    list[str] | None,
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
        help=(
            "How long new records are gathered for one segment. By default 30s, rising to 10m "
            "with the number of busy partitions."
        ),
    ),
]
SkipOption = Annotated[
    list[str] | None,
    typer.Option(
        "--skip",
        metavar="KIND[,...]",
        help=f"Do not copy these: {', '.join(SKIPPABLE)}; or `none`.",
    ),
]
SharedAccessOption = Annotated[
    bool | None,
    typer.Option(
        "--shared-access/--no-shared-access",
        help="Also copy the ACLs and quotas that affect the clients of other topics here, such as one for every group.",
    ),
]


@command(shared.app, "create")
async def create(
    session: Session,
    name: shared.LinkArgument,
    *,
    source: shared.SourceOption = None,
    command_config: shared.LoginOption = None,
    topics: PatternOption = None,
    exclude: ExcludeOption = None,
    groups: GroupsOption = None,
    rate: RateOption = None,
    delay_ms: DelayOption = None,
    skip: SkipOption = None,
    shared_access: SharedAccessOption = None,
) -> Report:
    """Start copying topics with their offsets, configs, group offsets, ACLs and quotas. The copies
    are read-only until they are promoted.

    The link only reads the source. Its login is stored encrypted. Brokers without an authorizer
    serve no topic that the source protects with ACLs.
    """
    await session.metadata.snapshot()  # refuses a read replica
    options = LinkOptions(
        source,
        command_config,
        _any_pattern(topics),
        _any_pattern(exclude),
        _any_pattern(groups),
        rate,
        delay_ms,
        _skipped_kinds(skip),
        shared_access,
    )
    await create_link(session, name, options)
    found = await read_link(session.metadata, name, session.options.timeout_s, is_checked)
    notices = (
        []
        if found.HasField("report")
        else ["No manager has reported on the link yet. If that lasts, see `aquifer status`."]
    )
    # A withheld topic is only a notice: copying can go on while the brokers get an authorizer.
    withheld = withheld_of(
        await session.metadata.snapshot(), (topic.name for topic in found.topics)
    )
    notices += (f"The link was created, but {finding.text}." for finding in withheld)
    return with_notices(_report([link_status(found)]), notices)


@command(shared.app, "alter")
async def alter(
    session: Session,
    name: shared.LinkArgument,
    *,
    source: shared.SourceOption = None,
    command_config: shared.LoginOption = None,
    topics: PatternOption = None,
    exclude: ExcludeOption = None,
    groups: GroupsOption = None,
    rate: RateOption = None,
    delay_ms: DelayOption = None,
    skip: SkipOption = None,
    shared_access: SharedAccessOption = None,
) -> Report:
    """Change a link's options, or its login. Topics that it already copies stay."""
    options = LinkOptions(
        source,
        command_config,
        _any_pattern(topics),
        _any_pattern(exclude),
        _any_pattern(groups),
        rate,
        delay_ms,
        _skipped_kinds(skip),
        shared_access,
    )
    if all(value is None for value in options):
        raise typer.BadParameter("give an option to change, such as --rate")
    await alter_link(session, name, options)
    # The findings and the checklist are left out, because they still refer to the old definition.
    return _report(
        [replace(link_status(await read_link(session.metadata, name)), findings=(), checklist=None)]
    )


@command(shared.app, "list", hidden=True)
@command(shared.app, "status")
async def status(
    session: Session,
    name: Annotated[
        str | None, typer.Argument(metavar="[LINK]", help="Default: all links.")
    ] = None,
) -> Report:
    """Show how far each topic has got, what is not copied, and what stands in the way of a
    promotion; exit code 1 if a finding is an error.
    """
    snapshot = await session.metadata.snapshot()  # refuses a read replica
    links = (
        await read_links(session.metadata)
        if name is None
        else [link_status(await read_link(session.metadata, name))]
    )
    return _report([with_withheld(link, snapshot) for link in links])


def _any_pattern(patterns: Sequence[str] | None) -> str | None:
    """Joins regular expressions into one that matches any of them; None if there are none."""
    return "|".join(patterns) if patterns else None


def _skipped_kinds(given: Sequence[str] | None) -> list[str] | None:
    """Parses `--skip`. Returns None if it was not given, and an empty list for `none`."""
    return [kind for kind in shared.words(given) if kind != "none"] if given else None


def _description(link: LinkStatus) -> str:
    """Says what a link copies, how often and how fast, and how much it has read."""
    scope = f" but not {shortened(link.excluded_topics)}" if link.excluded_topics else ""
    if link.groups:
        scope += f", and the groups that match {shortened(link.groups)}"
    if link.delay_ms:
        scope += f", every {as_duration(link.delay_ms)}"
    if link.max_bytes_per_second:
        scope += f", at up to {as_bytes(link.max_bytes_per_second)}/s"
    return (
        "It copies the topics that match "
        f"{shortened(link.pattern)}{scope}. "
        f"Its manager has read {as_bytes(link.broker_bytes)} from brokers and "
        f"{as_bytes(link.bucket_bytes)} from the bucket."
    )


def _report(links: Sequence[LinkStatus]) -> Report:
    """Shows each link's topics, scope, checklist and findings. Exits with 1 if a finding is an error."""
    parts: list[RenderableType] = []
    for link in links:
        parts.append(shared.topics_table(link))
        if link.name:  # The entry without a name has the copies that belong to no link.
            parts.append(_description(link))
        parts += shared.omissions(link)
        if link.checklist is not None:
            parts.append(shared.checklist_table(link.checklist))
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
