"""`aquifer groups`: list and describe classic, consumer and share groups, and reset or copy their offsets."""

from collections.abc import Iterable, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Final

import typer
from aquifer_client.kafka.reads import EARLIEST, LATEST
from aquifer_core.errors import AquiferError
from rich.console import RenderableType

from aquifer_admin.kafka import resets
from aquifer_admin.kafka.cluster import PartitionKey, by_topic, connect
from aquifer_admin.kafka.failures import whole
from aquifer_admin.kafka.group_copy import plan_copy
from aquifer_admin.kafka.groups import (
    Group,
    Member,
    PartitionLag,
    measure_lag,
    read_all_groups,
    read_groups,
    total_lag,
)
from aquifer_admin.kafka.settings import ClientSettings
from aquifer_admin.output.documents import Document
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.bounds import MAX_INT32, MAX_INT64
from aquifer_admin.terminal.columns import PARTITION
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.kafka_options import at_most_one
from aquifer_admin.terminal.kafka_settings import admin_settings
from aquifer_admin.terminal.moments import moment_ms
from aquifer_admin.terminal.render import Column, Report, stacked, stages, table

app = typer.Typer(
    help="List and describe groups, and reset or copy their offsets.", no_args_is_help=True
)

_ERRORS_SHOWN: Final = 10

_GROUP: Final = (
    Column(key="group", header="GROUP", wraps=True),
    Column(key="type", header="TYPE"),
    Column(key="state", header="STATE"),
    Column(key="member_count", header="MEMBERS", justify="right"),
    Column(key="lag", header="LAG", justify="right"),
    Column(key="topics", header="TOPICS", wraps=True),
)
_PLACE: Final = (
    Column(key="topic", header="TOPIC", wraps=True),
    PARTITION,
    Column(key="offset", header="OFFSET", justify="right"),
)
_LOG: Final = (
    Column(key="log_start_offset", header="LOG START", justify="right"),
    Column(key="log_end_offset", header="LOG END", justify="right"),
)
_LAG: Final = (
    *_PLACE,
    *_LOG,
    Column(key="lag", header="LAG", justify="right"),
    Column(key="clients", header="CLIENT", wraps=True),
)
_MEMBER: Final = (
    Column(key="client_id", header="CLIENT", wraps=True),
    Column(key="host", header="HOST", wraps=True),
    Column(key="member_id", header="MEMBER ID", wraps=True),
    Column(key="partition_count", header="PARTITIONS", justify="right"),
)
_RESET: Final = (*_PLACE, Column(key="new_offset", header="NEW OFFSET", justify="right"), *_LOG)

GroupArgument = Annotated[str, typer.Argument(metavar="GROUP", help="The group id.")]
_Topics = Annotated[
    list[str] | None,
    typer.Option(help="Repeatable. Default: the topics in which the group has offsets."),
]
_Apply = Annotated[bool, typer.Option("--apply", help="Change the offsets.")]
_DryRun = Annotated[bool, typer.Option("--dry-run", help="Only show the new offsets; the default.")]


@command(app, "list", talks_kafka=True)
async def list_groups(
    session: Session,
    *,
    topic: Annotated[
        str | None, typer.Option(help="Only groups that read this topic, and their lag in it.")
    ] = None,
) -> Report:
    """List classic, consumer and share groups with their lag. Exits with 1 if a lag cannot be read."""
    async with connect(session, admin_settings(session)) as cluster:
        if topic is not None:
            await cluster.topic(topic)
        with stages() as progress:
            groups, failures = await read_all_groups(cluster, progress)
            lags = await measure_lag(cluster, groups, topic)
    rows = [
        _summary(group, lags[group.group_id])
        for group in groups
        if topic is None or lags[group.group_id]
    ]
    errors = _messages(
        [*failures, *(lag.error for group_lags in lags.values() for lag in group_lags)]
    )
    return _report({"groups": rows}, table("Groups", _GROUP, rows), errors)


@command(app, "describe", talks_kafka=True)
async def describe_group(session: Session, group_id: GroupArgument) -> Report:
    """Show a group's members, offsets and lag. Exits with 1 if a lag cannot be read."""
    async with connect(session, admin_settings(session)) as cluster:
        group = whole(await read_groups(cluster, [group_id]))[group_id]
        lags = (await measure_lag(cluster, [group]))[group_id]
    members_by_partition: dict[PartitionKey, list[Member]] = {}
    for member in group.members or ():
        for key in member.partitions:
            members_by_partition.setdefault(key, []).append(member)
    rows = [
        _partition(lag, members_by_partition.get((lag.topic, lag.partition), [])) for lag in lags
    ]
    members = [_member(member) for member in group.members or ()]
    summary = _summary(group, lags)
    parts = [table("Group", _GROUP, [summary]), table("Partitions", _LAG, rows)]
    if members:
        parts.append(table("Members", _MEMBER, members))
    if any(lag.offset is not None and lag.offset < (lag.log_start_offset or 0) for lag in lags):
        parts.append(
            "An offset is below its log start: records were deleted before they were read."
        )
    document = summary | {"partitions": rows, "members": members}
    return _report(document, stacked(*parts), _messages(lag.error for lag in lags))


@command(app, "reset", talks_kafka=True)
async def reset_group(
    session: Session,
    group_id: GroupArgument,
    *,
    topic: _Topics = None,
    partition: Annotated[
        list[int] | None, typer.Option(min=0, max=MAX_INT32, help="Repeatable. Default: all.")
    ] = None,
    to_earliest: Annotated[bool, typer.Option("--to-earliest", help="To the log start.")] = False,
    to_latest: Annotated[bool, typer.Option("--to-latest", help="To the log end.")] = False,
    to_offset: Annotated[
        int | None, typer.Option(min=0, max=MAX_INT64, metavar="N", help="To this offset.")
    ] = None,
    to_time: Annotated[
        str | None,
        typer.Option(
            "--to-time",
            "--to-datetime",
            metavar="TIME",
            help="To the first record since a time: 2027-03-01T12:00:00Z, or 2h ago.",
        ),
    ] = None,
    shift_by: Annotated[
        int | None, typer.Option(metavar="N", help="Forward by N offsets, or back if negative.")
    ] = None,
    create: Annotated[
        resets.NewGroup | None, typer.Option(help="Create the group if it does not exist.")
    ] = None,
    write: _Apply = False,
    dry_run: _DryRun = False,
) -> Report:
    """Move the offsets of a group that has no members. Nothing changes without --apply."""
    at_most_one({"--apply": write, "--dry-run": dry_run})
    targets = {
        "--to-earliest": to_earliest,
        "--to-latest": to_latest,
        "--to-offset": to_offset,
        "--to-time": to_time,
        "--shift-by": shift_by,
    }
    if not at_most_one(targets):
        raise typer.BadParameter(f"give one of {', '.join(targets)}")
    timestamp_ms: int | None = None
    if to_time is not None:
        timestamp_ms = max(0, moment_ms(to_time))  # A negative value would be a special timestamp.
    elif to_earliest:
        timestamp_ms = EARLIEST
    elif to_latest:
        timestamp_ms = LATEST
    target = resets.Target(timestamp_ms=timestamp_ms, offset=to_offset, shift=shift_by)
    async with connect(session, admin_settings(session)) as cluster:
        group = await resets.group_to_reset(cluster, group_id, create)
        keys = await resets.partitions_to_reset(cluster, group, topic, partition)
        plan = await resets.plan_reset(cluster, group, keys, target)
        if write:
            await resets.apply_reset(cluster, group, plan)
    return _reset_report(group, plan, written=write)


@command(app, "copy", talks_kafka=True)
async def copy_group(
    session: Session,
    group_id: GroupArgument,
    *,
    to: Annotated[
        str, typer.Option(metavar="HOST:PORT[,...]", help="Brokers of the replica's source.")
    ],
    to_command_config: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="The login at the source. Default: that at the replica."),
    ] = None,
    topic: _Topics = None,
    rewind: Annotated[
        bool,
        typer.Option("--rewind", help="Also move offsets back that are further at the source."),
    ] = False,
    write: _Apply = False,
    dry_run: _DryRun = False,
) -> Report:
    """Copy a stopped group's offsets from a read replica to its source. Nothing changes without --apply."""
    at_most_one({"--apply": write, "--dry-run": dry_run})
    replica_settings, given = admin_settings(session), session.options.kafka
    source_settings = (
        ClientSettings.read(to, to_command_config, None)
        if to_command_config
        else ClientSettings.read(to, given.command_config, given.properties)
    )
    async with (
        connect(session, replica_settings) as replica,
        connect(session, source_settings) as source,
    ):
        plan = await plan_copy(replica, source, group_id, topics=topic, rewind=rewind)
        if write:
            await plan.apply(source)
    rows: list[Document] = list(map(asdict, plan.offsets))
    parts = [table("Copied" if write else "Dry run; nothing changes without --apply", _RESET, rows)]
    if not all(offset.is_committed for offset in plan.offsets):
        parts.append("A partition in which the group has no offset gets its log start.")
    document: Document = {"group": group_id, "applied": write, "partitions": rows}
    return Report(document=document, body=stacked(*parts))


def _reset_report(group: Group, plan: Sequence[resets.Reset], *, written: bool) -> Report:
    """Reports a group's new offsets. `written` is false for a dry run."""
    rows: list[Document] = [asdict(reset) for reset in plan]
    title = "Reset" if written else "Dry run; nothing changes without --apply"
    parts = [table(title, _RESET, rows)]
    if any(reset.is_clamped for reset in plan):
        parts.append("An offset outside the log is replaced by the log's start or end.")
    if group.is_active:
        parts.append("The group has members. Stop them before you apply the reset.")
    document: Document = {
        "group": group.group_id,
        "type": group.kind,
        "state": group.state,
        "applied": written,
        "partitions": rows,
    }
    return Report(document=document, body=stacked(*parts))


def _summary(group: Group, lags: Sequence[PartitionLag]) -> Document:
    return {
        "group": group.group_id,
        "type": group.kind,
        "state": group.state,
        "member_count": None if group.members is None else len(group.members),
        "lag": total_lag(lags),
        "topics": sorted({lag.topic for lag in lags}),
    }


def _partition(lag: PartitionLag, holders: Sequence[Member]) -> Document:
    """Returns the row of one of a group's partitions. `holders` are the members assigned to it."""
    return {
        "topic": lag.topic,
        "partition": lag.partition,
        "offset": lag.offset,
        "log_start_offset": lag.log_start_offset,
        "log_end_offset": lag.log_end_offset,
        "lag": lag.lag,
        "clients": sorted({holder.client_id for holder in holders}),
        "member_ids": [holder.member_id for holder in holders],
    }


def _member(member: Member) -> Document:
    return {
        "member_id": member.member_id,
        "instance_id": member.instance_id,
        "client_id": member.client_id,
        "host": member.host,
        "partition_count": len(member.partitions),
        "partitions": by_topic(member.partitions),
    }


def _messages(errors: Iterable[AquiferError | None]) -> list[str]:
    """Returns the distinct messages of the errors, in order."""
    return list(dict.fromkeys(error.message for error in errors if error))


def _report(document: Document, body: RenderableType, errors: list[str]) -> Report:
    """Builds a report that exits with 1 if there are errors. Only its JSON lists all of many errors."""
    shown = errors[:_ERRORS_SHOWN]
    if more := len(errors) - len(shown):
        shown.append(f"{more:,} more errors; --json has all")
    return Report(
        document=document | {"errors": errors}, body=body, errors=shown, exit_code=int(bool(errors))
    )
