"""`aquifer partitions`: offsets, lag and tiering tasks of partitions."""

from contextlib import suppress
from enum import StrEnum
from typing import Annotated

import typer
from aquifer.manager.v1 import remote_log_manager_service_pb2 as manager_pb2
from aquifer_core.errors import AquiferError
from aquifer_core.text.amounts import as_bytes, as_duration

from aquifer_admin.apache.lookup import find_apache_topic, logs_of
from aquifer_admin.apache.reader import read_apache
from aquifer_admin.apache.states import state_of, tiered_logs
from aquifer_admin.apache.view import ApacheLog, ApacheTopic
from aquifer_admin.cluster.lookup import find_partition, has_broker_nodes, in_parallel
from aquifer_admin.cluster.managed import find_manager, read_partitions
from aquifer_admin.commands import pauses
from aquifer_admin.health.processes import probe_service
from aquifer_admin.output import documents
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.bounds import MAX_INT32
from aquifer_admin.terminal.command import TopicIdOption, command
from aquifer_admin.terminal.render import Column, Report, details, stacked, table, with_notices
from aquifer_admin.terminal.units import seconds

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
    Column(key="topic", header="TOPIC"),
    Column(key="partition", header="PARTITION", justify="right"),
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
    Column(key="topic_id", header="TOPIC ID"),
    Column(key="manager", header="MANAGER"),
    Column(key="leader", header="MANAGES LEADER"),
    Column(key="copied_segments", header="COPIED SEGMENTS"),
    Column(key="copied_bytes", header="COPIED BYTES", show=as_bytes),
    Column(key="deleted_segments", header="DELETED SEGMENTS"),
)
_CLUSTER = Column(key="cluster_id", header="KAFKA CLUSTER")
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
    Column(key="segment_id", header="SEGMENT ID"),
    Column(key="start_offset", header="START", justify="right"),
    Column(key="end_offset", header="END", justify="right"),
    Column(key="size_bytes", header="SIZE", show=as_bytes, justify="right"),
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


TopicArgument = Annotated[str, typer.Argument(metavar="TOPIC", help="Name of the topic.")]
PartitionArgument = Annotated[int, typer.Argument(metavar="PARTITION", min=0, max=MAX_INT32)]


@command(app, "list", asks_kafka=True)
async def list_partitions(
    session: Session,
    topic: Annotated[str | None, typer.Option("--topic", help="Only this topic.")] = None,
) -> Report:
    """List the tiered partitions with their offsets and lag."""
    try:
        snapshot = await session.metadata.snapshot()
        apache = await read_apache(session, snapshot, topic or None)
    except AquiferError as error:
        # The managers answer during an outage of the metadata service.
        with suppress(AquiferError):
            return _listing(await _managed_rows(session, topic))
        raise error from None
    rows = (
        await _managed_rows(session, topic)
        if has_broker_nodes(snapshot) or await _has_manager(session)
        else []
    )
    rows += [_kafka_row(*partition) for partition in tiered_logs(apache)]
    return with_notices(_listing(rows), apache.failure_notices)


async def _has_manager(session: Session) -> bool:
    return any(
        manager.is_serving for manager in await in_parallel(map(probe_service, session.managers))
    )


async def _managed_rows(session: Session, topic: str | None) -> list[documents.Document]:
    return [
        documents.partition_state(*partition)
        for partition in await read_partitions(session, topic or "")
    ]


def _listing(rows: list[documents.Document]) -> Report:
    clusters = {row.get("cluster_id") for row in rows}
    columns = (*_LISTED, _CLUSTER) if len(clusters) > 1 else _LISTED
    shown = [{"cluster_id": None} | row for row in rows]
    return Report(document={"partitions": rows}, body=table("Partitions", columns, shown))


def _kafka_row(topic: ApacheTopic, log: ApacheLog) -> documents.Document:
    """What neither Kafka nor its plugin has told is None."""
    row = documents.partition_state(*state_of(topic, log)) | documents.kafka_fields(
        topic.cluster_id
    )
    unknown = ["manager", "next_run_in_ms", "copied_segments", "copied_bytes", "deleted_segments"]
    unknown += [column.key for column in _LAG if log.reported is None]
    unknown += [column.key for column in _OFFSETS if log.offsets is None]
    unknown += ["leader_broker_id"] * (log.leader < 0) + ["paused"] * (topic.settings is None)
    tasks = [task | dict.fromkeys(("running", "next_run_in_ms", "runs")) for task in row["tasks"]]
    return row | dict.fromkeys(unknown) | {"tasks": tasks}


@command(app, "describe", asks_kafka=True)
async def describe(
    session: Session,
    topic: TopicArgument,
    partition: PartitionArgument,
    topic_id: TopicIdOption = None,
) -> Report:
    """Show one partition with its tasks."""
    of_kafka, view = await find_apache_topic(
        session, await session.metadata.snapshot(), topic, topic_id
    )
    if of_kafka is not None:
        row = _kafka_row(of_kafka, logs_of(of_kafka, partition)[0])
        shown = [
            column
            for column in (*_DESCRIBED, _CLUSTER)
            if row[column.key] is not None and column.key != "leader"
        ]
        body = stacked(
            details("Partition", shown, row), table("Failing tasks", _TASK, row["tasks"])
        )
        return with_notices(Report(document={"partition": row}, body=body), view.failure_notices)
    where = await find_partition(session, topic, partition, topic_id)
    peer, state = await find_manager(session, where)
    row = documents.partition_state(state, peer.address)
    body = stacked(
        details("Partition", _DESCRIBED, row),
        *([table("Paused", pauses.PAUSE_COLUMNS, row["pauses"])] if row["pauses"] else []),
        table("Tasks", _TASK, row["tasks"]),
    )
    return Report(document={"partition": row}, body=body)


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
    where = await find_partition(session, topic, partition, topic_id)
    manager, _ = await find_manager(session, where)
    answer = await manager.run_task.within(run_timeout)(
        topic_id_partition=where,
        type=manager_pb2.TaskType.Value(f"TASK_TYPE_{task.name}"),
        dry_run=dry_run,
    )
    rows = [documents.task_action(action) for action in answer.actions]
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
