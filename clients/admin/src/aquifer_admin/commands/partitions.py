"""`aquifer partitions`: offsets, lag and tiering tasks of partitions."""

from contextlib import suppress
from enum import StrEnum
from typing import Annotated

import typer
from aquifer_core.errors import AquiferError
from aquifer_core.text.amounts import as_bytes, as_duration

from aquifer_admin.cluster.lookup import find_topic, partitions_of
from aquifer_admin.cluster.managed import ManagedPartition, read_partitions, run_manager_task
from aquifer_admin.commands import pauses
from aquifer_admin.output import documents
from aquifer_admin.output.documents import Document
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.bounds import MAX_INT32
from aquifer_admin.terminal.columns import END, PARTITION, SEGMENT_ID, SIZE, START, TOPIC, TOPIC_ID
from aquifer_admin.terminal.command import TopicIdOption, command
from aquifer_admin.terminal.kafka_options import TopicArgument
from aquifer_admin.terminal.render import Column, Report, details, stacked, table, with_notices
from aquifer_admin.terminal.units import seconds
from aquifer_admin.views.lookup import find_view, read_clusters

app = typer.Typer(help="Tiering of partitions: offsets, lag, tasks.", no_args_is_help=True)

_OFFSETS = (
    Column(key="log_start_offset", header="LOG START", justify="right"),
    Column(key="local_log_start_offset", header="LOCAL START", justify="right"),
    Column(key="highest_remote_offset", header="HIGHEST REMOTE", justify="right"),
    Column(key="last_stable_offset", header="LAST STABLE", justify="right"),
    Column(key="log_end_offset", header="LOG END", justify="right"),
)
_LAG = (
    Column(key="copy_lag_bytes", header="LAG", show=as_bytes, justify="right"),
    Column(key="copy_lag_segments", header="SEGMENTS", justify="right"),
    Column(key="copy_lag_ms", header="AGE", show=as_duration, justify="right"),
)
_NEXT_RUN = Column(key="next_run_in_ms", header="NEXT RUN", show=as_duration, justify="right")
_PARTITION = (
    TOPIC,
    PARTITION,
    Column(key="leader_broker_id", header="LEADER", justify="right"),
    Column(key="leader_epoch", header="EPOCH", justify="right"),
    *_OFFSETS,
    *_LAG,
    Column(key="paused", header="PAUSED", bad=bool),
    _NEXT_RUN,
    Column(key="last_error_reason", header="LAST ERROR", bad=bool),
)
_LISTED = tuple(
    column
    for column in _PARTITION
    if column.key not in ("leader_epoch", "last_stable_offset", "next_run_in_ms")
)
_DESCRIBED = (
    *_PARTITION,
    Column(key="last_error", header="ERROR TEXT", wraps=True),
    TOPIC_ID,
    Column(key="manager", header="MANAGER"),
    Column(key="leader", header="MANAGES LEADER"),
    Column(key="copied_segments", header="COPIED SEGMENTS"),
    Column(key="copied_bytes", header="COPIED BYTES", show=as_bytes),
    Column(key="deleted_segments", header="DELETED SEGMENTS"),
)
_CLUSTER = Column(key="cluster_id", header="KAFKA CLUSTER")
_OF_KAFKA = (*(column for column in _DESCRIBED if column.key != "leader"), _CLUSTER)
_TASK = (
    Column(key="task", header="TASK"),
    Column(key="running", header="RUNNING"),
    _NEXT_RUN,
    Column(key="since_success_ms", header="SINCE SUCCESS", show=as_duration, justify="right"),
    Column(key="runs", header="RUNS", justify="right"),
    Column(key="consecutive_failures", header="FAILURES", justify="right", bad=bool),
    Column(key="last_error_reason", header="LAST ERROR", bad=bool),
    Column(key="last_error", header="TEXT", wraps=True),
)
_ACTION = (
    Column(key="action", header="ACTION"),
    Column(key="reason", header="REASON"),
    SEGMENT_ID,
    START,
    END,
    SIZE,
)

# A run copies or reads whole segments before it responds.
_RUN_TIMEOUT_S = 600.0


class TaskChoice(StrEnum):
    """Tasks that can be run by hand."""

    COPY = "copy"
    EXPIRATION = "expiration"
    FOLLOWER = "follower"
    SCRUB = "scrub"
    REWRITE = "rewrite"


PartitionArgument = Annotated[int, typer.Argument(metavar="PARTITION", min=0, max=MAX_INT32)]


@command(app, "list", asks_kafka=True)
async def list_partitions(
    session: Session,
    topic: Annotated[str | None, typer.Option("--topic", help="Only this topic.")] = None,
) -> Report:
    """List the tiered partitions with their offsets and lag."""
    try:
        clusters = await read_clusters(session, topic or None)
    except AquiferError as error:
        # The managers can list their partitions even while the metadata service is down.
        with suppress(AquiferError):
            return _listing([_row(state) for state in await read_partitions(session, topic or "")])
        raise error from None
    rows = [
        _row(state, view.kafka_cluster_id)
        for view in clusters.views
        for state in await view.tiering_states(topic or "")
    ]
    return with_notices(_listing(rows), clusters.apache.failure_notices)


def _listing(rows: list[Document]) -> Report:
    clusters = {row.get("cluster_id") for row in rows}
    columns = (*_LISTED, _CLUSTER) if len(clusters) > 1 else _LISTED
    shown = [{"cluster_id": None} | row for row in rows]
    return Report(document={"partitions": rows}, body=table("Partitions", columns, shown))


def _row(partition: ManagedPartition, kafka_cluster_id: str | None = None) -> Document:
    """Returns a partition's row, with None in each field that Apache Kafka has not reported."""
    row = documents.partition_state(partition.state, partition.manager)
    is_apache_kafka = not partition.manager
    if is_apache_kafka:
        for task in row["tasks"]:
            task.update(running=None, next_run_in_ms=None, runs=None)
    return row | documents.kafka_fields(kafka_cluster_id) | dict.fromkeys(partition.unknown)


@command(app, "describe", asks_kafka=True)
async def describe(
    session: Session,
    topic: TopicArgument,
    partition: PartitionArgument,
    topic_id: TopicIdOption = None,
) -> Report:
    """Show one partition with its tasks."""
    found, view, clusters = await find_view(session, topic, topic_id)
    [where] = partitions_of(found, partition)
    row = _row(await view.tiering_state(where), view.kafka_cluster_id)
    columns, title = list(_DESCRIBED), "Tasks"
    if view.kafka_cluster_id is not None:
        # For Apache Kafka, only the reported fields and the failing tasks are known.
        columns = [column for column in _OF_KAFKA if row[column.key] is not None]
        title = "Failing tasks"
    body = stacked(
        details("Partition", columns, row),
        *([table("Paused", pauses.PAUSE_COLUMNS, row["pauses"])] if row["pauses"] else []),
        table(title, _TASK, row["tasks"]),
    )
    report = Report(document={"partition": row}, body=body)
    return with_notices(report, clusters.apache.failure_notices)


@command(
    app,
    "run-task",
    kafka_tool="remote.log.manager.task.interval.ms, since Kafka runs its tasks itself",
)
async def run_task(
    session: Session,
    topic: TopicArgument,
    partition: PartitionArgument,
    task: Annotated[TaskChoice, typer.Argument(help="Task to run.")],
    *,
    topic_id: TopicIdOption = None,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show what would be done (expiration, scrub).")
    ] = False,
    run_timeout: Annotated[
        float,
        typer.Option(
            parser=seconds, metavar="DURATION", help="Time limit of the run, such as 30m."
        ),
    ] = _RUN_TIMEOUT_S,
) -> Report:
    """Run a task of a partition now and wait for it."""
    [where] = partitions_of(await find_topic(session.metadata, topic, topic_id), partition)
    actions = await run_manager_task(session, where, task.name, run_timeout, dry_run=dry_run)
    rows = list(map(documents.task_action, actions))
    document = {
        "topic": topic,
        "partition": partition,
        "task": task.value,
        "dry_run": dry_run,
        "actions": rows,
    }
    title = f"{'Would be done' if dry_run else 'Done'} by {task.value} of {topic}-{partition}"
    return Report(document=document, body=table(title, _ACTION, rows))


pauses.add_to(app)
