"""`aquifer link verify`: compares a link's topics in this cluster with those at its source.

A partition's *due* offset is the offset up to which this cluster should have the source's records.
An *expected* difference is shown, but does not fail the command.
"""

from collections.abc import Collection, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Annotated, Final

import typer
from aquifer_client.kafka.router import Results
from aquifer_core.cluster_metadata.links import ACLS, GROUPS, QUOTAS, Check, LinkPatterns, named
from aquifer_core.errors import AquiferError, PreconditionError, UnavailableError

from aquifer_admin.commands.link import shared
from aquifer_admin.kafka.cluster import KafkaCluster, PartitionKey, connect
from aquifer_admin.kafka.failures import extended
from aquifer_admin.kafka.settings import ClientSettings
from aquifer_admin.links.access import compare_acls, compare_quotas
from aquifer_admin.links.batches import keep_to_quotas
from aquifer_admin.links.companions import GroupComparison, Mismatch, compare_configs
from aquifer_admin.links.promotion import Promoter, chosen_topics
from aquifer_admin.links.source import connect_source, source_settings
from aquifer_admin.links.status import (
    LinkStatus,
    OpenItem,
    link_status,
    read_copied_offsets,
    read_link,
    withheld_of,
)
from aquifer_admin.links.verification import PURGED, Comparison, compare_topics, list_ends
from aquifer_admin.output.values import counted
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.columns import PARTITION, TOPIC
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.render import Column, Report, stacked, stages, table, with_notices
from aquifer_admin.terminal.units import bytes_per_second

_LACKING: Final = (Check.TOPICS, Check.CONFIGS, Check.SETTINGS)
"""The kinds of item about what the source has and this cluster lacks, and which no comparison here covers."""
_CATCH_UP_TIMEOUTS: Final = 6
"""The copies get this many times --timeout to catch up."""
_DIFFERENCE: Final = Column(key="difference", header="DIFFERENCE", wraps=True, bad=bool)
_COMPARED: Final = (
    TOPIC,
    PARTITION,
    Column(key="start_offset", header="FROM", justify="right"),
    Column(key="end_offset", header="UNTIL", justify="right"),
    shared.LAG,
    _DIFFERENCE,
)


@command(shared.app, "verify")
async def verify(
    session: Session,
    name: shared.LinkArgument,
    topics: shared.TopicsArgument = None,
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
    source: shared.SourceOption = None,
    command_config: shared.LoginOption = None,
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
    """Read both sides, and compare their records, configs, group offsets, ACLs and quotas; exit
    code 1 if this cluster lacks something, or if something cannot be read.

    It first lets the copies catch up. Later records are no difference, and neither is a group that
    has read on here. A compacted topic must have the same latest record for each key.
    """
    found = await read_link(session.metadata, name)
    link, status = found.link, link_status(found)
    names = chosen_topics(status, topics or ())
    settings = source_settings(link, source, command_config)
    snapshot = await session.metadata.snapshot()
    if withheld := withheld_of(snapshot, names):
        raise PreconditionError(f"nothing can be compared: {withheld[0].text}")
    copying = {row.topic for row in status.topics if row.state == "copying"}
    groups = GroupComparison(names, LinkPatterns(link.topics, groups=link.groups).has_group)
    async with AsyncExitStack() as stack:
        source_cluster = await stack.enter_async_context(
            connect_source(session, settings, link.source_cluster_id)
        )
        try:
            target_settings = ClientSettings.read(target, target_config, option="--target")
            this_cluster = await stack.enter_async_context(connect(session, target_settings))
        except AquiferError as error:
            options = "for this cluster, use --target and --target-command-config"
            raise extended(error, options) from error
        if this_cluster.cluster_id != snapshot.cluster_id:
            raise typer.BadParameter(
                "it leads to another cluster than --metadata", param_hint="--target"
            )
        # From here on, requests wait while a broker throttles this client.
        keep_to_quotas(source_cluster)
        keep_to_quotas(this_cluster)
        if GROUPS not in link.skipped:
            await groups.read_source(source_cluster, link.groups)
        copies, promoted = sorted(copying.intersection(names)), set(names) - copying
        # A copy should reach the source's last stable offset, because the link stops at open
        # transactions. A promoted topic gets no more records, and should have the whole log.
        due = await list_ends(source_cluster, copies, committed=True)
        await _await_copies(session, status, this_cluster, due)
        due |= await list_ends(source_cluster, promoted, committed=False)
        with stages() as progress:
            results = await compare_topics(
                source_cluster,
                this_cluster,
                names,
                last=last,
                copying=copying,
                due=due,
                bytes_per_second=rate or 0,
                progress=progress,
            )
        group_mismatches = await groups.compare(source_cluster, this_cluster)
        configs = await compare_configs(source_cluster, this_cluster, names)
        if copies and GROUPS not in link.skipped:
            # A stale group has an offset that the link once copied, and that the source has lost
            # or deleted since. A group that already fails the comparison is not reported twice.
            stale = await groups.find_stale(
                source_cluster, partial(read_copied_offsets, session.metadata, found)
            )
            failed_groups = {row.subject for row in group_mismatches if not row.is_expected}
            group_mismatches += [row for row in stale if row.subject not in failed_groups]
        access: list[Mismatch] = []
        if ACLS not in link.skipped:
            access += await compare_acls(
                source_cluster, this_cluster, names, {*promoted, *status.fenced}
            )
        if QUOTAS not in link.skipped:
            access += await compare_quotas(source_cluster, this_cluster)
    status = link_status(await read_link(session.metadata, name))
    # The checklist covers all copies of the link together, so it does not apply to only some.
    checklist = status.checklist if copying.issubset(names) else None
    not_compared = _not_compared(
        list(link.skipped), status, promoted, last=last, has_checklist=checklist is not None
    )
    open_items = [item for item in checklist or () if item.kind in _LACKING]
    report = _verdict(
        results,
        configs,
        group_mismatches,
        access,
        groups.count,
        items=open_items,
        skipped=not_compared,
    )
    return with_notices(report, [f"Not compared: {what}." for what in not_compared])


def _not_compared(
    skipped_kinds: Sequence[str],
    status: LinkStatus,
    promoted: Collection[str],
    *,
    last: int | None,
    has_checklist: bool,
) -> list[str]:
    """Returns a phrase for each thing that the comparison has left out.

    `skipped_kinds` are the link's `--skip` values, `promoted` has the compared topics that are
    promoted, and `last` is the value of `--last`.
    """
    phrases = [f"{kind}, because the link skips them" for kind in skipped_kinds]
    phrases += status.not_checked
    phrases += named(
        "what Kafka Streams has purged here of",
        [topic for topic in promoted if topic.endswith(PURGED)],
    )
    if last is not None:
        phrases.append(f"all but the last {counted(last, 'offset')} of each partition")
    if not has_checklist:
        phrases.append(
            "settings and the clients' other topics, which the checklist has only for all copies of a link together"
        )
    return phrases


async def _await_copies(
    session: Session,
    status: LinkStatus,
    this_cluster: KafkaCluster,
    due: Mapping[PartitionKey, int],
) -> None:
    """Waits, for a limited time, until `this_cluster` has each partition up to its `due` offset.

    It first asks the link to catch up without pauses. A login with the viewer role may not ask for
    that, and just waits for the link's next segments.
    """

    async def check_topics(_: object = None) -> Results[str, None]:
        """Maps each topic to None if it has caught up, or else to an error that causes a retry.

        `retrying` passes the topics that still fail. They are ignored, and all topics are checked.
        """
        ends = await list_ends(this_cluster, {name for name, _ in due}, committed=True)
        topics_behind = {
            name for (name, number), offset in due.items() if ends.get((name, number), 0) < offset
        }
        return {
            name: UnavailableError("behind") if name in topics_behind else None for name, _ in due
        }

    errors_by_topic = await check_topics()
    names = sorted(name for name, error in errors_by_topic.items() if error)
    if names:
        timeout_s = session.options.timeout_s
        promoter = Promoter(
            session.metadata,
            status,
            names,
            wait_s=_CATCH_UP_TIMEOUTS * timeout_s,
            timeout_s=timeout_s,
        )
        with suppress(AquiferError):
            await promoter.catch_up()
        await this_cluster.retrying(names, check_topics)


def _verdict(
    results: Sequence[Comparison],
    configs: Sequence[Mismatch],
    groups: Sequence[Mismatch],
    access: Sequence[Mismatch],
    group_count: int,
    *,
    items: Sequence[OpenItem],
    skipped: Sequence[str],
) -> Report:
    """Reports the differences between the two clusters. Exits with 1 if any is not expected.

    Args:
        results: the comparison of each partition's records.
        access: the mismatches of ACLs and quotas.
        group_count: how many groups were compared.
        items: open items of the link's checklist, each of which counts as a difference.
        skipped: what was not compared.
    """
    difference_count = len(items) + sum(bool(row.difference) for row in results)
    difference_count += sum(not row.is_expected for row in (*configs, *groups, *access))
    offsets = counted(sum(row.end_offset - row.start_offset for row in results), "offset")
    equal_group_count = max(0, group_count - len(groups))
    verdict = f"Both sides are the same in {offsets} and {counted(equal_group_count, 'group')}."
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
    if items:
        tables.append(shared.checklist_table(items))
    return Report(
        document={
            "ok": not difference_count,
            "partitions": partitions,
            "configs": config_rows,
            "groups": group_rows,
            "access": access_rows,
            "checklist": list(map(asdict, items)),
            "not_compared": list(skipped),
        },
        body=stacked(
            *tables,
            f"Found {counted(difference_count, 'difference')}." if difference_count else verdict,
        ),
        exit_code=int(bool(difference_count)),
    )
