"""`aquifer link verify`."""

from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Annotated, Final

import typer
from aquifer_core.cluster_metadata._links import ACLS, GROUPS, QUOTAS, WITHHELD, LinkPatterns
from aquifer_core.errors import AquiferError

from aquifer_admin.commands.link.shared import (
    LAG,
    LinkArgument,
    LoginOption,
    SourceOption,
    TopicsArgument,
    app,
)
from aquifer_admin.kafka.cluster import connect
from aquifer_admin.kafka.failures import extended
from aquifer_admin.kafka.settings import ClientSettings
from aquifer_admin.links.access import compare_acls, compare_quotas
from aquifer_admin.links.companions import GroupComparison, Mismatch, compare_configs
from aquifer_admin.links.promotion import chosen_topics
from aquifer_admin.links.source import connect_source, source_settings
from aquifer_admin.links.status import link_status, read_copied_offsets, read_link
from aquifer_admin.links.verification import Comparison, compare_topics
from aquifer_admin.output.values import counted
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.columns import PARTITION, TOPIC
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.render import Column, Report, stacked, stages, table, with_notices
from aquifer_admin.terminal.units import bytes_per_second

_DIFFERENCE: Final = Column(key="difference", header="DIFFERENCE", wraps=True, bad=bool)
_COMPARED: Final = (
    TOPIC,
    PARTITION,
    Column(key="start_offset", header="FROM", justify="right"),
    Column(key="end_offset", header="UNTIL", justify="right"),
    LAG,
    _DIFFERENCE,
)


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
    rate: Annotated[
        int | None,
        typer.Option(
            "--rate",
            parser=bytes_per_second,
            metavar="RATE",
            help="Read the source at most this fast, such as 50MiB/s.",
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
            envvar="AQUIFER_ADMIN_COMMAND_CONFIG",
            metavar="FILE",
            help="The client properties for this cluster.",
        ),
    ] = None,
) -> Report:
    """Read both sides, and compare their records, configs, group offsets, ACLs and quotas; exit code 1 if they differ, or if something cannot be read.

    Records that have not arrived yet are no difference, and neither is a group that has read on here. A compacted topic must have the same latest record for each key.
    """
    found = await read_link(session.metadata, name)
    link, status = found.link, link_status(found)
    names = chosen_topics(status, topics or ())
    settings = source_settings(link, source, command_config)
    copying = {row.topic for row in status.topics if row.state == "copying"}
    groups = GroupComparison(
        names, LinkPatterns(link.topics, groups=link.groups).has_group, set(names) - copying
    )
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
            await groups.read_source(theirs, link.groups)
        with stages() as progress:
            results = await compare_topics(
                theirs,
                ours,
                names,
                last=last,
                copying=copying,
                bytes_per_second=rate or 0,
                progress=progress,
            )
        of_groups = await groups.compare(theirs, ours)
        # A promoted topic's configs and access are this cluster's own.
        copies, access = sorted(copying.intersection(names)), list[Mismatch]()
        configs = await compare_configs(theirs, ours, copies)
        if copies and GROUPS not in link.skipped:
            stale = await groups.find_stale(
                theirs, partial(read_copied_offsets, session.metadata, found)
            )
            of_groups += [
                row
                for row in stale
                if row.subject not in {one.subject for one in of_groups if not one.is_expected}
            ]
        withholds = any(note.startswith(WITHHELD) for note in status.not_copied)
        if copies and ACLS not in link.skipped:
            access += await compare_acls(theirs, ours, copies, withholds=withholds)
        if copies and QUOTAS not in link.skipped:
            access += await compare_quotas(theirs, ours, withholds=withholds)
    for result in results:
        if result.lag and result.topic not in copying and not result.difference:
            result.difference = "the source has offsets that were not copied before the promotion"
    report = _verdict(results, configs, of_groups, access, groups.count)
    return with_notices(
        report, [f"Not compared, because the link skips them: {kind}." for kind in link.skipped]
    )


def _verdict(
    results: Sequence[Comparison],
    configs: Sequence[Mismatch],
    groups: Sequence[Mismatch],
    access: Sequence[Mismatch],
    group_count: int,
) -> Report:
    differing = sum(bool(row.difference) for row in results)
    differing += sum(not row.is_expected for row in (*configs, *groups, *access))
    offsets = counted(sum(row.end_offset - row.start_offset for row in results), "offset")
    verdict = f"Both sides are the same in {offsets} and {counted(max(0, group_count - len(groups)), 'group')}."
    if lag := sum(row.lag for row in results):
        verdict += f" The source has {counted(lag, 'more offset')}."
    if expected := sum(row.is_expected for row in (*groups, *access)):
        verdict += f" That leaves out {counted(expected, 'expected difference')}."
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
    access_rows = [
        {"subject": row.subject, "difference": row.difference, "expected": row.is_expected}
        for row in access
    ]
    if access_rows:
        columns = (Column(key="subject", header="FOR"), Column(key="expected", header="EXPECTED"))
        tables.append(table("ACLs and quotas", (*columns, _DIFFERENCE), access_rows))
    return Report(
        document={
            "ok": not differing,
            "partitions": partitions,
            "configs": config_rows,
            "groups": group_rows,
            "access": access_rows,
        },
        body=stacked(
            *tables, f"Found {counted(differing, 'difference')}." if differing else verdict
        ),
        exit_code=int(bool(differing)),
    )
